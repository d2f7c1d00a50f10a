"""The reference for declarations names every key and function, and the guide's samples run."""

import importlib
from pathlib import Path

import pytest
from jmespath.functions import Functions
from temporalio.worker import Worker

from rescind.mcp import declarations
from rescind.mcp.declarations import DeclarationError, DeclaredTools, _grammar, load_declaration
from rescind.mcp.declarations._functions import DeclarationFunctions
from rescind.mcp.declarations._local import LOCAL_OPERATIONS
from rescind.testing import check_tool
from tests.docs.pages import text, write_files
from tests.rescind.mcp.declarations.crm import Crm
from tests.rescind.mcp.proxies import connect
from tests.support.app import ConnectApp

PAGE = "docs/mcp.md"


def test_package_docstring_documents_every_key_and_function() -> None:
    models = (_grammar.DeclarationFile, _grammar.Rule, _grammar.Read, _grammar.UndoAction)
    names = {field.alias or name for model in models for name, field in model.model_fields.items()}
    names |= {f"server.{name}" for name in _grammar.Server.model_fields} | LOCAL_OPERATIONS.keys()
    names |= {f"{name}(" for name in DeclarationFunctions.FUNCTION_TABLE.keys() - Functions.FUNCTION_TABLE}
    assert {name for name in names if f"`{name}" not in str(declarations.__doc__)} == set()


async def test_documented_error_matches_actual_message(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_files(PAGE, tmp_path)
    file = tmp_path / "crm.yaml"
    file.write_text(file.read_text().replace("$value.name", "$value.nmae"))
    with pytest.raises(DeclarationError) as failure:
        load_declaration("crm.yaml", await Crm().server.list_tools())
    assert str(failure.value) in text(PAGE)


@pytest.mark.release
async def test_documented_declaration_passes_conformance_checks(tmp_path: Path, admin_dsn) -> None:
    write_files(PAGE, tmp_path)
    crm = Crm()
    declaration = load_declaration(tmp_path / "crm.yaml", await crm.server.list_tools())
    async with connect(crm.server, mode="auto") as server:
        tool = DeclaredTools(declaration, server)["createContact"]
        (await check_tool(tool, tool.request_type(name="Bob"), crm, ledger=admin_dsn)).require()


@pytest.mark.release
async def test_documented_samples_run_in_workflow(
    tmp_path: Path, monkeypatch, connect_app: ConnectApp, task_queue
) -> None:
    write_files(PAGE, tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    crm, workflow = Crm(), importlib.import_module("crm_workflow").RenameContact
    await crm.reset()
    async with connect(crm.server, mode="auto") as server:
        tools = await importlib.import_module("crm_tools").load_crm_tools(server, str(tmp_path / "crm.yaml"))
        client = await connect_app(tools)
        async with Worker(client, task_queue=task_queue, workflows=[workflow]):
            await client.execute_workflow(workflow.run, "Bob", id=task_queue, task_queue=task_queue)
    assert crm.contacts[1].name == "Bob"

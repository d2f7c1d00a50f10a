"""Set-ups that work without the proxy: several servers, roots, writes that cannot be undone, and failed starts."""

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import mcp_types as types
import pytest
from mcp import MCPError

from rescind.mcp._history_tools import DEFINITIONS
from rescind.mcp._roots import RootsLog
from rescind.mcp._tool_names import ToolNames
from rescind.mcp.declarations import DeclaredTools, find_bundled_declaration
from tests.rescind.mcp.backend.support import wait_until
from tests.rescind.mcp.declarations.support import open_steps
from tests.rescind.mcp.proxies import (
    connect,
    get_text,
    notes_command,
    offer_roots,
    run_proxy,
    run_rescind,
    run_server_proxy,
)
from tests.rescind.mcp.upstreams import filesystem_server

PLAIN = [definition["name"] for definition in DEFINITIONS]


def list_names(names: ToolNames, upstream_id: str) -> list[str]:
    return [definition["name"] for definition in names.list_definitions(upstream_id)]


def test_servers_of_one_client_get_distinct_tool_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first keeps the released names for as long as it runs, and each accepts them in a call."""
    monkeypatch.setenv("RESCIND_MCP_DIRECTORY", str(tmp_path))
    labels = {"a-1111": None, "a-2222": None, "b-3333": None, "c-1": "é" * 70, "c-2": "ü" * 70, "c-3": "crm"}
    proxies = {server: ToolNames(DEFINITIONS, label) for server, label in labels.items()}
    with closing(proxies["a-1111"]):
        listed = {server: list_names(names, server) for server, names in proxies.items()}

    assert listed["a-1111"] == PLAIN
    assert len({name for names in listed.values() for name in names}) == len(labels) * len(PLAIN)
    for server, names in listed.items():
        assert all(re.fullmatch(r"[\w-]{1,40}", name, re.ASCII) for name in names)
        assert [proxies[server].find_plain_name(name, server) for name in (*names, *PLAIN)] == PLAIN * 2
    with closing(ToolNames(DEFINITIONS, None)) as later:
        assert list_names(later, "b-3333") == PLAIN


def test_each_change_has_the_roots_of_its_session(tmp_path: Path) -> None:
    (tmp_path / "upstreams/a").mkdir(parents=True)
    first, second = RootsLog(tmp_path, "a"), RootsLog(tmp_path, "a")
    changes = {"1-x": ["/a"], "2-y": ["/b"], "3-x": ["/a"], "4-x": []}
    for change, uris in changes.items():
        (first if change.endswith("x") else second).record(change, uris)

    assert {change: first.find(change) for change in changes} == changes
    assert first.find("5-z") is None


@pytest.mark.release
async def test_prefixed_server_with_roots_and_irreversible_writes(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    """The server has no directory of its own, so the terminal's undo needs the recorded roots."""
    (tmp_path / "a").write_text("old")
    (tmp_path / "latin").write_bytes("é".encode("latin-1"))
    server, name = filesystem_server(), "files"
    options = ("--prefix", name, "--allow-irreversible", "--", server.command, *server.args)
    async with run_proxy(proxy_environment, *options, list_roots_callback=offer_roots([tmp_path])) as proxy:

        async def has_root() -> bool:
            return tmp_path.name in get_text(await proxy.call("list_allowed_directories"))

        await wait_until(has_root)
        listed = [tool.name for tool in (await proxy.client.list_tools()).tools]
        assert listed[-3:] == [f"{name}_{plain}" for plain in PLAIN]
        change = await proxy.write("write_file", path="a", content="new")
        irreversible = await proxy.write("write_file", path="latin", content="new")
        history = (await proxy.call(f"{name}_rescind_history", change=irreversible)).structured_content
        assert [(entry["state"], entry["reversible"]) for entry in history["changes"]] == [("applied", False)]
        assert await proxy.undo(changes=[irreversible]) == {irreversible: "rejected"}
        missing = await proxy.call("edit_file", path="none", edits=[{"oldText": "a", "newText": "b"}])
        assert get_text(missing).startswith("ENOENT")
    result = await run_rescind(proxy_environment, "undo", change, "--yes")

    assert result.code == 0, result
    assert [(tmp_path / file).read_text() for file in ("a", "latin")] == ["old", "new"]


@pytest.mark.release
async def test_named_server_keeps_its_directories_and_the_plain_names(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    (notes := tmp_path / "notes").mkdir()
    server, log = filesystem_server(notes), tmp_path / "log"
    log.touch()
    command = ("sh", "-c", 'exec "$@" 2>"$0"', str(log), server.command, *server.args)
    environment = proxy_environment | {"RESCIND_MCP_DIRECTORY": str(tmp_path / "data")}  # no names are taken
    options = ("--name", "files", "--", *command)
    async with run_proxy(environment, *options, list_roots_callback=offer_roots([tmp_path])) as proxy:
        await wait_until(lambda: "roots" in log.read_text())  # it reports the answer to its request
        allowed = get_text(await proxy.call("list_allowed_directories")).splitlines()[1:]
        listed = [tool.name for tool in (await proxy.client.list_tools()).tools]

    assert (allowed, listed[-3:]) == ([str(notes)], PLAIN)


@pytest.mark.release
async def test_write_reaches_the_file_that_was_read_when_roots_change(
    tmp_path: Path, ledger_dsn: str
) -> None:
    (docs := tmp_path / "docs").mkdir()
    for folder in (tmp_path, docs):
        (folder / "a").write_text("old")
    roots = [docs]
    async with connect(filesystem_server(), list_roots_callback=offer_roots(roots)) as client:

        async def has_root() -> bool:
            return get_text(await client.call_tool("list_allowed_directories")).endswith(str(roots[0]))

        async def change_root(_: object = None, root: Path = tmp_path) -> None:
            roots[0] = root
            await client.session.send_notification(types.RootsListChangedNotification())
            await wait_until(has_root)

        declaration = find_bundled_declaration("secure-filesystem-server", (await client.list_tools()).tools)
        assert declaration
        calls: dict[str, dict[str, Any]] = {
            "write_file": {"path": "a", "content": "new"},
            "move_file": {"source": "a", "destination": "b"},
        }
        async with open_steps(DeclaredTools(declaration, client, guard=change_root), ledger_dsn) as steps:
            for tool, arguments in calls.items():
                await change_root(root=docs)
                await steps.run(tool, **arguments)

    assert [(tmp_path / file).read_text() for file in ("a", "docs/b")] == ["old", "new"]


@pytest.mark.release
async def test_irreversible_write_hides_added_arguments(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    rule = "{with: {text: hunter2}, require: [{that: $request.name != 'a', else: No.}], undo: [UNDO]}"
    rule = rule.replace("UNDO", "{tool: remove, arguments: {name: $request.name}}")
    (file := tmp_path / "notes.yaml").write_text(f"name: notes\ntools: {{put: {rule}}}")
    options = ("--declaration", str(file), "--allow-irreversible", *notes_command(tmp_path))
    async with run_proxy(proxy_environment, *options) as proxy:
        history = await proxy.ask("history", change=await proxy.write("put", name="a"))

    assert (history["changes"][0]["reversible"], (tmp_path / "a").read_text()) == (False, "hunter2")
    assert "hunter2" not in str(history)


@pytest.mark.release
async def test_malformed_option_reaches_the_client(tmp_path: Path) -> None:
    with pytest.raises((MCPError, ExceptionGroup)) as raised:
        await run_proxy({"RESCIND_MCP_DIRECTORY": str(tmp_path)}, "--url", "no-url").__aenter__()

    assert "--url" in repr(raised.value)


@pytest.mark.release
@pytest.mark.parametrize("file", ["invalid.yaml", "missing.yaml"])
async def test_start_error_reaches_a_client_that_probes_first(file: str, tmp_path: Path) -> None:
    (tmp_path / "invalid.yaml").write_text("name: files\ntools: {write_fiel: {reads: true}}")
    environment, options = (
        {"RESCIND_MCP_DIRECTORY": str(tmp_path / "data")},
        ("--declaration", str(tmp_path / file)),
    )

    with pytest.raises((MCPError, ExceptionGroup)) as raised:
        await run_server_proxy(environment, filesystem_server(tmp_path), *options, mode="auto").__aenter__()

    assert file in repr(raised.value)

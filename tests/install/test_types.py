"""A user's program type-checks against the installed wheel, whose public modules only re-export private ones."""

import importlib
import json
import re
import sys
from pathlib import Path

import pytest

from tests.install.environments import VirtualEnv, run_command
from tests.install.test_wheel import list_public_modules, needs_extra

pytestmark = pytest.mark.release

SAGA = """
from typing import assert_type

from temporalio import activity
from temporalio.client import WorkflowHandle

from rescind import Call, Receipt, Request, Restoration, Result, Saga, SagaReport, Tool, get_saga_report
from rescind.ledger import install
from rescind.recovery import Sweeping


class Item(Request):
    name: str


class Created(Result):
    number: int


@activity.defn
async def create(call: Call[Item]) -> Created:
    return Created(number=len(call.request.name))


@activity.defn
async def delete(receipt: Receipt[Item, Created]) -> Restoration:
    return Restoration.exact()


CREATE = Tool(name="shop.create", description="Create.", forward=create, compensate=delete, is_reversible=True)


async def use(saga: Saga, handle: WorkflowHandle[object, None]) -> None:
    assert_type(await saga.step(CREATE, Item(name="a")), Created)
    assert_type(await get_saga_report(handle), SagaReport | None)
    assert_type(install("dbname=shop"), int)
    await saga.step(CREATE, "a")  # wrong
    install(17)  # wrong
    Sweeping(limit="all")  # wrong
"""
WRONG_LINES = {("saga.py", n) for n, line in enumerate(SAGA.splitlines(), 1) if line.endswith("# wrong")}


def write_imports() -> str:
    """Return a program that imports each public module, and uses each name of those that need no extra."""
    lines = []
    for module in list_public_modules():
        names = () if needs_extra(module) else getattr(importlib.import_module(module), "__all__", ())
        lines += [f"import {module}", f"print({module})", *(f"print({module}.{name})" for name in names)]
    return "\n".join(lines)


@pytest.fixture(scope="module")
def project(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> VirtualEnv:
    environment = VirtualEnv(directory := tmp_path_factory.mktemp("typed"))
    environment.install(wheel)
    (directory / "imports.py").write_text(write_imports())
    (directory / "saga.py").write_text(SAGA)
    (directory / "pyrightconfig.json").write_text(json.dumps({"typeCheckingMode": "strict"}))
    return environment


@pytest.mark.parametrize(
    "checker",
    [["mypy", "--strict", "--python-executable"], ["pyright", "--pythonpath"]],
    ids=lambda words: words[0],
)
def test_type_checker_reports_only_the_wrong_uses(project: VirtualEnv, checker: list[str]) -> None:
    command = (sys.executable, "-m", *checker, project.bin / "python", "imports.py", "saga.py")
    output = run_command(*command, cwd=project.directory, exit_code=1)
    errors = {(name, int(line)) for name, line in re.findall(r"(\w+\.py):(\d+)\S* (?:- )?error", output)}
    assert errors == WRONG_LINES, output

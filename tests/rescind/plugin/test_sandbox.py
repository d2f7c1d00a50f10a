"""An application that is one package, with its tools and its workflows, in Temporal's sandbox."""

import importlib
import logging
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from rescind import RescindPlugin

pytestmark = pytest.mark.ci

TOOLS = """
from temporalio import activity
from rescind import Call, Request, Result, Tool

class Look(Request):
    name: str

@activity.defn(name="look_NAME")
async def look(call: Call[Look]) -> Result:
    return Result(changed=False)

LOOK = Tool(name="shop.look", description="Look.", forward=look, read_only=True)
"""

FLOWS = """
import random
from temporalio import workflow
from rescind import Saga
from NAME.tools import LOOK, Look

SEEN = []

@workflow.defn(failure_exception_types=[Exception])
class Browse:
    @workflow.run
    async def run(self, careless: bool) -> int:
        async with Saga() as saga:
            await saga.step(LOOK, Look(name="chair"))
            await saga.commit()
        SEEN.append(random.random() if careless else 0)
        return len(SEEN)
"""


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ModuleType]:
    """The application's workflows; its tools are in the same package."""
    name = f"shop_{uuid.uuid4().hex}"
    (tmp_path / name).mkdir()
    for module, source in (("__init__", ""), ("tools", TOOLS), ("flows", FLOWS)):
        (tmp_path / name / f"{module}.py").write_text(source.replace("NAME", name))
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module(f"{name}.flows")
    for module in [each for each in sys.modules if each.startswith(name)]:
        del sys.modules[module]


async def browse(
    shop: ModuleType, address: str, ledger_dsn: str, *, careless: bool = False, **options: Any
) -> list[int | str]:
    """What two runs of the workflow come to, on a worker with these options of the plugin."""
    plugin = RescindPlugin([shop.LOOK], ledger=ledger_dsn, sweeping=None, **options)
    client, ends = await Client.connect(address, plugins=[plugin]), list[int | str]()
    async with Worker(client, task_queue=shop.__name__, workflows=[shop.Browse]):
        for _ in range(2):
            try:
                ends.append(
                    await client.execute_workflow(
                        shop.Browse.run, careless, id=f"browse-{uuid.uuid4()}", task_queue=shop.__name__
                    )
                )
            except WorkflowFailureError as failed:
                ends.append(str(failed.cause))
    return ends


async def test_workflows_beside_their_tools(
    shop: ModuleType, stack_environment: dict[str, str], ledger_dsn: str, caplog: pytest.LogCaptureFixture
) -> None:
    """They run outside of the sandbox, as they always have, and the log names them and the way into it."""
    with caplog.at_level(logging.WARNING, "rescind"):
        ends = await browse(shop, stack_environment["TEMPORAL_ADDRESS"], ledger_dsn, careless=True)
    assert ends == [1, 2]
    (warning,) = [each.getMessage() for each in caplog.records if "strict_sandbox" in each.getMessage()]
    assert ": Browse. " in warning
    assert f"({shop.__name__.split('.')[0]})" in warning
    assert "strict_sandbox=True" in warning


async def test_strict_sandbox_isolates_runs_and_rejects_nondeterminism(
    shop: ModuleType, stack_environment: dict[str, str], ledger_dsn: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Each run has its own globals, what is not deterministic is refused, and sagas go on; nothing is warned of."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    with caplog.at_level(logging.WARNING, "rescind"):
        assert await browse(shop, address, ledger_dsn, strict_sandbox=True) == [1, 1]
        careless = await browse(shop, address, ledger_dsn, strict_sandbox=True, careless=True)
    assert all("Cannot access random.random.__call__ from inside a workflow" in str(end) for end in careless)
    assert "strict_sandbox=True" not in caplog.text

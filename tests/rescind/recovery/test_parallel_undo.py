"""`Saga(parallel_undo=True)` on every recovery path. Compensations are held, so no test depends on timing."""

import os
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from temporalio.client import Client

from rescind import Outcome, SagaState
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind._core.saga._throttle import MAX_CONCURRENT_UNDOS
from rescind.ledger import Ledger
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
from rescind.recovery import undo_id
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery import gated
from tests.rescind.recovery.conftest import Look, Undo
from tests.rescind.saga.scripted import COMMIT, FAIL, WAIT, Script, saga
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.support.faults.process import Process
from tests.support.forked import ROOT

pytestmark = pytest.mark.ci

SOAK = bool(os.environ.get("RESCIND_SOAK"))


def put(name: str, *details: str) -> list[Any]:
    return ["put", name, *details]


def gather(*script: Any) -> list[Any]:
    return ["gather", *(put(item) if isinstance(item, str) else item for item in script)]


DIAMOND = [put("first"), gather("a", "b", "c"), put("last")]
DIAMOND_WAVES = ("last", "a b c", "first")


@dataclass
class Provider:
    """Starts scripts, and observes and releases their compensations."""

    sagas: Sagas
    folder: Path

    async def start(self, *script: Any, parallel_undo: bool = True, **options: Any) -> Handle:
        instructions = [saga(*script, parallel_undo=parallel_undo, **options)]
        return await self.sagas.start(
            gated.Gated.run, Script(world=str(self.folder), instructions=instructions)
        )

    @property
    def log(self) -> list[str]:
        path = self.folder / "log"
        return path.read_text().splitlines() if path.exists() else []

    @property
    def files(self) -> set[str]:
        return {path.name for path in self.folder.iterdir() if not path.suffix} - {"log"}

    def flag(self, suffix: str, *names: str) -> None:
        for name in names:
            (self.folder / f"{name}.{suffix}").touch()

    async def expect_running(self, handle: Handle, names: str) -> None:
        """Wait until these compensations have started, and check that the workflow has scheduled no other."""
        await eventually(lambda: {f"start {name}" for name in names.split()} <= set(self.log))
        latest = self.sagas.client.get_workflow_handle(handle.id)
        assert len((await latest.describe()).raw_description.pending_activities) == len(names.split()), (
            self.log
        )

    async def expect_waves(self, handle: Handle, *waves: str) -> None:
        for names in waves:
            await self.expect_running(handle, names)
            self.flag("go", *names.split())

    async def expect_undone(self, handle: Handle) -> None:
        assert (await self.sagas.report(handle)).outcome is Outcome.UNDONE
        assert self.files == set()
        assert (await self.sagas.view(handle)).state is SagaState.CLOSED


@pytest.fixture(scope="module")
async def client(stack_environment: dict[str, str], ledger_dsn: str) -> Client:
    """A client of a namespace in which the sweeper finds no other test's sagas."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    return await gated.connect(address, await new_namespace(address, "parallel"), ledger_dsn)


@pytest.fixture(scope="module")
async def task_queue(client: Client) -> AsyncIterator[str]:
    """The queue of a worker without a workflow cache."""
    async with gated.create_worker(client, queue := f"gated-{uuid.uuid4()}"):
        yield queue


@pytest.fixture
def provider(sagas: Sagas, tmp_path: Path) -> Provider:
    return Provider(sagas, tmp_path)


def get_undo_workflow(sagas: Sagas, handle: Handle) -> Handle:
    return sagas.client.get_workflow_handle(undo_id(f"{handle.id}/{handle.first_execution_run_id}"))


@pytest.mark.release
@pytest.mark.parametrize(
    ("script", "waves"),
    [
        pytest.param(DIAMOND, DIAMOND_WAVES, id="dependent steps"),
        pytest.param([gather(["call", "a"], ["call", "b"]), put("c")], ["c", "a b"], id="undoable"),
        pytest.param([gather(put("a", "quick"), put("b", "quick")), put("c")], ["c", "a b"], id="quick"),
        pytest.param(
            [gather(put("top", "group", "g"), put("x", "item", "g", "x"), put("y", "item", "g", "y"))],
            ["x y", "top"],
            id="parent and child paths",
        ),
        pytest.param(
            [gather(put("a", "fields", "g"), put("b", "fields", "g"), put("c", "fields", "h"))],
            ["b c", "a"],
            id="inferred resources",
        ),
        pytest.param([gather("a", put("b", "image"), "c", "d")], ["c d", "b", "a"], id="unknown resources"),
        pytest.param(
            [gather(["child", put("a"), put("b")], ["child", gather("c", "d")]), put("e")],
            ["e", "b c d", "a"],
            id="child sagas",
        ),
        pytest.param(
            [gather("a", "b"), ["continue_as_new", put("c"), FAIL]], ["c", "a b"], id="continue-as-new"
        ),
    ],
)
async def test_workflow_undoes_independent_steps_concurrently(
    provider: Provider, script: list[Any], waves: list[str]
) -> None:
    handle = await provider.start(*script, FAIL)
    await provider.expect_waves(handle, *waves)
    await provider.expect_undone(handle)


async def test_without_the_option_concurrent_steps_are_undone_one_by_one(provider: Provider) -> None:
    handle = await provider.start(gather("a", "b"), FAIL, parallel_undo=False)
    await provider.expect_waves(handle, "b", "a")
    await provider.expect_undone(handle)


async def test_chain_undo_does_not_wait_for_concurrent_step(provider: Provider) -> None:
    """The order is partial: no batch contains both `slow` and the whole chain."""
    handle = await provider.start(["slow_child", "slow", put("a"), put("b"), put("c")], FAIL)
    for name in "cba":
        await provider.expect_running(handle, f"slow {name}")
        provider.flag("go", name)
    provider.flag("go", "slow")
    await provider.expect_undone(handle)


async def test_savepoint_undoes_only_its_own_steps(provider: Provider) -> None:
    steps = gather(put("a", "fields", "g"), put("b", "fields", "g"), "c")
    handle = await provider.start(put("kept"), ["catch", ["savepoint", steps, put("d"), FAIL]], COMMIT)
    await provider.expect_waves(handle, "d", "b c", "a")
    await handle.result()
    assert provider.files == {"kept"}


async def test_escalated_steps_do_not_stop_the_others(provider: Provider, sagas: Sagas) -> None:
    """`a` is in doubt and `b` keeps failing while `c` is held. Reconciliation then undoes `b`."""
    provider.flag("lose", "a")
    provider.flag("fail", "b")
    handle = await provider.start(put("first"), gather(["catch", put("a")], "b", "c"), FAIL)

    async def is_b_stuck() -> bool:
        return "start c" in provider.log and (await sagas.states(handle))[1:] == [
            "in_doubt",
            "stuck",
            "undoing",
        ]

    await until(is_b_stuck)
    assert provider.log.count("start b") == 3
    assert "start first" not in provider.log
    provider.flag("go", "all")
    assert (await sagas.report(handle)).outcome is Outcome.INCOMPLETE
    assert provider.files == {"a", "b"}
    (provider.folder / "b.fail").unlink()
    reconciliation = sagas.client.get_workflow_handle(
        reconciliation_id(f"{handle.id}/{handle.first_execution_run_id}")
    )
    await reconciliation.execute_update("retry", {"step": "b#1", "who": "anna"})
    assert provider.files == {"a"}
    await reconciliation.terminate()


async def test_cancellation_does_not_interrupt_the_unwind(provider: Provider) -> None:
    handle = await provider.start(*DIAMOND, FAIL)
    await provider.expect_waves(handle, "last")
    await provider.expect_running(handle, "a b c")
    await handle.cancel()
    await provider.expect_waves(handle, "a b c", "first")
    await provider.expect_undone(handle)


async def test_sweeper_uses_undo_order_from_ledger(provider: Provider, sagas: Sagas, look: Look) -> None:
    handle = await provider.start(*DIAMOND, WAIT)
    await eventually(lambda: "last" in provider.files)

    async def is_recorded() -> bool:
        return set(await sagas.states(handle)) == {"applied"}

    await until(is_recorded)
    await handle.terminate()
    await look()
    await provider.expect_waves(undoing := get_undo_workflow(sagas, handle), *DIAMOND_WAVES)
    await undoing.result()
    assert provider.files == set()


async def test_undo_after_completion_uses_the_order_in_the_ledger(provider: Provider, undo: Undo) -> None:
    handle = await provider.start(*DIAMOND, COMMIT)
    await handle.result()
    await provider.expect_waves(undoing := await undo(handle), *DIAMOND_WAVES)
    await undoing.result()
    assert provider.files == set()


async def test_reset_run_uses_undo_order_of_original_run(provider: Provider, sagas: Sagas) -> None:
    handle = await provider.start(*DIAMOND, WAIT, FAIL)
    await eventually(lambda: "last" in provider.files)
    reset = await sagas.reset(handle, before_activity=1)
    await reset.signal("release")
    await provider.expect_waves(reset, *DIAMOND_WAVES)
    assert (await sagas.report(reset)).outcome is Outcome.UNDONE
    assert provider.files == set()


async def test_takeover_stops_parallel_unwind(provider: Provider, sagas: Sagas) -> None:
    handle = await provider.start(*DIAMOND, FAIL)
    await provider.expect_running(handle, "last")
    await sagas.ledger.claim(await sagas.saga_id(handle), 0, "another workflow", why="test")
    provider.flag("go", "all")
    assert (await sagas.failure(handle)).type == "SagaTakenOver"
    assert provider.files == {"first", "a", "b", "c"}


async def test_plan_undoes_step_before_its_dependencies(provider: Provider, sagas: Sagas) -> None:
    provider.flag("lose", "fails")
    steps = [
        {
            "id": name,
            "tool": "gated.plain",
            "arguments": {"folder": str(provider.folder), "name": name},
            "needs": needs,
        }
        for name, needs in {"a": [], "b": [], "c": ["a", "b"], "fails": ["c"]}.items()
    ]
    params = ExecutePlanInput(plan=Plan.model_validate({"steps": steps}), parallel_undo=True)
    handle = await sagas.start(ExecutePlan.run, params)
    await provider.expect_waves(handle, "c", "a b")
    assert (await sagas.report(handle)).outcome is Outcome.INCOMPLETE
    assert provider.files == {"fails"}


@pytest.mark.release
@pytest.mark.timeout(1800 if SOAK else 400)
async def test_long_saga_is_undone_in_pages_with_bounded_concurrency(
    stack_environment: dict[str, str], ledger_dsn: str, ledger: Ledger, client: Client, tmp_path: Path
) -> None:
    count, page = (2000, 200) if SOAK else (45, 40)
    paging = await gated.connect(
        stack_environment["TEMPORAL_ADDRESS"], client.namespace, ledger_dsn, undo_page=page
    )
    provider = Provider(sagas := Sagas(paging, ledger, f"gated-{uuid.uuid4()}"), tmp_path)
    names = [f"n{number}" for number in range(count)]
    async with gated.create_worker(paging, sagas.task_queue, cached=10):
        handle = await provider.start(put("first"), gather(*names), FAIL)
        await eventually(lambda: bool(provider.log), within=1500 if SOAK else 300)
        await provider.expect_running(
            get_undo_workflow(sagas, handle), " ".join(names[-MAX_CONCURRENT_UNDOS:])
        )
        provider.flag("go", "all")
        await provider.expect_undone(handle)
    assert len(provider.log) == 2 * (count + 1)
    assert provider.log[-2:] == ["start first", "end first"]


@pytest.mark.release
async def test_undo_order_survives_killed_worker(
    stack_environment: dict[str, str], ledger: Ledger, client: Client, tmp_path: Path
) -> None:
    (folder := tmp_path / "provider").mkdir()
    provider = Provider(sagas := Sagas(client, ledger, f"gated-{uuid.uuid4()}"), folder)
    settings = stack_environment | {"TEMPORAL_NAMESPACE": client.namespace, "GATED_QUEUE": sagas.task_queue}
    async with Process(["-m", gated.__name__], settings, tmp_path / "worker.log", cwd=ROOT) as process:
        await process.line("ready", within=60)
        handle = await provider.start(put("first"), gather(put("a", "quick"), put("b", "quick")), FAIL)
        await provider.expect_running(handle, "a b")
        await process.kill()
    provider.flag("go", "all")
    async with gated.create_worker(client, sagas.task_queue):
        await provider.expect_undone(handle)
    assert sorted(provider.log[2:6]) == ["end a", "end b", "start a", "start b"]
    assert provider.log[6:] == ["start first", "end first"]

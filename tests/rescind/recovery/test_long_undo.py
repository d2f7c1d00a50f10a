"""A saga with more steps than one run undoes: another workflow takes it back page by page, while its own waits."""

import os
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Unpack

import psutil
import pytest
from temporalio.client import WorkflowHandle
from temporalio.worker import Worker

from rescind._core._timings import TIMINGS
from rescind._core.ledger._recovery import EffectFilter, SagaOutline
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import OperatorAction, SagaState
from rescind.ledger import Ledger
from rescind.recovery import undo_id
from tests.rescind.continued_workflows import WORKFLOWS, MakeInStages, Stages
from tests.rescind.sagas import Handle, Sagas, eventually, get_undone_things
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import ConnectApp

pytestmark = pytest.mark.release

SOAK = bool(os.environ.get("RESCIND_SOAK"))
STEPS, EACH_RUN, PAGE = (2000, 250, 200) if SOAK else (60, 20, 10)
"""Steps of the long saga, those of each of its runs, and those that one run undoes."""


@pytest.fixture
def page() -> int:
    """Steps that one run undoes."""
    return 10


@pytest.fixture
async def paging(connect_app: ConnectApp, ledger: Ledger, task_queue: str, page: int) -> AsyncIterator[Sagas]:
    """Sagas of a worker that undoes small pages."""
    client = await connect_app(TOOLS, own_namespace="long", undo_page=page)
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS, max_cached_workflows=100):
        yield Sagas(client, ledger, task_queue)


def stages(world: World, *, steps: int, each_run: int, wait: bool = False, fail: bool = True) -> Stages:
    """So many things, made by several runs."""
    names = [f"t{number}" for number in range(1, steps + 1)]
    things = [names[start : start + each_run] for start in range(0, steps, each_run)]
    return Stages(world=world.name, things=things, fail=fail, wait=wait)


async def histories(sagas: Sagas, workflow_id: str) -> list[int]:
    """The lengths of the histories of a workflow's runs, the newest run first."""
    lengths: list[int] = []
    run: str | None = None
    while run != "":
        handle: WorkflowHandle[object, object] = sagas.client.get_workflow_handle(workflow_id, run_id=run)
        events = [event async for event in handle.fetch_history_events()]
        lengths.append(len(events))
        run = events[0].workflow_execution_started_event_attributes.continued_execution_run_id
    return lengths


def undo_of(handle: Handle) -> str:
    """The id of the workflow that undoes a saga."""
    return undo_id(f"{handle.id}/{handle.first_execution_run_id}")


@pytest.mark.timeout(7200 if SOAK else 600)
@pytest.mark.parametrize("page", [PAGE])
async def test_long_saga_failure_undoes_all_steps_over_several_runs(
    paging: Sagas, world: World, page: int
) -> None:
    """All are undone last first over several runs with short histories, and the worker's memory stays flat.

    Sixty steps, or two thousand with RESCIND_SOAK=1; the report has thirty of them and counts.
    """
    world.plan[f"make t{STEPS}"] = ["refuse"]
    handle = await paging.start(MakeInStages.run, stages(world, steps=STEPS, each_run=EACH_RUN))
    sizes = await sizes_meanwhile(world)
    cause, report = await paging.failure(handle), await paging.report(handle)
    assert world.things == {}
    assert get_undone_things(world) == [f"t{number}" for number in range(STEPS - 1, 0, -1)]
    assert (await paging.view(handle)).state is SagaState.CLOSED
    assert cause.type == "SagaUndone"
    assert cause.message.endswith(f"{STEPS - 1} steps took effect and were undone")
    assert report.failed_at == f"make_thing#{STEPS}"
    assert [step.step for step in report.steps] == [f"make_thing#{n}" for n in range(STEPS - 29, STEPS + 1)]
    assert report.counts is not None
    assert (report.counts.steps, report.counts.standing, report.counts.undone) == (STEPS, 0, STEPS - 1)
    lengths = [await histories(paging, each) for each in (handle.id, undo_of(handle))]
    print(f"{STEPS} steps; MB of the worker's process:", sizes)  # noqa: T201  (to be read)
    print("events of each run, newest first, of the saga and of its undo:", *lengths)  # noqa: T201
    assert [len(runs) for runs in lengths] == [-(-STEPS // EACH_RUN), -(-(STEPS - 1) // page)]
    assert max(*lengths[0], *lengths[1]) < (10_000 if SOAK else EACH_RUN * 6 + 60)
    assert max(sizes) < sizes[0] + 60


async def sizes_meanwhile(world: World) -> list[int]:
    """The process's size in MB, a few times while the things are made and taken away."""
    process, sizes = psutil.Process(), list[int]()
    for share in (1, 2, 3, 4):
        await eventually(lambda: len(world.makes) >= (STEPS - 1) * share // 4, within=1800)  # noqa: B023  (waited for)
        sizes.append(process.memory_info().rss // 1_000_000)
    for share in (3, 2, 1, 0):
        await eventually(lambda: len(world.things) <= (STEPS - 1) * share // 4, within=1800)  # noqa: B023  (the same)
        sizes.append(process.memory_info().rss // 1_000_000)
    return sizes


async def test_cancelled_long_saga_is_undone_in_reverse_order(paging: Sagas, world: World) -> None:
    """Everything is undone by the other workflow, and the saga's own is CANCELED."""
    handle = await paging.start(MakeInStages.run, stages(world, steps=25, each_run=25, wait=True))
    await eventually(lambda: "t25" in world.things)
    await handle.cancel()
    await paging.cancelled(handle)
    assert world.things == {}
    assert get_undone_things(world) == [f"t{number}" for number in range(25, 0, -1)]


@pytest.mark.timeout(1800)  # only a hang takes this long
async def test_conflict_in_paged_undo_is_reported_and_rest_is_undone(
    paging: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is named, counted and left, and everything else is undone. Only the first and last pages read all steps."""
    read_outline, sizes = Ledger.outline, list[int]()

    async def count_steps(ledger: Ledger, saga: str, **only: Unpack[EffectFilter]) -> SagaOutline | None:
        outline = await read_outline(ledger, saga, **only)
        sizes.append(len(outline.effects) if outline else 0)
        return outline

    monkeypatch.setattr(Ledger, "outline", count_steps)
    handle = await paging.start(MakeInStages.run, stages(world, steps=45, each_run=45, wait=True))
    await eventually(lambda: "t45" in world.things, within=1800)
    world.things["t3"] = "somebody else"
    await handle.signal(MakeInStages.go)
    cause = await paging.failure(handle)
    report = await paging.report(handle)
    assert cause.type == "UndoIncomplete"
    assert "t3 is somebody else's now" in cause.message
    assert world.things == {"t3": "somebody else"}
    assert [step.step for step in report.left] == ["make_thing#3"]
    assert report.counts is not None
    assert (report.counts.steps, report.counts.standing, report.counts.undone) == (45, 1, 44)
    assert sizes[:6] == [45, 11, 11, 11, 5, 45]


async def test_step_that_is_waived_during_a_paged_undo_is_not_reported_as_undone(
    paging: Sagas, world: World
) -> None:
    world.plan["unmake t10"] = ["held"]
    handle = await paging.start(MakeInStages.run, stages(world, steps=45, each_run=45, wait=True))
    await eventually(lambda: "t45" in world.things)
    world.things["t44"] = "somebody else"
    await handle.signal(MakeInStages.go)
    await eventually(lambda: "unmake t10" in world.log)
    (stuck,) = (effect for effect in (await paging.view(handle)).effects if effect.state == "stuck")
    at = EffectAddress(await paging.saga_id(handle), 0, stuck.key, stuck.seq)
    await paging.ledger.resolve(at, OperatorAction.WAIVE, who="anna", note="it stays")
    world.release("unmake t10")
    assert ((await paging.failure(handle)).type, (await paging.report(handle)).outcome) == (
        "UndoIncomplete",
        "left",
    )


async def test_terminated_undo_workflow_resumes_without_repeating_undos(paging: Sagas, world: World) -> None:
    """It is started again, and goes on where it was: nothing is undone twice."""
    world.plan["unmake t20"] = ["held"]
    handle = await paging.start(MakeInStages.run, stages(world, steps=25, each_run=25))
    await eventually(lambda: "unmake t20" in world.log)
    await paging.client.get_workflow_handle(undo_of(handle)).terminate()
    world.release("unmake t20")
    assert (await paging.failure(handle)).type == "SagaUndone"
    assert world.things == {}
    assert get_undone_things(world) == [f"t{number}" for number in range(25, 0, -1)]


async def test_both_are_terminated_and_the_saga_is_reset(
    paging: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Temporal does not tell the reset run that the other workflow has closed; it finds out, and has it go on."""
    monkeypatch.setattr(TIMINGS, "child_close_grace", timedelta(seconds=1))
    world.plan["unmake t20"] = ["held"]
    handle = await paging.start(MakeInStages.run, stages(world, steps=25, each_run=25))
    await eventually(lambda: "unmake t20" in world.log)
    await handle.terminate()
    world.release("unmake t20")
    again = await paging.reset_to_last(handle)
    assert (await paging.failure(again)).type == "SagaUndone"
    assert world.things == {}
    assert get_undone_things(world) == [f"t{number}" for number in range(25, 0, -1)]

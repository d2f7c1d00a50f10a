"""A run that is reset to before the end of its child workflow: Temporal never tells it of that end."""

from datetime import timedelta

import pytest
from temporalio.client import WorkflowExecutionStatus

from rescind._core._timings import TIMINGS
from tests.rescind.child_workflows import WORKFLOWS, ChildSagaInput, MakeFamily, ParentSagaInput
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import Look
from tests.rescind.sagas import Handle, Sagas, eventually, get_undone_things, until
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

task_queue = define_task_queue(workflows=WORKFLOWS, max_cached_workflows=0)


@pytest.fixture(autouse=True)
def soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the wait for a close event that never comes."""
    monkeypatch.setattr(TIMINGS, "initial_child_poll_interval", timedelta(seconds=1))
    monkeypatch.setattr(TIMINGS, "child_close_grace", timedelta(seconds=1))


async def child_terminated(sagas: Sagas, handle: Handle) -> None:
    """Wait until the child has ended, too: a run that is reset before is still told of it."""

    async def has() -> bool:
        return await sagas.status(sagas.child(handle)) is WorkflowExecutionStatus.TERMINATED

    await until(has)


@pytest.mark.parametrize("swept", [True, False])
async def test_run_reset_before_child_saga_closed_ends_fully_undone(
    sagas: Sagas, world: World, look: Look, swept: bool
) -> None:
    """The run ends all the same: it undoes what stands, or says who has done it, and nothing stays behind."""
    parts = [ChildSagaInput(things=["a", "b"], wait=True)]
    handle = await sagas.start(MakeFamily.run, ParentSagaInput(world=world.name, parts=parts))
    await eventually(lambda: "b" in world.things)
    await handle.terminate()
    await child_terminated(sagas, handle)
    if swept:
        await look()
        await eventually(lambda: not world.things)
    again = await sagas.reset_to_last(handle)
    cause = await sagas.failure(again)
    assert cause.type == ("SagaTakenOver" if swept else "SagaUndone")
    assert ("start a new workflow" if swept else "this run received no close event") in cause.message
    assert (get_undone_things(world), world.things) == (["b", "a", "x"], {})

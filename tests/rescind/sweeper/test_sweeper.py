"""Sweeps that a system worker runs on real sagas. test_activity.py has the table of its decisions."""

import pytest

from rescind import SagaState
from rescind.recovery import undo_id
from tests.rescind.recovery.conftest import Look, get_saga
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World


async def terminate_after_two_steps(sagas: Sagas, world: World) -> Handle:
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b", "c"], wait=2))

    async def has_two_steps() -> bool:
        return len(world.things) == 2 and await sagas.states(handle) == ["applied"] * 2

    await until(has_two_steps)
    await handle.terminate()
    return handle


async def test_terminated_saga_is_undone_and_a_reset_cannot_revive_it(
    sagas: Sagas, world: World, look: Look
) -> None:
    handle = await terminate_after_two_steps(sagas, world)

    assert (await look()).undoing == [get_saga(handle)]
    await sagas.client.get_workflow_handle(undo_id(get_saga(handle))).result()

    view = await sagas.view(handle)
    assert (view.state, world.things) == (SagaState.CLOSED, {})
    claims = [line.body["why"] for line in view.journal if line.event == "claim"]
    assert claims == ["the sweeper: its workflow is terminated"]

    again = await sagas.reset(handle, before_activity=2)
    assert ((await sagas.failure(again)).type, world.things) == ("SagaTakenOver", {})


@pytest.mark.ci
async def test_terminated_saga_that_was_reset_is_left_to_its_new_run(
    sagas: Sagas, world: World, look: Look
) -> None:
    handle = await terminate_after_two_steps(sagas, world)
    again = await sagas.reset(handle, before_activity=2)

    assert (await look()).undoing == []
    await again.signal(MakeThings.go)

    assert await again.result() == ["a", "b", "c"]
    assert world.makes == {"a": 1, "b": 1, "c": 1}
    await look()
    assert (await sagas.view(handle)).state is SagaState.COMMITTED

"""A saga waits for, or is rejected because of, another one that has its locks or its workflow ID."""

import pytest

from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import COMMIT, FAIL, WAIT, WORKER, catch, finish, run, saga, start, step
from tests.rescind.sagas import Sagas, until_called
from tests.rescind.toy_world import MAKE_THING, World
from tests.support.app import define_client

client = define_client([MAKE_THING.model_copy(update={"acts_on": ("{world}",), "lock": True})])
task_queue = define_task_queue(**WORKER, max_cached_workflows=0)


async def test_locks_admit_one_saga_at_a_time(sagas: Sagas, world: World) -> None:
    """A declared lock and a step's lock both wait until the holder is undone, or fail after their timeout."""
    holder = await start(sagas, world, saga(["call", "a"], WAIT, FAIL, locks=[world.name]))
    await until_called(world, "make a")
    declared = saga(["call", "b"], COMMIT, locks=[world.name], lock_timeout=0)
    assert await run(sagas, world, declared) == "SagaUndone"
    waiter = await start(sagas, world, saga(step("c"), COMMIT))
    await sagas.until(waiter, "activity_task_scheduled", 2)
    assert world.log == ["make a"]
    assert (await finish(holder), await waiter.result()) == ("Scripted", [])
    assert world.log == ["make a", "unmake a", "make c"]


async def test_declared_lock_is_held_before_the_first_step(sagas: Sagas, world: World) -> None:
    """What a saga reads before its first step must still be true when the step runs."""
    holder = await start(sagas, world, saga(WAIT, COMMIT, locks=[world.name]))
    await sagas.until(holder, "activity_task_completed")
    assert await run(sagas, world, saga(step("a"), COMMIT, lock_timeout=0)) == "SagaUndone"
    assert (await finish(holder), world.log) == ([], [])


async def test_once_rejects_a_saga_whose_workflow_id_has_completed_one(sagas: Sagas, world: World) -> None:
    """A second saga of the same run is rejected too, even while the first one's check is running."""
    once = [catch(saga(["call", name], COMMIT, once=True)) for name in "ab"]
    assert await run(sagas, world, ["gather", *once], id=world.name) == ["SagaRefused"]
    assert await run(sagas, world, once[1], id=world.name) == ["AlreadyCommitted"]
    assert world.log == ["make a"]


@pytest.mark.ci
async def test_once_ignores_undone_sagas_and_similar_workflow_ids(sagas: Sagas, world: World) -> None:
    assert await run(sagas, world, saga(["call", "a"], FAIL, once=True), id=world.name) == "Scripted"
    first = await start(sagas, world, saga(["call", "a"], COMMIT, once=True), id=world.name)
    await first.result()
    for other in (f"{world.name}/1", world.name[:-1]):
        assert await run(sagas, world, saga(["call", other], COMMIT, once=True), id=other) == []
    saga_id = f"{first.id}/{first.first_execution_run_id}"
    undo = UndoSagaInput(saga=saga_id, who="anna", why="again", committed=True, task_queue=sagas.task_queue)
    await (await start_undo(sagas.client, undo, join=False)).result()
    assert await run(sagas, world, saga(["call", "a"], COMMIT, once=True), id=world.name) == []
    assert world.makes["a"] == 3

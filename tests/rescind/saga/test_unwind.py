"""An unwind covers and reports every step: across pages, child sagas, earlier runs and handlers."""

import pytest
from temporalio.client import WorkflowUpdateFailedError, WorkflowUpdateStage

from rescind.recovery import UndoSagaInput, start_undo, undo_id
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    BUG,
    COMMIT,
    FAIL,
    WAIT,
    WORKER,
    catch,
    get_outcome,
    resume,
    run,
    saga,
    start,
    step,
)
from tests.rescind.sagas import get_undone_things, until_called
from tests.rescind.toy_world import MAKE_THING
from tests.support.app import define_client

client = define_client([MAKE_THING], undo_page=3)
task_queue = define_task_queue(**WORKER)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("undo", "outcome", "left"), [("ok", "undone", []), ("conflict", "incomplete", ["c"])]
)
async def test_paged_unwind_reports_the_steps_of_every_page(sagas, world, undo, outcome, left):
    world.plan["unmake c"] = [undo]
    report = await sagas.report(await start(sagas, world, saga(*map(step, "abcd"), FAIL)))
    assert (get_undone_things(world), [*world.things]) == ([*"dcba"], left)
    assert (report.outcome, report.tally.steps, report.tally.standing) == (outcome, 4, len(left))
    assert (await sagas.client.get_workflow_handle(undo_id(report.saga)).describe()).close_time


async def test_parallel_unwind_waits_only_for_dependent_steps(sagas, world):
    world.plan["unmake c"] = ["held"]
    calls = [["call", "a"], ["gather", ["call", "b"], ["call", "c"]]]
    handle = await start(sagas, world, saga(*calls, FAIL, parallel_undo=True))
    await until_called(world, "unmake b", "unmake c")
    await sagas.until(handle, "activity_task_completed", 5)
    assert (await handle.query("rescind_report"))["steps"][0]["state"] == "applied"
    world.release("unmake c")
    assert (await get_outcome(handle), world.things) == ("Scripted", {})


async def test_failed_child_undoes_the_steps_of_its_children_and_earlier_runs(sagas, world):
    child = saga(step("a"), ["continue_as_new", saga(["child", saga(step("b"), COMMIT)], FAIL)])
    await run(sagas, world, saga(catch(["child", child], ["log", "caught"]), FAIL))
    assert world.log[2:] == ["unmake b", "unmake a", "caught"]


@pytest.mark.ci
async def test_parent_commits_after_a_child_has_undone_its_earlier_run(sagas, world):
    child = saga(step("a"), ["continue_as_new", saga(FAIL)])
    assert await run(sagas, world, saga(catch(["child", child]), COMMIT)) == ["StepFailed (absent)"]


@pytest.mark.parametrize(
    "place", ["completed child", "failed child", "cancelled child", "earlier run", "committed saga"]
)
async def test_report_names_a_call_without_an_undo(sagas, world, place):
    call = ["log", "sent"]
    script = {
        "completed child": saga(["child", saga(call, COMMIT)], FAIL),
        "failed child": saga(["child", saga(call, FAIL)]),
        "cancelled child": saga(["abandon", ["child", saga(call, ["release_parent"], WAIT)]]),
        "earlier run": saga(step("a"), call, ["continue_as_new", saga(FAIL)]),
        "committed saga": saga(step("a"), call, COMMIT),
    }[place]
    if not await get_outcome(handle := await start(sagas, world, script)):
        undo = UndoSagaInput(
            saga=f"{handle.id}/{handle.result_run_id}", who="anna", why="test", committed=True
        )
        await (handle := await start_undo(sagas.client, undo, join=False)).result()
    assert (await handle.query("rescind_report"))["beside"] == ["log_scripted_line"]


async def test_update_that_outlasts_its_incomplete_background_undo_fails(sagas, world):
    world.plan["unmake a"] = ["conflict"]
    handle, script = (
        await start(sagas, world, ["wait", "never"]),
        [catch(saga(step("a"), BUG, key="k")), WAIT],
    )
    update = await handle.start_update("update", script, wait_for_stage=WorkflowUpdateStage.ACCEPTED)
    await sagas.until(handle, "child_workflow_execution_started")  # the reconciliation
    await handle.execute_update("update", [])
    await resume(handle)
    with pytest.raises(WorkflowUpdateFailedError) as failed:
        await update.result()
    assert failed.value.cause.type == "UndoIncomplete"
    await handle.terminate()

"""A saga's options and outcomes cross the boundaries of child sagas, runs and handlers."""

import pytest
from temporalio.client import WorkflowUpdateFailedError

from rescind import SagaReport
from rescind._core.ledger._report import build_report_from_ledger
from rescind.reconciliation import reconciliation_id
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga import scripted
from tests.rescind.saga.scripted import (
    BUG,
    COMMIT,
    FAIL,
    ROLLBACK,
    WAIT,
    catch,
    get_outcome,
    saga,
    start,
    step,
)
from tests.rescind.sagas import get_undone_things, until_called
from tests.rescind.toy_world import WORLDS

pytestmark = pytest.mark.ci

task_queue = define_task_queue(**scripted.WORKER)

A, CALL, COMPENSATE, LOG = step("a"), ["call", "a"], ["compensate", "a"], ["log", "sent"]
CHILD = ["child", saga(A, LOG, COMMIT)]


async def get_agreed_report(sagas, handle):
    """Return the workflow's report, after comparing it with the ledger's."""
    own = await handle.query("rescind_report", result_type=SagaReport)
    namespace = (await sagas.saga_id(handle)).partition("/")[0]
    stored = build_report_from_ledger(await sagas.ledger.show(f"{namespace}/{own.saga}"))
    steps = [{(each.step, each.state) for each in report.steps if each.tool} for report in (own, stored)]
    assert (own.grades, steps[0] - steps[1]) == (stored.grades, set())
    return own


UNDONE_ELSEWHERE = {
    "failed child": [saga(catch(["child", saga(A, LOG, FAIL)]), COMMIT)],
    "child's rollback": [saga(["child", saga(A, LOG, ROLLBACK)], COMMIT)],
    "child that fails after its rollback": [saga(catch(["child", saga(A, LOG, ROLLBACK), FAIL]), COMMIT)],
    "child's caught bug": [saga(["child", catch(saga(A, LOG, BUG))], COMMIT)],
    "child's own undo": [saga(["child", saga(A, LOG, ["undo", "a#1"], COMMIT)], COMMIT)],
    "child of an earlier run": [saga(CHILD, ["continue_as_new", saga(["undo", "Scripted#1"], COMMIT)])],
    "child of a committed saga": [saga(CHILD, COMMIT), ["undo", "Scripted#1"]],
}


@pytest.mark.parametrize("script", UNDONE_ELSEWHERE.values(), ids=UNDONE_ELSEWHERE)
async def test_committed_report_names_what_a_partial_undo_left(sagas, world, script):
    world.plan["unmake a"] = ["scratch"]
    await (handle := await start(sagas, world, *script)).result()
    report = await get_agreed_report(sagas, handle)
    assert (report.outcome, report.grades, report.beside) == ("completed", ["residue"], ["log_scripted_line"])
    assert world.log == ["make a", "sent", "unmake a"]


async def test_cancelled_childs_residue_is_in_the_roots_report(sagas, world):
    world.plan["unmake a"] = ["scratch"]
    handle = await start(sagas, world, saga(["child", saga(A, step("b"), LOG, WAIT)]))
    await until_called(world, "sent")
    await handle.cancel()
    assert await get_outcome(handle) == "SagaUndone"
    assert (await get_agreed_report(sagas, handle)).grades == ["exact", "residue"]
    assert world.log[-2:] == ["unmake b", "unmake a"]


async def test_root_cancellation_cancels_and_undoes_child_first(sagas, world):
    handle = await start(sagas, world, saga(["call", "x"], ["child", saga(A, LOG, WAIT)]))
    await until_called(world, "sent")
    await handle.cancel()
    await sagas.cancelled(handle)
    await sagas.cancelled(sagas.client.get_workflow_handle(f"{handle.id}/Scripted#1"))
    await get_agreed_report(sagas, handle)
    assert get_undone_things(world) == ["a", "x"]


@pytest.mark.parametrize("ending", [FAIL, COMMIT], ids=["by the child", "by a savepoint"])
async def test_child_inherits_undoable_only_and_parallel_undo(sagas, world, ending):
    """It cannot commit on its own with a key."""
    world.plan |= {"unmake a": ["held"], "unmake b": ["held"]}
    child = ["child", catch(saga(LOG, key="k")), saga(catch(LOG), ["gather", CALL, ["call", "b"]], ending)]
    script = saga(catch(["savepoint", child, FAIL]), COMMIT, undoable_only=True, parallel_undo=True)
    handle = await start(sagas, world, script)
    await until_called(world, "unmake a", "unmake b")
    world.release("unmake a", "unmake b")
    await handle.result()
    assert (world.things, "sent" in world.log) == ({}, False)


CONTINUED = {
    "an open saga": [saga(CALL, ["continue_as_new", ["continue_as_new", saga(["commit", True])]])],
    "a keyed saga": [saga(CALL, ["continue_as_new", ["continue_as_new", saga(COMMIT, key="k")]], key="k")],
    "a sealed saga": [saga(CALL, COMMIT), ["continue_as_new", ["continue_as_new", saga(COMMIT)]]],
    "a generated key": [["continue_as_new", saga(CALL, ["continue_as_new", saga(COMMIT)])]],
}


@pytest.mark.parametrize("script", CONTINUED.values(), ids=CONTINUED)
async def test_third_run_commits_the_saga_of_an_earlier_one(sagas, world, script):
    await (handle := await start(sagas, world, *script)).result()
    recorded = await sagas.ledger.sagas(await sagas.saga_id(handle), 9)
    assert ([each.state for each in recorded if each.standing], world.log) == (["committed"], ["make a"])


async def test_childs_call_to_a_compensation_undoes_its_own_step_once(sagas, world):
    """The root has an equal step."""
    handle = await start(sagas, world, saga(CALL, ["child", saga(CALL, COMPENSATE, COMMIT)], COMMIT))
    assert (await handle.result(), await sagas.states(handle)) == ([], ["applied", "undone"])
    await get_agreed_report(sagas, handle)


async def test_stuck_undo_reaches_the_update_and_an_operator(sagas, world):
    """It takes precedence over the handler's own failure."""
    world.plan["unmake a"] = ["conflict"]
    handle = await start(sagas, world, WAIT)
    script = saga(A, BUG, key="k", reference=world.name, on_failure=["notify"])
    with pytest.raises(WorkflowUpdateFailedError) as failed:
        await handle.execute_update("update", [catch(script), FAIL])
    assert (failed.value.cause.type, world.log[-1]) == ("UndoIncomplete", "notice incomplete")
    await scripted.finish(handle)
    report = await get_agreed_report(sagas, handle)
    history = await sagas.client.get_workflow_handle(reconciliation_id(report.saga)).fetch_history()
    given = history.events[0].workflow_execution_started_event_attributes.input.payloads[0].data.decode()
    assert all(fact in given for fact in (world.name, sagas.task_queue))


@pytest.mark.parametrize(
    ("script", "outcome", "undone"),
    [
        ([saga(A, scripted.FINAL_COMMIT), LOG, WAIT], "Scripted", []),
        ([saga(A, LOG, WAIT, key="k")], "UndoIncomplete", ["a"]),
        ([saga(A, ["continue_as_new", LOG, WAIT])], "UndoIncomplete", ["a"]),
    ],
    ids=["final", "keyed", "inherited"],
)
async def test_signal_failure_spares_final_commits_and_hides_no_stuck_step(
    sagas, world, script, outcome, undone
):
    world.plan["unmake a"] = ["conflict"]
    handle = await start(sagas, world, *script)
    await until_called(world, "sent")
    await handle.signal("signal", [FAIL])
    assert (await get_outcome(handle), get_undone_things(world)) == (outcome, undone)


@pytest.mark.parametrize(("undo", "notices"), [("ok", []), ("conflict", ["notice incomplete"])])
async def test_rollback_sends_a_notice_only_if_incomplete(sagas, world, undo, notices):
    world.plan["unmake a"] = [undo]
    await scripted.run(sagas, world, saga(A, ROLLBACK, reference=world.name, on_failure=["notify"]))
    assert world.log[2:] == notices


async def test_next_run_reports_an_interrupted_saga(sagas, world):
    script = saga(A, LOG, ["set"], ["wait", "never"], key="k", on_failure=["notify"])
    await (handle := await start(sagas, world, ["spawn", script], WAIT, ["continue_as_new"])).result()
    assert (await get_agreed_report(sagas, handle)).beside == ["log_scripted_line"]
    assert (world.things, WORLDS[f"{handle.id}~k"].log) == ({}, ["notice undone"])

"""The saga on a real server: what remains in the world and in the ledger after each ending."""

import pytest
from temporalio.client import WorkflowContinuedAsNewError
from temporalio.common import RetryPolicy

from rescind import CompensationStatus, Outcome, SagaReport, SagaState
from rescind._core.contract._models import Repeat
from rescind._core.ledger._requests import BeginRequest
from rescind._core.ledger._results import EffectAddress
from rescind.reconciliation import reconciliation_id
from tests.rescind.namespaces import define_task_queue
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    WAIT,
    WORKER,
    Scripted,
    catch,
    finish,
    firm_step,
    get_outcome,
    resume,
    run,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Sagas, get_undone_things, until_called
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

task_queue = define_task_queue(**WORKER | {"workflows": [Scripted, MakeThings]}, max_cached_workflows=0)


async def test_commit_seals_the_applied_steps(sagas: Sagas, world: World) -> None:
    """A read-only step is not recorded, and a workflow can continue after a step that had no effect."""
    world.plan["make b"] = ["refuse"]
    steps = [step("all", tool="COUNT_THINGS"), catch(step("b")), ["gather", step("a"), step("c")]]
    handle = await start(sagas, world, saga(*steps, COMMIT, catch(step("late"))))
    assert await handle.result() == ["StepFailed (absent)", "SagaRefused"]
    assert (sorted(world.things), (await sagas.view(handle)).state) == (["a", "c"], SagaState.SEALED)
    assert await sagas.states(handle) == ["absent", "applied", "applied"]
    assert (await handle.query("rescind_report"))["outcome"] == "completed"


async def test_failed_step_undoes_earlier_steps_in_reverse_order(sagas: Sagas, world: World) -> None:
    """What existed before is left alone, and the failure, the query and the ledger have the same report."""
    world.things["old"], world.plan["make c"] = "wanted", ["refuse"]
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "old", "b", "c", "d"]))
    failure = await sagas.failure(handle)
    assert failure.type == "SagaUndone"
    assert failure.message == "make_thing#4 failed: c is not allowed. 2 steps took effect and were undone"
    assert world.log == ["make a", "make old", "make b", "make c", "unmake b", "unmake a"]
    assert world.things == {"old": "wanted"}
    keys = set().union(*world.keys.values())
    assert (len(keys), max(map(len, keys)) <= 40) == (6, True)

    view, report = await sagas.view(handle), SagaReport.model_validate(failure.details[0])
    assert (view.state, view.report) == (SagaState.CLOSED, failure.details[0])
    assert await handle.query("rescind_report", result_type=SagaReport) == report
    assert (report.outcome, report.failed_at) == (Outcome.UNDONE, "make_thing#4")
    assert [each.compensation for each in report.steps] == [
        CompensationStatus.COMPENSATED,
        CompensationStatus.NOT_NEEDED,
    ] * 2
    assert (report.steps[0].restoration.grade, report.steps[3].error) == ("exact", "c is not allowed")
    error: BaseException = failure
    while error.__cause__:
        error = error.__cause__
    assert "c is not allowed" in str(error)


async def test_unwind_continues_past_steps_that_cannot_be_undone(sagas: Sagas, world: World) -> None:
    """They are reported, sent as a notice and left to a reconciliation."""
    world.plan |= {"unmake a": ["lose_reply"], "unmake b": ["conflict"], "unmake c": ["fail"] * 9}
    steps = [step("a"), step("sent", tool="TELL_WORLD"), step("b"), step("c"), FAIL]
    options = {"approved": ["toy.tell_world"], "reference": world.name, "on_failure": ["notify"]}
    handle = await start(sagas, world, saga(*steps, **options))
    report = await sagas.report(handle)
    assert await get_outcome(handle) == "UndoIncomplete"
    assert [each.step for each in report.left] == ["sent#1", "b#1", "c#1"]
    assert get_undone_things(world) == ["c", "c", "c", "b", "a", "a"]
    assert (list(world.things), world.log[-1]) == (["sent", "b", "c"], "notice incomplete")
    assert await sagas.states(handle) == ["undone", "stuck", "stuck", "stuck"]
    assert any("pre-approved" in str(line.body) for line in (await sagas.view(handle)).journal)
    await sagas.client.get_workflow_handle(reconciliation_id(report.saga)).terminate()


async def test_exit_without_a_commit_undoes_and_names_what_remains(sagas: Sagas, world: World) -> None:
    world.plan["unmake a"] = ["scratch"]
    script = saga(step("a"), ["log", "hello"], reference=world.name, on_failure=["notify"])
    failure = await sagas.failure(await start(sagas, world, script))
    assert (failure.type, failure.cause.type) == ("SagaUndone", "NotCommitted")
    assert failure.message.endswith(
        "1 step took effect and was undone, but residue remains: a#1: a scratch where a was. Ran without an undo: "
        "log_scripted_line"
    )
    assert world.log == ["make a", "hello", "unmake a", "notice undone"]


async def test_seal_rejected_for_unknown_effect_unwinds_saga(sagas: Sagas, world: World) -> None:
    """The effect is in the ledger alone, as after a reset of a run with other code."""
    handle = await start(sagas, world, saga(step("a"), WAIT, COMMIT))
    await until_called(world, "make a")
    key = f"{handle.id}/{handle.first_execution_run_id}/make_thing#9"
    await sagas.ledger.begin(
        EffectAddress(await sagas.saga_id(handle), 0, key, (9,)),
        BeginRequest(
            tool="toy.make_thing",
            version=1,
            repeat=Repeat.LOOKED_UP,
            digest="digest",
            request={"world": world.name, "name": "z"},
            ttl=0,
            owner="a run with other code",
        ),
    )
    assert (await finish(handle), world.things) == ("SagaUndone", {})
    assert await sagas.states(handle) == ["undone", "absent"]


async def test_caught_step_in_doubt_prevents_commit(sagas: Sagas, world: World) -> None:
    world.plan["make b"] = ["lose_reply"]
    handle = await start(sagas, world, saga(step("a"), catch(step("b", tool="MAKE_BLIND")), COMMIT))
    failure = await sagas.failure(handle)
    assert (failure.type, failure.cause.type, list(world.things)) == ("UndoIncomplete", "SagaRefused", ["b"])
    assert await sagas.states(handle) == ["undone", "in_doubt"]


@pytest.mark.ci
async def test_pre_existing_resource_fails_step_and_survives_unwind(sagas: Sagas, world: World) -> None:
    world.things["b"] = "somebody else"
    assert await run(sagas, world, saga(step("a"), step("b"), COMMIT)) == "SagaUndone"
    assert world.things == {"b": "somebody else"}


@pytest.mark.parametrize("how", ["gather", "group"])
async def test_unwind_waits_for_a_running_step(sagas: Sagas, world: World, how: str) -> None:
    """A task group cancels the step's task, but `gather` leaves that to the unwind."""
    world.plan["make a"] = ["held"]
    handle = await start(sagas, world, saga([how, firm_step("a"), ["run", WAIT, FAIL]], COMMIT))
    await until_called(world, "make a")
    await resume(handle)
    await sagas.until(handle, "activity_task_cancel_requested")
    world.release("make a")
    assert await get_outcome(handle) == "SagaUndone"
    assert (world.log, world.things) == (["make a", "unmake a"], {})


async def test_parallel_undo_overlaps_only_concurrent_steps(sagas: Sagas, world: World) -> None:
    world.plan |= {"unmake b": ["held"], "unmake c": ["held"]}
    steps = [["call", "a"], ["gather", ["call", "b"], ["call", "c"]], ["call", "d"], FAIL]
    handle = await start(sagas, world, saga(*steps, parallel_undo=True))
    await until_called(world, "unmake b", "unmake c")
    assert (get_undone_things(world)[0], sorted(world.things)) == ("d", ["a", "b", "c"])
    world.release("unmake b", "unmake c")
    assert (await get_outcome(handle), get_undone_things(world)[3:]) == ("Scripted", ["a"])


async def test_undoable_only_rejects_other_calls(sagas: Sagas, world: World) -> None:
    """That includes an undoable call in a handler, which the saga would not undo."""
    handle = await start(sagas, world, saga(catch(["log", "hello"]), WAIT, COMMIT, undoable_only=True))
    await sagas.until(handle, "workflow_task_completed")
    await handle.execute_update("update", [catch(["call", "a"])])
    assert (await finish(handle), world.log) == (["SagaRefused"] * 2, [])


async def test_saga_under_a_retry_policy_is_rejected(sagas: Sagas, world: World) -> None:
    """Its runs would share their idempotency keys."""
    outcome = await run(sagas, world, saga(step("a"), COMMIT), retry_policy=RetryPolicy(maximum_attempts=2))
    assert (outcome, world.log) == ("SagaRefused", [])


@pytest.mark.ci
async def test_saga_under_a_cron_schedule_is_rejected(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(step("a"), COMMIT), cron_schedule="@every 1s")
    with pytest.raises(WorkflowContinuedAsNewError):
        await handle.result(follow_runs=False)
    await sagas.client.get_workflow_handle(handle.id).terminate()
    assert world.log == []


@pytest.mark.parametrize("how", ["group", pytest.param("run", marks=pytest.mark.ci)])
async def test_reset_of_undone_saga_fails_as_taken_over(sagas: Sagas, world: World, how: str) -> None:
    """Concurrent steps end in one such error, because an exception group would block the workflow."""
    handle = await start(sagas, world, saga([how, step("a"), step("b")], FAIL))
    await sagas.failure(handle)
    assert await get_outcome(await sagas.reset(handle, before_activity=2)) == "SagaTakenOver"
    assert (world.things, world.makes) == ({}, {"a": 1, "b": 1})

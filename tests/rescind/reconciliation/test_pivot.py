"""Sagas with a point of no return, from the workflow to the alert and the operator's decision."""

import asyncio
from typing import Any

import pytest

from rescind import SagaReport
from rescind._core.protocol._status import SagaStatus
from rescind._core.worker.lookup import _settle
from rescind.recovery import Sweeping, UndoSagaInput, start_undo
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.driver import ReconciliationDriver
from tests.rescind.recovery.conftest import look_once
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    ROLLBACK,
    WAIT,
    WORKER,
    catch,
    catch_up,
    finish,
    firm_step,
    get_outcome,
    run,
    saga,
    savepoint,
    start,
    step,
)
from tests.rescind.sagas import Handle, get_undone_things, until, until_called
from tests.rescind.toy_world import World

task_queue = define_task_queue(**WORKER)

HOLD, BILL, SHIP = firm_step("hold"), firm_step("bill"), step("ship", tool="MAKE_BLIND")


def order(*script: Any, **options: Any) -> list[Any]:
    """A saga that holds the money, ships, and then runs the script."""
    return saga(HOLD, SHIP, *script, pivot="MAKE_BLIND", **options)


async def get_status(desk: ReconciliationDriver, handle: Handle) -> SagaStatus:
    return (await desk.view(handle)).status


async def sweep(desk: ReconciliationDriver) -> None:
    await look_once(desk.client, desk.task_queue, Sweeping())


async def decide(handle: Handle, verdict: str, name: str) -> None:
    await handle.execute_update(verdict, {"step": name, "who": "anna", "note": "why"})


async def test_commit_after_the_pivot_is_final(desk: ReconciliationDriver, world: World) -> None:
    handle = await start(desk, world, order(BILL, COMMIT, FAIL))
    assert await get_outcome(handle) == "Scripted"
    assert (list(world.things), (await desk.view(handle)).state) == (["hold", "ship", "bill"], "committed")


async def test_pivot_that_certainly_fails_rolls_back(desk: ReconciliationDriver, world: World) -> None:
    world.plan["make ship"] = ["refuse"]
    report = await desk.report(await start(desk, world, order(BILL, COMMIT)))
    assert (report.is_fully_undone, report.pivot, world.things) == (True, None, {})


async def test_failure_after_the_pivot_leaves_the_saga_unfinished_until_a_reset(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await start(desk, world, order(["after_reset", BILL, COMMIT]))
    failure = await desk.failure(handle)
    report, [alert] = SagaReport.model_validate(failure.details[0]), await desk.alerts(handle, 1)
    assert (failure.type, report.pivot, list(world.things)) == ("UndoIncomplete", "ship#1", ["hold", "ship"])
    stored = await desk.read_ledger_report(handle)
    assert report.status is stored.status is alert.status is SagaStatus.STALLED
    assert report.outcome is stored.outcome

    assert await (await desk.reset(handle, before_activity=1)).result() == []
    assert (dict(world.makes), await get_status(desk, handle)) == ({"hold": 1, "ship": 1, "bill": 1}, "done")


@pytest.mark.parametrize(
    ("verb", "outcome", "things"),
    [("confirm", [], ["hold", "ship", "bill"]), ("absent", "SagaUndone", [])],
)
async def test_pivot_in_doubt_waits_for_an_operator(
    desk: ReconciliationDriver, world: World, verb: str, outcome: Any, things: list[str]
) -> None:
    world.plan["make ship"] = ["lose_reply" if verb == "confirm" else "fail"]
    handle = await start(desk, world, order(BILL, COMMIT))
    [alert] = await desk.alerts(handle, 1)
    report = await handle.query("rescind_report", result_type=SagaReport)
    assert alert.status is report.status is SagaStatus.NEEDS_A_PERSON
    assert await desk.get_rejection(handle, "waive", {"step": "ship#1", "who": "anna", "note": "why"})

    await desk.send_action(
        handle, verb, "ship#1", **{"result": {"name": "ship"}} if verb == "confirm" else {}
    )
    assert (await get_outcome(handle), list(world.things)) == (outcome, things)


@pytest.mark.ci
async def test_confirmation_during_a_reset_runs_lookup_lets_it_continue(desk, world, monkeypatch) -> None:
    world.plan["make ship"] = ["lose_reply"]
    handle, decide_outcome = await start(desk, world, order(BILL, COMMIT)), _settle._decide_outcome
    await desk.alerts(handle, 1)

    async def confirm_meanwhile(tool, runtime, params, *more, **options):
        if params.saga == desk.saga(handle):
            await desk.send_action(handle, "confirm", "ship#1", result={"name": "ship"})
        return await decide_outcome(tool, runtime, params, *more, **options)

    monkeypatch.setattr(_settle, "_decide_outcome", confirm_meanwhile)
    assert await get_outcome(await desk.reset(handle, before_activity=1)) == []
    assert dict(world.makes) == {"hold": 1, "ship": 1, "bill": 1}


async def test_failed_later_step_is_called_again_once_even_after_a_reset(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, order(BILL, WAIT, COMMIT))
    [alert] = await desk.alerts(handle, 1)
    assert ([line.step for line in alert.effects], alert.status) == (["bill#1"], SagaStatus.NEEDS_A_PERSON)
    await decide(handle, "approve", "bill#1")
    await until(lambda: has_states(desk, handle, "applied", "applied", "absent", "applied"))

    assert await finish(await desk.reset(handle, before_activity=1)) == []
    assert (world.makes["bill"], world.log.count("make bill")) == (1, 2)


async def has_states(desk: ReconciliationDriver, handle: Handle, *states: str) -> bool:
    return await desk.states(handle) == list(states)


async def test_failed_later_step_that_was_done_manually_is_confirmed(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, order(BILL, firm_step("mail"), COMMIT))
    await desk.alerts(handle, 1)
    await desk.send_action(handle, "confirm", "bill#1", result={"name": "by hand"})
    assert (await get_outcome(handle), list(world.things)) == ([], ["hold", "ship", "mail"])
    assert (await desk.view(handle)).effects[2].result["name"] == "by hand"


@pytest.mark.ci
async def test_rejected_step_is_called_by_a_reset_without_another_decision(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, order(BILL, COMMIT))
    await desk.alerts(handle, 1)
    await decide(handle, "reject", "bill#1")
    assert (await desk.report(handle)).failed_at == "bill#1"
    assert (get_undone_things(world), await get_status(desk, handle)) == ([], "stalled")

    assert await (await desk.reset(handle, before_activity=1)).result() == []
    assert list(world.things) == ["hold", "ship", "bill"]


async def test_savepoint_makes_a_later_step_optional(desk: ReconciliationDriver, world: World) -> None:
    world.plan["make bill"] = ["refuse"]
    script = order(catch(savepoint(firm_step("gift"), BILL)), COMMIT)
    assert await run(desk, world, script) == ["StepFailed (absent)"]
    assert (list(world.things), get_undone_things(world)) == (["hold", "ship"], ["gift"])


async def test_nothing_in_the_workflow_undoes_the_pivot_or_an_earlier_step(
    desk: ReconciliationDriver, world: World
) -> None:
    attempts = [
        ROLLBACK,
        ["undo", "hold#1"],
        ["undo", "ship#1"],
        ["and_back"],
        ["child"],
        ["compensate", "a"],
    ]
    script = saga(["call", "a"], HOLD, SHIP, *map(catch, attempts), COMMIT, pivot="MAKE_BLIND")
    assert await run(desk, world, script) == ["SagaRefused"] * len(attempts)
    assert list(world.things) == ["a", "hold", "ship"]


@pytest.mark.parametrize(
    "script",
    [
        saga(SHIP, pivot="log_scripted_line"),
        saga(SHIP, pivot="COUNT_THINGS"),
        saga(savepoint(SHIP), pivot="MAKE_BLIND"),
        saga(["child", saga(SHIP, COMMIT)], pivot="MAKE_BLIND"),
        saga(["child", saga(SHIP, COMMIT, pivot="MAKE_BLIND")]),
        saga(["gather", HOLD, SHIP], pivot="MAKE_BLIND"),
    ],
    ids=["undeclared", "read-only", "savepoint", "called by a child", "of a child", "concurrent"],
)
async def test_unsafe_pivot_is_rejected_before_its_call(
    desk: ReconciliationDriver, world: World, script: Any
) -> None:
    assert await run(desk, world, script) in ("SagaRefused", "SagaUndone")
    assert (world.things, world.was_made("ship")) == ({}, False)


async def test_plan_is_rejected_in_a_saga_with_a_pivot(desk: ReconciliationDriver, world: World) -> None:
    report = await desk.report(await start(desk, world, saga(["plan"], SHIP, COMMIT, pivot="MAKE_BLIND")))
    assert (report.is_fully_undone, world.log) == (True, [])
    assert all(word in report.error for word in ("plan", "pivot", "child saga"))


async def test_workflow_that_catches_the_error_hides_nothing(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await start(desk, world, catch(order(FAIL)), WAIT)
    await desk.alerts(handle, 1)
    await sweep(desk)
    assert await get_status(desk, handle) == "stalled"

    undo = UndoSagaInput(saga=desk.saga(handle), who="anna", why="returned", task_queue=desk.task_queue)
    await (await start_undo(desk.client, undo, join=True)).result()
    assert (get_undone_things(world), await finish(handle)) == (["ship", "hold"], ["UndoIncomplete"])


@pytest.mark.ci
@pytest.mark.parametrize("end", ["cancel", "terminate"])
async def test_workflow_that_is_stopped_while_it_waits_keeps_its_steps(
    desk: ReconciliationDriver, world: World, end: str
) -> None:
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, order(BILL, COMMIT))
    await desk.alerts(handle, 1)
    await getattr(handle, end)()
    assert await get_outcome(handle) == {"cancel": "UndoIncomplete", "terminate": "TerminatedError"}[end]
    await sweep(desk)
    alert = (await desk.alerts(handle, 2))[1]
    assert (len(alert.questions), [line.step for line in alert.effects]) == (1, ["bill#1"])
    assert (list(world.things), await get_status(desk, handle)) == (["hold", "ship"], "stalled")


async def test_saga_is_unfinished_only_once_its_running_call_has_ended(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan["make bill"] = ["held"]
    handle = await start(desk, world, order(BILL, COMMIT))
    await until_called(world, "make bill")
    await handle.terminate()
    await sweep(desk)
    assert await get_status(desk, handle) == "running"

    world.release("make bill")
    await until(lambda: has_states(desk, handle, "applied", "applied", "applied"))
    await sweep(desk)
    assert (await desk.alerts(handle, 1))[0].status is SagaStatus.STALLED


@pytest.mark.ci
async def test_pivot_that_a_lookup_finds_absent_after_a_termination_alerts_nobody(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan["make ship"] = ["fail"]
    handle = await start(desk, world, saga(HOLD, step("ship", backoff=600), COMMIT, pivot="MAKE_THING"))

    async def has_reported() -> bool:
        return any(effect.error for effect in (await desk.view(handle)).effects)

    await until_called(world, "make ship")
    await until(has_reported)
    await handle.terminate()

    async def is_undone() -> bool:
        await sweep(desk)
        return await get_status(desk, handle) == "undone"

    await until(is_undone)
    assert (world.things, await desk.alerts(handle, 0)) == ({}, [])


@pytest.mark.parametrize("name", ["toy.tell_world", "tell_world"])
async def test_pivot_needs_its_own_approval(desk: ReconciliationDriver, world: World, name: str) -> None:
    """A `Tool` is approved by its whole name, as `--tool` accepts it."""
    script = saga(HOLD, step("tell", tool="TELL_WORLD"), COMMIT, pivot="TELL_WORLD", approved=[name])
    handle = await start(desk, world, script)
    if name == "tell_world":
        await until_called(world, "make hold")
        await until(lambda: is_waiting(desk, handle))
        await catch_up(handle)
        await decide(handle, "approve", "tell#1")
    assert await asyncio.wait_for(handle.result(), 60) == []


async def is_waiting(desk: ReconciliationDriver, handle: Handle) -> bool:
    return await get_status(desk, handle) is SagaStatus.WAITS_FOR_APPROVAL

"""Every wait shows its cause, one that lasts is reported, and input from outside never blocks a saga."""

import asyncio
from collections.abc import AsyncIterator
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowUpdateFailedError
from temporalio.common import RetryPolicy
from temporalio.worker import Worker

from rescind import RescindPlugin, Retries, Saga, undoable
from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._system_workflows import RETRY_NOW_SIGNAL, reconciliation_id
from rescind._core.reports._wait_reader import fetch_waits
from rescind._core.reports._waits import Wait, WaitKind
from rescind._core.temporal_reads._presence import has_workers
from rescind.ledger import Ledger
from tests.rescind.recovery.bank import TOOLS, ScriptedOrder
from tests.rescind.recovery.deployment import Deployment, wait_for_outcome
from tests.rescind.recovery.staged import INSTANT
from tests.rescind.sagas import Handle, until

pytestmark = pytest.mark.ci

BUSY = "busy"
LONG_CALL_ENDS = asyncio.Event()


@activity.defn
async def book_trip(case: str) -> None:
    if case == "call":  # Temporal wraps a failure of this size
        raise ConnectionError("the airline is down") from OSError("x" * 3500)
    if case == "long":
        await LONG_CALL_ENDS.wait()


@activity.defn
async def cancel_trip(case: str) -> None:
    raise ConnectionError(f"no refund for {case}")


undoable(
    book_trip,
    undo=cancel_trip,
    idempotent=True,
    undo_retries=Retries(maximum_attempts=100),
    undo_idempotent=True,
    creates=True,
)


@workflow.defn(sandboxed=False)
class WaitingTrip:
    """Books a trip, and then behaves as the case says."""

    @workflow.run
    async def run(self, case: str) -> None:
        async with Saga(locks=["trip/shared"] if case in ("timer", "lock") else []) as saga:
            await workflow.execute_activity(
                book_trip,
                case,
                activity_id="its-own-id" if case == "call" else None,
                start_to_close_timeout=timedelta(minutes=5),
                retry_policy=RetryPolicy(maximum_interval=timedelta(seconds=2)),
            )
            if case == "bug":
                raise KeyError("a typo")
            if case != "undo":
                await workflow.sleep(3600)
                await saga.commit()


@pytest.fixture(scope="module")
async def bank(stack_environment: dict[str, str], ledger_dsn: str) -> AsyncIterator[Deployment]:
    bank = await Deployment.create(stack_environment, ledger_dsn)
    plugin = RescindPlugin(tools=TOOLS.values(), ledger=bank.dsn, sweeping=None, alerts=[bank.pager])
    client = await Client.connect(bank.address, namespace=bank.client.namespace, plugins=[plugin])
    workflows, activities = [WaitingTrip, ScriptedOrder], [book_trip, cancel_trip]
    async with Worker(client, task_queue="us", workflows=workflows, activities=activities):
        yield bank
        LONG_CALL_ENDS.set()


async def start(bank: Deployment, case: str, name: str = "") -> Handle:
    workflow_id = f"{name or case}-{bank.client.namespace}"
    return await bank.client.start_workflow(WaitingTrip.run, case, id=workflow_id, task_queue="us")


async def wait_for(bank: Deployment, trip: Handle, kind: WaitKind, error: str = "") -> Wait:
    found: list[Wait] = []

    async def has_wait() -> bool:
        view = await bank.view(trip)
        waits = await fetch_waits(bank.client, strip_namespace(view.id), view.effects) if view else []
        found[:] = [wait for wait in waits if wait.kind is kind and error in (wait.last_error or "")]
        return bool(found)

    await until(has_wait)
    return found[0]


async def test_each_wait_has_its_cause_and_only_stalls_are_reported(bank: Deployment) -> None:
    trips = {case: await start(bank, case) for case in ("timer", "long", "call", "undo", "bug")}
    await bank.wait_for_states(trips["timer"], "open", "applied")
    trips["lock"] = await start(bank, "lock")
    call, undo, bug, _ = await asyncio.gather(
        wait_for(bank, trips["call"], WaitKind.CALL, "the airline is down"),
        wait_for(bank, trips["undo"], WaitKind.COMPENSATION, "no refund for undo"),
        wait_for(bank, trips["bug"], WaitKind.WORKFLOW_TASK, "a typo"),
        wait_for(bank, trips["lock"], WaitKind.LOCK),
    )
    assert (call.step, undo.step, bug.step) == ("book_trip#1", "book_trip#1", None)
    assert min(call.attempts, undo.attempts, bug.attempts) >= 1
    # The timer's saga is reported only because another waits for its lock.
    expected = {
        "call": "held-up",
        "lock": "held-up",
        "undo": "no-progress",
        "bug": "stalled",
        "timer": "old-lock",
    }
    by_case: dict[str, StalledSaga] = {}

    async def are_reported() -> bool:  # with this limit, a task that has only just become due is a stall too
        await bank.sweep(no_progress_after=INSTANT, stalled_after=1)
        async with Ledger(bank.dsn, connections=1) as ledger:
            stalls = await ledger.list_stalls(limit=10_000)
        by_case.clear()
        by_case.update(
            {case: stall for case, trip in trips.items() for stall in stalls if trip.id in stall.saga}
        )
        return {case: stall.kind for case, stall in by_case.items()} == expected

    await until(are_reported)
    assert "no refund for undo" in by_case["undo"].problem
    assert "a typo" in by_case["bug"].problem
    await asyncio.gather(*(trip.terminate() for trip in trips.values()))


@pytest.mark.parametrize("result", ["re_1", None])
async def test_compensation_completed_from_outside_is_escalated(bank: Deployment, result: str | None) -> None:
    trip = await start(bank, "undo", f"completed-{result}")
    wait = await wait_for(bank, trip, WaitKind.COMPENSATION)
    pending = bank.client.get_async_activity_handle(
        workflow_id=trip.id, run_id=None, activity_id=wait.activity_id
    )
    await pending.complete(result)
    assert await wait_for_outcome(trip) == "UndoIncomplete"
    await bank.wait_for_states(trip, "unwinding", "stuck")
    reconciliation = bank.client.get_workflow_handle(reconciliation_id(f"{trip.id}/{trip.result_run_id}"))
    await reconciliation.signal(RETRY_NOW_SIGNAL, "input that the signal does not take")
    await reconciliation.execute_update("resolve", {"step": wait.step, "who": "o\0ps", "note": "by\0hand"})
    await bank.wait_for_states(trip, "closed", "resolved")


async def test_call_completed_from_outside_is_settled_by_the_ledger(bank: Deployment) -> None:
    trip = await start(bank, "call", "completed-call")
    wait = await wait_for(bank, trip, WaitKind.CALL)
    pending = bank.client.get_async_activity_handle(
        workflow_id=trip.id, run_id=None, activity_id=wait.activity_id
    )
    await pending.complete("booked")
    assert await wait_for_outcome(trip) != "completed"


async def test_approval_is_answered_whatever_its_text(bank: Deployment) -> None:
    async def approve(who: str) -> None:
        order = await bank.start("payout")

        async def is_accepted() -> bool:
            try:
                return bool(
                    await order.execute_update("approve", {"step": "payout#1", "who": who, "note": who})
                )
            except WorkflowUpdateFailedError:  # the step is not waiting yet
                return False

        with pytest.raises(WorkflowUpdateFailedError):
            await order.execute_update("approve", {"step": "payout#1", "who": "a\ud800", "x" * 100_000: 1})
        await until(is_accepted)
        assert await wait_for_outcome(order) == "completed"

    await asyncio.gather(*map(approve, ["o\0ps", "1e+30", "\\u0000"]))


async def test_worker_without_a_free_slot_is_present(bank: Deployment) -> None:
    plugin = RescindPlugin(ledger=bank.dsn, operations=False)
    client = await Client.connect(bank.address, namespace=bank.client.namespace, plugins=[plugin])
    async with (
        Worker(client, task_queue=BUSY, activities=[book_trip, cancel_trip]),
        Ledger(bank.dsn, connections=1) as ledger,
    ):
        never_polled = timedelta(0)
        await until(lambda: has_workers(client, ledger, BUSY, within=never_polled))
        assert not await has_workers(client, ledger, BUSY, "workflow")
        assert not await has_workers(client, ledger, "unserved")

"""Code that runs beyond its timeout, and the report of an attempt that the ledger had given up."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import WorkflowUpdateFailedError

from rescind import Saga, undoable
from rescind._core._timings import TIMINGS
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind._core.worker.runtime._threads import HeldThread
from rescind.ledger import Ledger
from rescind.recovery import Sweeping
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, pause, retries
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Handle, until

pytestmark = pytest.mark.release


class Bank:
    """The first call of the function `slow` blocks until it is released, whatever happens to its activity."""

    def __init__(self, slow: str, **options: Any) -> None:
        self.slow, self.log, self.release = slow, [], threading.Event()
        undoable(
            self.charge, undo=self.refund, lookup=self.find, lookup_by_key=True, idempotent=False, **options
        )

    def book(self, name: str) -> None:
        if self.slow == name:
            self.slow = ""
            self.release.wait(100)
        self.log.append(name)

    @activity.defn(no_thread_cancel_exception=True)
    def charge(self) -> None:
        self.book("charge")

    @activity.defn
    def refund(self) -> None:
        self.book("refund")

    @activity.defn(name="refund")
    async def refund_in_thread(self) -> None:
        await asyncio.to_thread(self.refund)

    def find(self) -> bool | None:
        return self.log.count("charge") > self.log.count("refund") or None


def charge(attempts: int) -> Any:
    return call("charge", start_to_close_timeout=SECOND, retry_policy=retries(attempts))


async def read_saga(app: App, handle: Handle) -> Any:
    async with Ledger(app.dsn, connections=1) as ledger:
        [saga] = await ledger.sagas_of(handle.id)
        return await ledger.show(saga.id)


@pytest.mark.parametrize(
    ("slow", "refund"),
    [
        ("charge", "refund"),
        ("refund", "refund"),
        ("refund", "refund_in_thread"),
    ],
)
async def test_thread_is_in_flight_until_it_has_stopped(app: App, slow: str, refund: str) -> None:
    bank = Bank(slow, undo_timeout=SECOND if slow == "refund" else 60 * SECOND)

    async def is_waiting() -> bool:
        """The next activity was turned away repeatedly, so the first deadline in the ledger has passed."""
        pending = (await handle.describe()).raw_description.pending_activities
        failures = [each.last_failure.application_failure_info.type for each in pending if each.attempt > 3]
        return failures == ["InFlight"]

    async with app.serve(bank.charge, getattr(bank, refund), cache=10):
        handle = await app.start(
            in_saga(lambda: charge(1) if slow == "charge" else call("charge"), fail=True)
        )
        try:
            await until(is_waiting)
        finally:
            bank.release.set()
        assert (await get_outcome(handle), bank.log) == ("Later", ["charge", "refund"])


@pytest.mark.filterwarnings("ignore:Worker max_concurrent_activities")
async def test_call_that_gets_no_thread_times_out_without_an_effect(app: App) -> None:
    bank, reserve = Bank("charge"), activity.defn(name="reserve")(lambda: bank.book("reserve"))
    undoable(reserve, undo=lambda: None, idempotent=True, undo_idempotent=True, creates=True)
    with ThreadPoolExecutor(1) as executor:
        executor.submit(bank.book, "charge")
        async with app.serve(reserve, worker_options={"activity_executor": executor}):
            try:
                options = {"start_to_close_timeout": SECOND, "retry_policy": retries(1)}
                assert await app.run(in_saga(lambda: call("reserve", **options))) == "ActivityError"
            finally:
                bank.release.set()
    assert bank.log == ["charge"]


@pytest.mark.filterwarnings("ignore:Worker max_concurrent_activities")
async def test_call_is_not_recorded_while_it_waits_for_a_thread(app: App) -> None:
    """If the worker were killed now, only a recorded attempt could be in doubt."""
    bank, reserve = Bank("charge"), activity.defn(name="reserve")(lambda: bank.book("reserve"))
    undoable(reserve, undo=lambda: None, idempotent=False, undo_idempotent=True, creates=True)
    with ThreadPoolExecutor(1) as executor:
        executor.submit(bank.book, "charge")

        async def is_queued() -> bool:
            return not bank.slow and not executor._work_queue.empty()

        async with app.serve(reserve, worker_options={"activity_executor": executor}):
            try:
                handle = await app.start(in_saga(lambda: call("reserve")))
                await until(is_queued)
                async with Ledger(app.dsn, connections=1) as ledger:
                    assert await ledger.sagas_of(handle.id) == []
                executor.submit(bank.book, "neighbour")
            finally:
                bank.release.set()
            await handle.result()
    assert bank.log == ["charge", "reserve", "neighbour"]


def test_held_thread_is_freed_once_its_loop_has_stopped() -> None:
    """Ctrl-C in `run_until_complete` ends no attempt, and Python joins the executor's threads before it exits."""

    async def hold() -> HeldThread:
        return HeldThread(executor)

    with ThreadPoolExecutor(1) as executor:
        held = asyncio.run(hold())
        try:
            executor.submit(int).result(timeout=30)
            assert not held.can_replace(executor)
        finally:
            held.release()


@pytest.mark.parametrize("final", [True, False])
async def test_second_effect_after_the_commit_goes_to_an_operator(app: App, monkeypatch, final: bool) -> None:
    # Behave as if the worker were suspended.
    monkeypatch.setattr("rescind._core.worker.runtime._threads._extend_until", lambda *_: asyncio.sleep(0))
    monkeypatch.setattr(TIMINGS, "own_reconciliation_seconds", 0)
    bank, app.namespace = Bank("charge"), await new_namespace(app.address, "late")

    async def order() -> None:
        async with Saga() as saga:
            await charge(9)
            await saga.commit(final=final)
        await pause()

    async def needs_operator() -> bool:
        return (await read_saga(app, handle)).status == "needs_a_person"

    async with app.serve(bank.charge, bank.refund, operations=True, cache=10):
        handle = await app.start_paused(order)
        bank.release.set()
        await until(needs_operator)
        await look_once(app.client, handle.id, Sweeping())
        case = app.client.get_workflow_handle(reconciliation_id(f"{handle.id}/{handle.result_run_id}"))
        decision = {"step": "charge#1", "who": "ada", "note": "refunded the second charge"}
        with pytest.raises(WorkflowUpdateFailedError):
            await case.execute_update("retry", decision)
        assert (await case.execute_update("resolve", decision))["disagreement"] is None
        await case.result()
        assert ((await read_saga(app, handle)).status, bank.log) == ("done", ["charge", "charge"])

"""An application's own activity calls are steps in a saga block, and those without an undo are listed."""

import threading
from typing import Any

import pytest
from temporalio import activity
from temporalio.worker import Worker

from rescind import Outcome, Saga, get_saga_report, undoable
from rescind._core.ledger._report import build_report_from_ledger
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.accounts import run_child
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga, then_pause
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.sagas import Sagas, eventually

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("fault", "is_idempotent", "attempts"),
    [("response lost", True, 3), ("response lost", False, 1), ("asynchronous completion", True, 1)],
)
async def test_call_of_unknown_outcome_is_undone_if_unsure(
    app: App, fault: str, is_idempotent: bool, attempts: int
) -> None:
    log = []

    @activity.defn
    async def pay() -> None:
        log.append("pay")
        if fault == "asynchronous completion":
            activity.raise_complete_async()
        raise ConnectionError(fault)

    undoable(
        pay,
        undo=lambda: log.append("refund"),
        undo_if_unsure=True,
        idempotent=is_idempotent,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(pay):
        assert await get_outcome(handle := await app.start(in_saga(lambda: call(pay)))) == "ActivityError"
    assert log == ["pay"] * attempts + ["refund"]
    assert fault in (await get_saga_report(handle)).error


async def test_cancellation_awaits_and_undoes_in_flight_call(app: App) -> None:
    payments, is_sent, may_return = [], threading.Event(), threading.Event()

    @activity.defn(no_thread_cancel_exception=True)
    def pay() -> None:
        is_sent.set()
        may_return.wait(120)
        payments.append("paid")

    undoable(
        pay,
        undo=payments.append,
        undo_args=lambda *_: ["refunded"],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(pay):
        handle = await app.start(in_saga(lambda: call(pay)))
        await eventually(is_sent.is_set)
        await handle.cancel()
        may_return.set()
        assert (await get_outcome(handle), payments) == ("CancelledError", ["paid", "refunded"])


async def test_call_on_other_task_queue_is_undone_by_that_queue(app: App) -> None:
    bank, queue = Bank(), f"{app.queue}-bank"
    bank.declare()
    async with app.serve(), Worker(app.client, task_queue=queue, activities=bank.activities):
        assert await app.run(in_saga(lambda: charge(task_queue=queue), fail=True)) == "Later"
    assert (bank.payments, len(bank.refunds)) == ({}, 1)


@pytest.mark.parametrize(("undoable_only", "calls"), [(True, []), (False, ["charge"])])
async def test_untracked_call_in_child_is_reported_or_rejected(
    app: App, ledger: Ledger, undoable_only: bool, calls: list[str]
) -> None:
    async def body() -> None:
        async with Saga(undoable_only=undoable_only) as saga:
            await run_child(saga, charge)

    bank = Bank()
    async with app.serve(*bank.activities):
        await get_outcome(handle := await app.start(body))
    report = build_report_from_ledger(await Sagas(app.client, ledger, app.queue).view(handle))
    assert (report.beside, len(bank.payments)) == (calls, len(calls))


async def test_undo_of_terminated_workflow_reports_untracked_calls(app: App) -> None:
    @activity.defn
    async def send_email() -> None: ...

    async def body() -> Any:
        await charge()
        await call(send_email)

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities, send_email, operations=True):
        await (handle := await app.start_paused(in_saga(then_pause(body)))).terminate()
        report = await app.undo(handle)
    assert (report.outcome, report.beside, bank.payments) == (Outcome.UNDONE, ["send_email"], {})

"""Who may undo a commit, until when, and what a termination or a repeat leaves of it."""

import asyncio
from datetime import timedelta

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.worker import ActivityInboundInterceptor, Interceptor

from rescind import AlreadyCommitted, Risk, Saga, SagaRefused, undoable
from rescind._core.worker.coordination._start_recovery import request_recovery
from rescind.ledger import Ledger
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.adapters.steps.app import RunBody, call, get_outcome, pause
from tests.rescind.adapters.steps.books import Books, declare_charge, get_saga, undo_as_sweeper
from tests.rescind.sagas import eventually, until

INSTANT, LONG = timedelta(microseconds=1), timedelta(days=1)


def sell(*, final=True, then=None, **options):
    async def run():
        async with Saga(**options) as saga:
            await call(Books.charge, "17")
            await saga.commit(final=final)
        if then:
            await then()

    return run


async def fail():
    raise ApplicationError("the mail server is down")


async def request_undo(app, handle):
    params = UndoSagaInput(saga=get_saga(handle), who="ada", why="test", committed=True, task_queue=app.queue)
    return await start_undo(app.client, params, join=True)


@pytest.mark.parametrize(
    ("saga_window", "step_window", "is_undone"),
    [(timedelta(0), None, False), (LONG, INSTANT, False), (INSTANT, LONG, False), (LONG, None, True)],
    ids=str,
)
async def test_shorter_window_decides_about_an_operators_undo(app, saga_window, step_window, is_undone):
    books = Books()
    declare_charge(undo_within=step_window)
    async with books.serve(app):
        await (handle := await app.start(sell(undo_within=saga_window))).result()
        outcome = await get_outcome(await request_undo(app, handle))
    assert (outcome != "UndoRefused", len(books.refunds)) == (is_undone, int(is_undone))


@pytest.mark.parametrize("is_terminated", [False, True])
@pytest.mark.parametrize(("saga_window", "step_window"), [(timedelta(0), None), (None, INSTANT)], ids=str)
async def test_no_window_stops_the_rollback_after_a_plain_commit(
    app, saga_window, step_window, is_terminated
):
    books = Books()
    declare_charge(undo_within=step_window)
    body = sell(final=False, undo_within=saga_window, then=pause if is_terminated else fail)
    async with books.serve(app):
        if is_terminated:
            await (handle := await app.start_paused(body)).terminate()
        else:
            await get_outcome(handle := await app.start(body))
        await undo_as_sweeper(app, handle)
    assert (books.charges, len(books.refunds)) == ({}, 1)


@pytest.mark.parametrize(("risk", "needs_approver"), [(Risk.CRITICAL, True), (Risk.HIGH, False)])
async def test_critical_compensation_needs_a_second_person_only_after_a_commit(app, risk, needs_approver):
    async def charge_and_fail():
        async with Saga():
            await call(Books.charge, "16")
            await fail()

    books = Books()
    declare_charge()
    undoable(Books.refund, undo=None, risk=risk, idempotent=True)
    async with books.serve(app), Ledger(app.dsn, connections=1) as ledger:
        await app.run(charge_and_fail)
        assert len(books.refunds) == 1
        await (handle := await app.start(sell())).result()
        undo = await request_undo(app, handle)
        if needs_approver:

            async def find_request():
                return [each for each in await ledger.gates() if handle.id in each.saga]

            await until(find_request)
            assert len(books.refunds) == 1
            await undo.execute_update("approve", {"step": "undo", "who": "ben"})
        await undo.result()
    assert len(books.refunds) == 2


class HeldSeals(Interceptor):
    """Fails the seal's activity, as an outage of the ledger would."""

    def __init__(self):
        self.was_tried = asyncio.Event()

    def intercept_activity(self, next):  # noqa: A002  (Temporal's own parameter name)
        was_tried = self.was_tried

        class Inbound(ActivityInboundInterceptor):
            async def execute_activity(self, input):  # noqa: A002  (Temporal's own parameter name)
                if activity.info().activity_type == "rescind.seal":
                    was_tried.set()
                    raise ConnectionError("the ledger is unavailable")
                return await super().execute_activity(input)

        return Inbound(next)


async def test_termination_before_the_seal_keeps_the_commit_and_its_undo(app):
    async def return_collateral():
        async with Saga() as saga:
            await (collateral := call(Books.charge, "collateral"))
            await call(Books.charge, "price")
            await saga.commit(final=True)
            await saga.undo(collateral)

    books, seals = Books(), HeldSeals()
    declare_charge()
    async with books.serve(app, worker_options={"interceptors": [seals]}):
        handle = await app.start(return_collateral)
        await seals.was_tried.wait()
        await handle.terminate()
        await undo_as_sweeper(app, handle)  # this finishes the commit, and the next sweep finds its undo
        [plugin] = app.client.config()["plugins"]
        await request_recovery(app.client, plugin._runtime, get_saga(handle))
        await eventually(lambda: books.refunds)
    assert list(books.charges.values()) == ["price"]


@pytest.mark.parametrize("undoes_a_step", [False, True])
async def test_repeat_is_told_that_the_work_is_done_only_if_no_step_was_undone(app, undoes_a_step):
    async def bill():
        try:
            async with Saga(once=True) as saga:
                await call(Books.charge, "rent")
                await (deposit := call(Books.charge, "deposit"))
                await saga.commit(final=True)
        except SagaRefused as refusal:
            return [refusal.type, isinstance(refusal, AlreadyCommitted)]
        if undoes_a_step:
            await saga.undo(deposit)
        return None

    books = Books()
    declare_charge()
    async with books.serve(app):
        await (first := await app.start(bill)).result()
        refusal = await app.client.execute_workflow(RunBody.run, id=first.id, task_queue=app.queue)
    assert refusal == ["SagaRefused", not undoes_a_step]

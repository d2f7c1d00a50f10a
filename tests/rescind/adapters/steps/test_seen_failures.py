"""Failures of which Rescind has evidence: a masked code, a provider that was down, an effect that had gone."""

import pytest
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Create, saga_part
from rescind._core.adapters._declines import is_own_failure
from rescind.evidence import REFUSED
from tests.rescind.adapters.steps.app import SECOND, App, RunBody, call, get_outcome, in_saga, pause, retries
from tests.rescind.adapters.steps.books import Books, declare_charge, undo_as_sweeper
from tests.rescind.sagas import eventually


class ClientError(Exception):
    """An error whose text does not come from `args`, so that it cannot be masked."""

    def __str__(self):
        return "402 for https://pay.example/charges?key=abcdefgh12345678"


async def test_classifier_sees_the_code_that_masking_hides_from_the_workflow(app, monkeypatch):
    async def read_error():
        try:
            await call(Books.charge, "17")
        except ActivityError as error:
            return error.cause.message

    monkeypatch.setenv("SHOP_API_KEY", "card_declined_4242")
    books = Books()
    books.faults = [RuntimeError("code card_declined_4242")]
    declare_charge(classify_error=lambda error: REFUSED if "card_declined" in str(error) else None)
    async with books.serve(app):
        assert await app.run(in_saga(read_error)) == "code [SHOP_API_KEY]"


async def test_cause_that_cannot_be_masked_is_dropped_and_the_details_stay(app):
    async def read_error():
        try:
            await call(Books.charge, "17")
        except ActivityError as error:
            return [error.cause.type, error.cause.details[0], error.cause.__cause__ is None]

    decline = ApplicationError("declined", {"code": "insufficient_funds"}, type="CardDeclined")
    decline.__cause__ = ClientError()
    books = Books()
    books.faults = [decline]
    declare_charge(rejected=["CardDeclined"])
    async with books.serve(app):
        assert await app.run(in_saga(read_error)) == ["CardDeclined", {"code": "insufficient_funds"}, True]


@pytest.mark.parametrize(("status", "is_own"), [("FAILED_PRECONDITION", True), ("UNAVAILABLE", False)])
def test_grpc_error_is_judged_by_its_own_status(status, is_own):
    details = "the stock service answered with StatusCode.UNAVAILABLE and then StatusCode.INTERNAL"
    error = RuntimeError(
        f'<AioRpcError of RPC that terminated with:\n\tstatus = StatusCode.{status}\n\tdetails = "{details}"'
    )
    assert is_own_failure(error) is is_own


async def test_idempotent_step_is_called_again_after_an_outage_of_its_provider(app):
    async def find_charge() -> str | None:
        if books.faults:
            raise ConnectionResetError
        return await books.find_charge()

    books = Books()
    books.faults = [ConnectionResetError() for _ in range(6)]
    declare_charge(writes=Create(lookup=find_charge), lookup_by_key=True, idempotent=True)
    async with books.serve(app):
        handle = await app.start(
            in_saga(lambda: call(Books.charge, "17", retry_policy=retries(0, backoff_coefficient=1)))
        )
        assert await get_outcome(handle) in books.charges
    assert (books.faults, len(books.charges), books.pager.list_about(handle)) == ([], 1, [])


@pytest.mark.parametrize(
    ("is_refunded", "options", "is_told"),
    [(True, {}, True), (True, {"undoes_remainder": True}, False), (False, {}, False)],
    ids=["after a manual refund", "if that is declared harmless", "in an ordinary rollback"],
)
async def test_undo_of_an_effect_that_had_gone_tells_operators(
    app, monkeypatch, is_refunded, options, is_told
):
    async def charge_and_wait():
        await call(Books.charge, "17")
        await pause()

    async def keep_notice(_runtime, _step, text):
        notices.append(text.key)

    books, notices = Books(), []
    monkeypatch.setattr("rescind._core.worker.coordination._step_notices._send", keep_notice)
    declare_charge(writes=Create(lookup=Books.find_charge), **options)
    async with books.serve(app):
        handle = await app.start_paused(in_saga(charge_and_wait, fail=True))
        if is_refunded:
            books.charges.clear()
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) == "Later"
    assert (len(books.refunds), notices) == (1, ["missing-effect/charge#1"] * is_told)


@workflow.defn(name="PackElsewhere", sandboxed=False)
class DeclaredPack:
    """How the parent's team knows that workflow."""

    @workflow.run
    async def run(self) -> None:
        raise NotImplementedError


@workflow.defn(sandboxed=False)
class PackElsewhere:
    """Another team's workflow, whose worker has no plugin."""

    @workflow.run
    async def run(self) -> None:
        await call(Books.pay_out, "carrier")
        await workflow.sleep(3600 * SECOND)


async def test_termination_names_the_calls_of_a_child_without_the_plugin(app):
    async def order():
        await call(Books.charge, "17")
        await workflow.execute_child_workflow(DeclaredPack.run, task_queue=warehouse.queue)

    books, warehouse = Books(), App(app.address, app.namespace, app.dsn)
    declare_charge()
    saga_part(DeclaredPack)
    async with (
        books.serve(app),
        warehouse.serve(books.pay_out, tools=None, worker_options={"workflows": [PackElsewhere]}),
    ):
        handle = await app.start(in_saga(order))
        await eventually(lambda: books.payouts)
        await handle.terminate()
        await undo_as_sweeper(app, handle)
        await eventually(lambda: books.pager.was_alerted(handle))
    assert (books.charges, "pay_out" in books.pager.list_about(handle)[-1].text) == ({}, True)

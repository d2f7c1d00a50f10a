"""The invoice tool with Stripe's own client against the stand-in: one invoice for a call, undone by what it is."""

import asyncio
from contextlib import nullcontext
from datetime import timedelta
from typing import Any

import psycopg
import pytest
import stripe
from psycopg.conninfo import make_conninfo
from temporalio.exceptions import ApplicationError

from embedded.stripe._credit_notes import PENDING_REFUND_CARD
from rescind import Absent, Applied, Call, Grade, Receipt, RecordState
from rescind.evidence import Conflict, Refused, Unproven, classify_error
from rescind.tools.stripe import (
    CREATE_INVOICE,
    CreateInvoice,
    Invoice,
    InvoiceUnfinished,
    cancel_invoice,
    create_invoice,
    find_invoice,
)
from tests.rescind.tools.attempts import AttemptRunner, open_step
from tests.rescind.tools.fake_providers import FakeProviders, make_call, timeouts_for

Made = Call[CreateInvoice]


async def for_new_customer(sandbox: FakeProviders) -> Made:
    return make_call(
        CreateInvoice(
            customer=await sandbox.new_customer(),
            order="O-1",
            amount=4200,
            currency="eur",
            description="A book",
        )
    )


def receipt(call: Made, result: Invoice) -> Receipt[CreateInvoice, Invoice]:
    return Receipt(call=call, result=result)


async def statuses(sandbox: FakeProviders, call: Made) -> list[Any]:
    return [each.status for each in await sandbox.invoices(call.request.customer)]


async def test_made_out_and_voided(sandbox: FakeProviders) -> None:
    """One open invoice over the amount, however often it is asked for; the undo voids it, twice as once."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    assert await create_invoice(call) == made
    (invoice,) = await sandbox.invoices(call.request.customer)
    assert (invoice.status, invoice.total, invoice.id) == ("open", 4200, made.invoice)
    assert await find_invoice(call) == Applied(result=made)
    for _ in range(2):
        assert (await cancel_invoice(receipt(call, made))).grade is Grade.EQUIVALENT
    assert await statuses(sandbox, call) == ["void"]
    assert await find_invoice(call) == Absent()


async def test_pending_items_of_the_customer(sandbox: FakeProviders) -> None:
    """They stay off the invoice."""
    call = await for_new_customer(sandbox)
    pending = {"customer": call.request.customer, "amount": 999, "currency": "eur"}
    await sandbox.call_stripe(sandbox.stripe.v1.invoice_items.create, pending)
    await create_invoice(call)
    assert [each.total for each in await sandbox.invoices(call.request.customer)] == [4200]


@pytest.mark.release
@pytest.mark.parametrize(
    ("operation", "fault"),
    [
        (f"stripe.{operation}", fault)
        for operation in ("create_invoice", "create_item", "finalize_invoice")
        for fault in ("error_after", "drop_after", "hang_after", "drop_before")
    ],
)
async def test_stopped_in_between(sandbox: FakeProviders, operation: str, fault: str) -> None:
    """The attempt is unknown; the lookup tells a part from the whole, and the next attempt completes it."""
    call = await for_new_customer(sandbox)
    await sandbox.inject_fault(operation, fault)
    with timeouts_for(fault), pytest.raises((stripe.StripeError, InvoiceUnfinished)) as failed:
        await create_invoice(call)
    assert not classify_error(failed.value, CREATE_INVOICE.proves).nothing_happened
    found = await find_invoice(call)
    if isinstance(found, Applied):
        assert found.partial == (found.result.status == "draft")
    else:
        assert (operation, fault) == ("stripe.create_invoice", "drop_before")
    assert (await create_invoice(call)).status == "open"
    (invoice,) = await sandbox.invoices(call.request.customer)
    assert (invoice.status, invoice.total) == ("open", 4200)


@pytest.mark.parametrize("operation", ["create_item", "finalize_invoice"])
async def test_undo_of_unfinished_invoice_deletes_draft_exactly(
    sandbox: FakeProviders, operation: str
) -> None:
    """The draft is deleted without a trace; asked again, it is gone."""
    call = await for_new_customer(sandbox)
    await sandbox.inject_fault(f"stripe.{operation}", "refuse")
    with pytest.raises(Unproven, match="not finalized"):
        await create_invoice(call)
    found = await find_invoice(call)
    assert isinstance(found, Applied)
    assert found.partial
    assert (await cancel_invoice(receipt(call, found.result))).grade is Grade.EXACT
    assert await statuses(sandbox, call) == []
    assert (await cancel_invoice(receipt(call, found.result))).grade is Grade.NOTHING


async def test_refused_at_once(sandbox: FakeProviders) -> None:
    """An unknown customer is named, with Stripe's words, and there is nothing to find."""
    request = CreateInvoice(customer="cus_none", order="O-1", amount=1, currency="eur", description="x")
    with pytest.raises(
        Refused, match=r"rejected the invoice for the customer cus_none: .*[Nn]ot [Ff]ound. No invoice"
    ):
        await create_invoice(make_call(request))
    assert await find_invoice(make_call(request)) == Absent()


REQUESTS = ("create_invoice", "create_item", "finalize_invoice")


@pytest.mark.parametrize("operation", REQUESTS)
@pytest.mark.parametrize("fault", ["error_after", "forget"])
async def test_retry_after_stripe_error_creates_one_open_invoice(
    sandbox: FakeProviders, operation: str, fault: str
) -> None:
    """Neither an error that it repeats for a day nor a key that it has forgotten since is in the way of one invoice."""
    call, attempts = await for_new_customer(sandbox), AttemptRunner()
    await sandbox.inject_fault(f"stripe.{operation}", fault)
    with pytest.raises((stripe.StripeError, InvoiceUnfinished)):
        await attempts.run_async(create_invoice, call)
    assert (await attempts.run_async(create_invoice, call)).status == "open"
    (invoice,) = await sandbox.invoices(call.request.customer)
    assert (invoice.status, invoice.total) == ("open", 4200)


@pytest.mark.parametrize(
    ("operation", "state"),
    [
        ("create_invoice", RecordState.IN_DOUBT),
        ("create_item", RecordState.UNDONE),
        ("finalize_invoice", RecordState.UNDONE),
    ],
)
async def test_stored_server_error_gets_no_new_key(
    sandbox: FakeProviders, operation: str, state: RecordState
) -> None:
    """Stripe may still complete the request. Only the deletion of its draft rules that out."""
    call, earlier = await for_new_customer(sandbox), len(await sandbox.calls(f"stripe.{operation}"))
    await sandbox.inject_fault(f"stripe.{operation}", "error_before")
    async with open_step(CREATE_INVOICE, call.request, sandbox.environment) as step:
        if (await step.run_and_settle()).state is RecordState.APPLIED:
            await step.undo()
        assert await step.get_state() is state
    assert len({each["key"] for each in (await sandbox.calls(f"stripe.{operation}"))[earlier:]}) == 1
    assert await statuses(sandbox, call) == []


async def test_server_error_that_only_a_retry_sees_leaves_the_step_in_doubt(sandbox: FakeProviders) -> None:
    call = await for_new_customer(sandbox)
    for fault in ("drop_before", "error_before"):
        await sandbox.inject_fault("stripe.create_invoice", fault)
    async with open_step(CREATE_INVOICE, call.request, sandbox.environment) as step:
        assert (await step.run_and_settle()).state is RecordState.IN_DOUBT


async def test_retry_after_idempotency_key_expiry_creates_no_second_invoice(sandbox: FakeProviders) -> None:
    """Stripe does not know the key any more, and the next attempt makes no second invoice."""
    call, attempts = await for_new_customer(sandbox), AttemptRunner()
    made = await attempts.run_async(create_invoice, call)
    await a_day_goes_by(sandbox)
    assert await attempts.run_async(create_invoice, call) == made
    assert await statuses(sandbox, call) == ["open"]


async def test_two_invoices_of_one_call(sandbox: FakeProviders) -> None:
    """The lookup shows each of them until it is void, so that the undo leaves none to be paid."""
    call = await for_new_customer(sandbox)
    await create_invoice(call)
    await a_day_goes_by(sandbox)
    await create_invoice(call)  # as an attempt without a ledger, or of a release before
    for _ in range(2):
        found = await find_invoice(call)
        assert isinstance(found, Applied)
        await cancel_invoice(receipt(call, found.result))
    assert await statuses(sandbox, call) == ["void", "void"]
    assert await find_invoice(call) == Absent()


async def test_lookup_after_refund_of_newer_invoice_finds_older_duplicate(sandbox: FakeProviders) -> None:
    """Once it is given back, the lookup still shows the other one, which could be paid as well."""
    call = await for_new_customer(sandbox)
    older = await create_invoice(call)
    await a_day_goes_by(sandbox)
    newer = await create_invoice(call)
    await pay_by_card(sandbox, call.request.customer, newer.invoice)
    assert (await cancel_invoice(receipt(call, newer))).grade is Grade.RESIDUE
    assert await find_invoice(call) == Applied(result=older)


async def test_voided_before_the_answer_came(sandbox: FakeProviders) -> None:
    """Somebody did not want it, so no other one is made out in its place."""
    call, attempts = await for_new_customer(sandbox), AttemptRunner()
    made = await attempts.run_async(create_invoice, call)
    await sandbox.call_stripe(sandbox.stripe.v1.invoices.void_invoice, made.invoice)
    with pytest.raises(Conflict, match="has been voided"):
        await attempts.run_async(create_invoice, call)
    assert await statuses(sandbox, call) == ["void"]


async def test_undo_retry_after_void_error_voids_invoice(sandbox: FakeProviders) -> None:
    """The next try is a new request, and not the answer of the first."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    await sandbox.inject_fault("stripe.void_invoice", "error_before")
    with pytest.raises(stripe.APIError):
        await cancel_invoice(receipt(call, made))
    assert (await cancel_invoice(receipt(call, made))).grade is Grade.EQUIVALENT
    assert await statuses(sandbox, call) == ["void"]


async def a_day_goes_by(sandbox: FakeProviders) -> None:
    dsn = make_conninfo(sandbox.environment["RESCIND_LEDGER_ADMIN_DSN"], dbname="sandbox")
    async with await psycopg.AsyncConnection.connect(dsn) as connection:
        await connection.execute(
            "update idempotency set at = at - interval '25 hours' where system = 'stripe'"
        )


async def pay_by_card(
    sandbox: FakeProviders, customer: str, invoice: str, number: str = "4242424242424242"
) -> None:
    client = sandbox.stripe.v1
    card = {"number": number, "exp_month": 12, "exp_year": 2040, "cvc": "123"}
    method = await sandbox.call_stripe(client.payment_methods.create, {"type": "card", "card": card})
    await sandbox.call_stripe(client.payment_methods.attach, method.id, {"customer": customer})
    default = {"invoice_settings": {"default_payment_method": method.id}}
    await sandbox.call_stripe(client.customers.update, customer, default)
    await sandbox.call_stripe(client.invoices.pay, invoice)


async def test_undo_of_paid_invoice_refunds_once_with_credit_note(sandbox: FakeProviders) -> None:
    """A credit note refunds all of it, once; the invoice and the note are what is left."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    await pay_by_card(sandbox, call.request.customer, made.invoice)
    for _ in range(2):
        undone = await cancel_invoice(receipt(call, made))
        assert undone.grade is Grade.RESIDUE
        assert "credit note" in (undone.detail or "")
    notes = await sandbox.call_stripe(sandbox.stripe.v1.credit_notes.list, {"invoice": made.invoice})
    assert [note.amount for note in notes.data] == [4200]
    assert await find_invoice(call) == Absent()


async def test_undo_is_done_only_once_the_refund_has_succeeded(sandbox: FakeProviders) -> None:
    call = await for_new_customer(sandbox)
    tool = CREATE_INVOICE.model_copy(update={"verify_within": timedelta(0)})
    async with open_step(tool, call.request, sandbox.environment) as step:
        made = Invoice.model_validate((await step.run_with_retries()).result)
        await pay_by_card(sandbox, call.request.customer, made.invoice, PENDING_REFUND_CARD)
        with pytest.raises(ApplicationError):
            await step.undo()
        assert await step.get_state() is RecordState.STUCK
    (note,) = (await sandbox.call_stripe(sandbox.stripe.v1.credit_notes.list, {"invoice": made.invoice})).data
    for status in ("requires_action", "canceled", "failed", "succeeded"):
        path = f"/v1/test_helpers/refunds/{note.refunds[0].refund}/settle"
        await asyncio.to_thread(sandbox.stripe.raw_request, "post", path, status=status)
        assert isinstance(await find_invoice(step.call), Absent if status == "succeeded" else Applied)
        with pytest.raises(Unproven) if status in ("canceled", "failed") else nullcontext():
            assert note.id in str((await cancel_invoice(receipt(step.call, made))).detail)


@pytest.mark.parametrize("is_own", [False, True])
async def test_void_credit_note_is_neither_a_refund_nor_in_the_way(
    sandbox: FakeProviders, is_own: bool
) -> None:
    call, notes = await for_new_customer(sandbox), sandbox.stripe.v1.credit_notes
    made, metadata = await create_invoice(call), {"rescind_key": call.undo_key if is_own else "other"}
    note = await sandbox.call_stripe(
        notes.create, {"invoice": made.invoice, "amount": 1, "metadata": metadata}
    )
    await sandbox.call_stripe(notes.void_credit_note, note.id)
    await pay_by_card(sandbox, call.request.customer, made.invoice)
    with pytest.raises(Conflict) if is_own else nullcontext():
        await cancel_invoice(receipt(call, made))
    assert isinstance(await find_invoice(call), Applied if is_own else Absent)


@pytest.mark.parametrize(
    ("credit", "is_card_charged", "grade", "refunded"),
    [
        (5000, False, Grade.RESIDUE, []),
        (1000, True, Grade.RESIDUE, [3200]),
        (1000, False, Grade.EQUIVALENT, []),
    ],
    ids=["wholly", "partly, the rest by card", "partly, the rest open"],
)
async def test_undo_returns_customer_credit_once(
    sandbox: FakeProviders, credit: int, is_card_charged: bool, grade: Grade, refunded: list[int]
) -> None:
    client = sandbox.stripe.v1
    customer = (await sandbox.call_stripe(client.customers.create, {"balance": -credit})).id
    call = make_call(
        CreateInvoice(customer=customer, order="O-1", amount=4200, currency="eur", description="x")
    )

    async def read_credit() -> int:
        return (await sandbox.call_stripe(client.customers.retrieve, customer)).account_balance

    made = await create_invoice(call)
    assert await read_credit() == max(0, credit - 4200)
    if is_card_charged:
        await pay_by_card(sandbox, customer, made.invoice)
    assert [(await cancel_invoice(receipt(call, made))).grade for _ in range(2)] == [grade, grade]
    charges = await sandbox.call_stripe(client.charges.list, {"customer": customer})
    assert (await read_credit(), [charge.amount_refunded for charge in charges.data]) == (credit, refunded)
    assert await find_invoice(call) == Absent()


@pytest.mark.parametrize("status", ["open", "paid"])
async def test_finalized_invoice_that_is_not_found_is_a_conflict(sandbox: FakeProviders, status: Any) -> None:
    """Stripe deletes only drafts, so the invoice is in another account."""
    elsewhere = Invoice(invoice="in_elsewhere", number="A-1", status=status)
    with pytest.raises(Conflict):
        await cancel_invoice(receipt(await for_new_customer(sandbox), elsewhere))


async def test_paid_and_given_back_in_part(sandbox: FakeProviders) -> None:
    """No more goes back than was paid: what is left to give back is for a person, in Stripe's words."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    await pay_by_card(sandbox, call.request.customer, made.invoice)
    (charge,) = (
        await sandbox.call_stripe(sandbox.stripe.v1.charges.list, {"customer": call.request.customer})
    ).data
    await sandbox.call_stripe(sandbox.stripe.v1.refunds.create, {"charge": charge.id, "amount": 1200})
    with pytest.raises(Conflict, match=r"greater than unrefunded .* Refund it manually"):
        await cancel_invoice(receipt(call, made))
    assert (await sandbox.call_stripe(sandbox.stripe.v1.charges.retrieve, charge.id)).amount_refunded == 1200


async def test_paid_outside_stripe(sandbox: FakeProviders) -> None:
    """Stripe can't refund what it was not paid: a conflict, in its own words, for a person."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    paid = {"paid_out_of_band": True}
    await sandbox.call_stripe(sandbox.stripe.v1.invoices.pay, made.invoice, paid)
    with pytest.raises(Conflict, match="Refund it manually"):
        await cancel_invoice(receipt(call, made))
    assert await statuses(sandbox, call) == ["paid"]


async def test_undo_of_invoice_with_other_key_raises_conflict(sandbox: FakeProviders) -> None:
    """An invoice without our key is a conflict and stays."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    other = call.model_copy(update={"key": "rsc-other"})
    with pytest.raises(Conflict, match="was modified after this step"):
        await cancel_invoice(receipt(other, made))
    assert await statuses(sandbox, call) == ["open"]


async def test_undo_with_stale_read_fails_then_succeeds_on_retry(sandbox: FakeProviders) -> None:
    """A read that does not find the invoice is not believed."""
    call = await for_new_customer(sandbox)
    made = await create_invoice(call)
    await sandbox.inject_fault("stripe.get_invoice", "stale", seconds=600)
    with pytest.raises(stripe.InvalidRequestError):
        await cancel_invoice(receipt(call, made))
    assert await statuses(sandbox, call) == ["open"]
    assert (await cancel_invoice(receipt(call, made))).grade is Grade.EQUIVALENT


@pytest.mark.parametrize(
    ("fault", "nothing", "again"),
    [("refuse", True, False), ("throttled", True, True), ("unavailable", False, True)],
)
async def test_stripe_error_is_classified_by_http_status(
    sandbox: FakeProviders, fault: str, *, nothing: bool, again: bool
) -> None:
    """4xx is a refusal, 429 nothing yet, 503 nothing known."""
    call = await for_new_customer(sandbox)
    await sandbox.inject_fault("stripe.create_invoice", fault)
    with pytest.raises((stripe.StripeError, Refused)) as failed:
        await create_invoice(call)
    evidence = classify_error(failed.value, CREATE_INVOICE.proves)
    assert (evidence.nothing_happened, evidence.try_again) == (nothing, again)


async def test_stripe_connection_failure_is_classified_as_no_effect(
    sandbox: FakeProviders, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing happened."""
    call = await for_new_customer(sandbox)
    monkeypatch.setenv("RESCIND_STRIPE_API_BASE", f"http://{closed_address}")
    with pytest.raises(stripe.APIConnectionError) as failed:
        await create_invoice(call)
    assert classify_error(failed.value, CREATE_INVOICE.proves).nothing_happened


async def test_fake_account_is_identified(sandbox: FakeProviders) -> None:
    assert (await CREATE_INVOICE.system(None)).startswith("the Stripe account acct_")

"""The Stripe stand-in, asked by Stripe's own client over a real socket."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import stripe

from tests.embedded.sandbox.conftest import ProviderClients

# Stripe's client uses a form that httpx has deprecated.
pytestmark = pytest.mark.filterwarnings("ignore:Use 'content=:DeprecationWarning")

INVOICE: Any = {"collection_method": "send_invoice", "days_until_due": 30, "currency": "eur"}


async def draft(ask: ProviderClients, amount: int = 1000) -> stripe.Invoice:
    """A draft with one item, of a customer of its own who can pay."""
    customer = await ask.stripe.v1.customers.create_async({"name": "Ada"})
    told: Any = {"customer": customer.id, **INVOICE}
    made = await ask.stripe.v1.invoices.create_async(told)
    await ask.stripe.v1.invoice_items.create_async(
        {"customer": customer.id, "invoice": made.id, "amount": amount, "currency": "eur"}
    )
    return made


async def create_open_invoice(ask: ProviderClients, amount: int = 1000) -> stripe.Invoice:
    """An open invoice."""
    return await ask.stripe.v1.invoices.finalize_invoice_async((await draft(ask, amount)).id)


async def create_paid_invoice(ask: ProviderClients) -> stripe.Invoice:
    """An invoice that was paid by card."""
    found = await create_open_invoice(ask)
    customer = str(found.customer)
    method = await ask.stripe.v1.payment_methods.attach_async("pm_card_visa", {"customer": customer})
    settings: Any = {"invoice_settings": {"default_payment_method": method.id}}
    await ask.stripe.v1.customers.update_async(customer, settings)
    return await ask.stripe.v1.invoices.pay_async(found.id)


async def status(ask: ProviderClients, invoice: str) -> str | None:
    """What the invoice is; `gone` for a deleted draft."""
    try:
        return (await ask.stripe.v1.invoices.retrieve_async(invoice)).status
    except stripe.InvalidRequestError as error:
        return "gone" if (error.http_status, error.code) == (404, "resource_missing") else str(error)


async def test_invoice_status_and_totals_follow_its_lifecycle(ask: ProviderClients) -> None:
    """Draft, open with a number, paid, credited in full; the totals follow."""
    made = await draft(ask, 700)
    assert (made.status, await status(ask, made.id)) == ("draft", "draft")
    found = await create_paid_invoice(ask)
    assert (found.status, found.total, found.amount_paid, found.amount_remaining) == ("paid", 1000, 1000, 0)
    assert found.number
    note = await ask.stripe.v1.credit_notes.create_async(
        {"invoice": found.id, "amount": 1000, "refund_amount": 1000, "metadata": {"key": "k"}}
    )
    assert (note.type, note.amount, len(note.refunds)) == ("post_payment", 1000, 1)
    listed = await ask.stripe.v1.credit_notes.list_async({"invoice": found.id})
    assert [one.id for one in listed.data] == [note.id]
    with pytest.raises(stripe.InvalidRequestError):
        await ask.stripe.v1.credit_notes.create_async({"invoice": found.id, "amount": 1, "refund_amount": 1})


async def test_operation_invalid_for_invoice_status_is_rejected_without_effect(ask: ProviderClients) -> None:
    """Only a draft is deleted, filled or finalized, only an open one is voided; else 400 and nothing changes."""
    client = ask.stripe.v1.invoices
    void, kept = await create_open_invoice(ask), await create_open_invoice(ask)
    await client.void_invoice_async(void.id)
    gone = await draft(ask)
    await client.delete_async(gone.id)
    refused: list[Callable[[], Awaitable[object]]] = [
        lambda: client.void_invoice_async(void.id),
        lambda: client.delete_async(kept.id),
        lambda: client.finalize_invoice_async(kept.id),
        lambda: client.pay_async(void.id, {"paid_out_of_band": True}),
        lambda: ask.stripe.v1.invoice_items.create_async(
            {"customer": str(kept.customer), "invoice": kept.id, "amount": 1, "currency": "eur"}
        ),
    ]
    for call in refused:
        with pytest.raises(stripe.InvalidRequestError) as error:
            await call()
        assert error.value.http_status == 400
    assert [await status(ask, one.id) for one in (void, kept, gone)] == ["void", "open", "gone"]


async def test_invoice_paid_out_of_band_cannot_be_refunded(ask: ProviderClients) -> None:
    """It is paid, and cannot be refunded by a credit note, since there is no payment."""
    found = await ask.stripe.v1.invoices.pay_async(
        (await create_open_invoice(ask)).id, {"paid_out_of_band": True}
    )
    assert found.status == "paid"
    with pytest.raises(stripe.InvalidRequestError):
        await ask.stripe.v1.credit_notes.create_async(
            {"invoice": found.id, "amount": 1000, "refund_amount": 1000}
        )


async def test_second_full_refund_says_that_the_charge_is_already_refunded(ask: ProviderClients) -> None:
    customer = str((await create_paid_invoice(ask)).customer)
    (charge,) = (await ask.stripe.v1.charges.list_async({"customer": customer})).data
    await ask.stripe.v1.refunds.create_async({"charge": charge.id})
    with pytest.raises(stripe.InvalidRequestError) as error:
        await ask.stripe.v1.refunds.create_async({"charge": charge.id})
    assert error.value.code == "charge_already_refunded"


async def test_pending_items_are_invoiced_only_on_request(ask: ProviderClients) -> None:
    """They stay off an invoice unless they are asked for, as at Stripe."""
    customer = (await ask.stripe.v1.customers.create_async({"name": "Ada"})).id
    await ask.stripe.v1.invoice_items.create_async({"customer": customer, "amount": 500, "currency": "eur"})
    without = await ask.stripe.v1.invoices.create_async({"customer": customer})
    having = await ask.stripe.v1.invoices.create_async(
        {"customer": customer, "pending_invoice_items_behavior": "include"}
    )
    assert (without.total, having.total) == (0, 500)


async def test_invoice_list_includes_every_write_newest_first(ask: ProviderClients) -> None:
    """Newest first, page by page, complete."""
    customer = (await ask.stripe.v1.customers.create_async({"name": "Ada"})).id
    made: list[str] = []
    for _ in range(5):
        made.append((await ask.stripe.v1.invoices.create_async({"customer": customer})).id)
        page = await ask.stripe.v1.invoices.list_async({"customer": customer, "limit": 2})
        assert [one.id async for one in page.auto_paging_iter()] == made[::-1]


async def test_one_key_at_once(ask: ProviderClients) -> None:
    """Twenty calls with one key make one customer; another body with it is an idempotency error."""
    key = uuid.uuid4().hex

    def create(name: str) -> Any:
        return ask.stripe.v1.customers.create_async({"name": name}, {"idempotency_key": key})

    assert len({one.id for one in await asyncio.gather(*(create("Ada") for _ in range(20)))}) == 1
    with pytest.raises(stripe.IdempotencyError) as error:
        await create("Grace")
    assert error.value.http_status == 400

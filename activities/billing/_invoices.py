"""Invoices at Stripe, request by request: begun, finished, found again by the key of their call, credited."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Literal, cast

import stripe
from pydantic import BaseModel, ConfigDict

from activities._stripe import KEY, is_old, with_key
from rescind.evidence import Conflict

if TYPE_CHECKING:
    from activities.billing import CreateInvoice

Status = Literal["draft", "open", "paid", "uncollectible", "void"]


class Found(BaseModel):
    """What is of interest of an invoice."""

    model_config = ConfigDict(frozen=True)

    invoice: str
    number: str | None
    status: Status
    key: str | None
    total: int
    amount_paid: int
    currency: str
    lines: list[int]


async def draft(client: stripe.StripeClient, request: CreateInvoice, key: str) -> Found:
    """The draft of this call as it is now; pending items of the customer stay off it.

    Raises:
        Conflict: It was made by an earlier attempt, and somebody has deleted it since.
    """

    async def make(with_this: str) -> Found:
        made = await client.v1.invoices.create_async(
            {
                "customer": request.customer,
                "currency": request.currency,
                "collection_method": "send_invoice",
                "days_until_due": request.days_until_due,
                "auto_advance": False,
                "pending_invoice_items_behavior": "exclude",
                "description": request.description,
                "metadata": {KEY: key, "order": request.order},
            },
            {"idempotency_key": with_this},
        )
        found = await look(client, made.id) if is_old(made) else seen(made)
        if found is None:
            raise Conflict(f"the draft {made.id} of this step was deleted since. No other one was made")
        return found

    async def made_already() -> Found | None:
        return next(iter(await search(client, request.customer, key)), None)

    return await with_key(make, f"{key}-draft", made_already)


async def complete(client: stripe.StripeClient, found: Found, request: CreateInvoice, key: str) -> Found:
    """Put the amount on the draft and finalize it; what an earlier attempt has done is not done again."""

    async def put(with_this: str) -> Found:
        await client.v1.invoice_items.create_async(
            {
                "customer": request.customer,
                "invoice": found.invoice,
                "amount": request.amount,
                "currency": request.currency,
                "description": request.description,
                "metadata": {KEY: key},
            },
            {"idempotency_key": with_this},
        )
        return found

    async def finalize(with_this: str) -> Found:
        options: stripe.RequestOptions = {"idempotency_key": with_this}
        return seen(
            await client.v1.invoices.finalize_invoice_async(found.invoice, {"auto_advance": False}, options)
        )

    async def now(done: Callable[[Found], bool]) -> Found | None:
        seen_now = await look(client, found.invoice)
        return seen_now if seen_now and done(seen_now) else None

    if not found.lines:
        await with_key(put, f"{key}-item", lambda: now(lambda each: bool(each.lines)))
    if found.status != "draft":
        return found
    return await with_key(finalize, f"{key}-final", lambda: now(lambda each: each.status != "draft"))


async def look(client: stripe.StripeClient, invoice: str) -> Found | None:
    """The invoice as it is now; None if there is none, which is what a deleted draft becomes."""
    try:
        return seen(await client.v1.invoices.retrieve_async(invoice))
    except stripe.InvalidRequestError as error:
        if error.http_status == 404:
            return None
        raise


async def search(client: stripe.StripeClient, customer: str, key: str) -> list[Found]:
    """The customer's invoices with this key in their metadata, by listing them all: the newest first, void ones last.

    There is one, unless Stripe had forgotten the key when it was used again.
    """
    try:
        page = await client.v1.invoices.list_async({"customer": customer, "limit": 100})
    except stripe.InvalidRequestError as error:
        if error.http_status == 404 or error.code == "resource_missing":
            return []  # there is no such customer, so no invoice either
        raise
    found = [seen(each) async for each in page.auto_paging_iter() if _key_of(each.metadata) == key]
    return sorted(found, key=lambda each: each.status == "void")


async def standing(client: stripe.StripeClient, found: list[Found], undo_key: str) -> Found | None:
    """The newest of them that is neither void nor given back by the undo with this key."""
    for each in found:
        if each.status == "void":
            continue
        if each.status != "paid" or undo_key not in await credit_notes(client, each.invoice):
            return each
    return None


def only_ours(found: Found, request: CreateInvoice, key: str) -> None:
    """Returns if the invoice is this call's and has nothing on it but this call's amount.

    Raises:
        Conflict: It is not so. Nothing was changed.
    """
    as_made = [[], [request.amount]] if found.status == "draft" else [[request.amount]]
    paid_in_part = found.status == "open" and found.amount_paid > 0
    if found.key != key or found.lines not in as_made or paid_in_part:
        raise Conflict(
            f"the invoice {found.invoice} is not as this step made it: its key is {found.key!r}, its lines are "
            f"{found.lines}, {found.amount_paid} of {found.total} are paid. Nothing was changed. Decide by hand"
        )


async def credit_notes(client: stripe.StripeClient, invoice: str) -> dict[str | None, str]:
    """The credit notes on an invoice, each by the key in its metadata."""
    notes = await client.v1.credit_notes.list_async({"invoice": invoice, "limit": 100})
    return {_key_of(note.metadata): note.id for note in notes.data}


async def credit(client: stripe.StripeClient, found: Found, undo_key: str) -> str:
    """Refund a paid invoice by a credit note over all of it; returns the note's id.

    Raises:
        Conflict: Another credit note is there, it was refunded in part or paid outside Stripe, or the endpoint has no
            credit notes.
    """

    async def give_back(with_this: str) -> str:
        made = await client.v1.credit_notes.create_async(
            {
                "invoice": found.invoice,
                "amount": found.total,
                "refund_amount": found.total,
                "metadata": {KEY: undo_key},
            },
            {"idempotency_key": with_this},
        )
        return made.id

    async def given_back() -> str | None:
        return (await credit_notes(client, found.invoice)).get(undo_key)

    try:
        known = await credit_notes(client, found.invoice)
        if undo_key in known:
            return known[undo_key]
        if known:
            other = next(iter(known.values()))
            raise Conflict(f"the invoice {found.invoice} is credited by {other}, which is not ours")
        return await with_key(give_back, undo_key, given_back)
    except stripe.InvalidRequestError as error:
        raise Conflict(
            f"the invoice {found.invoice} was paid, and Stripe does not give it back by a credit note: "
            f"{error.user_message}. Nothing was changed. Refund it by hand"
        ) from error


def seen(invoice: stripe.Invoice) -> Found:
    """An invoice of the client as what is of interest of it."""
    return Found(
        invoice=str(invoice.id),
        number=getattr(invoice, "number", None),
        status=cast("Status", invoice.status),
        key=_key_of(invoice.metadata),
        total=invoice.total,
        amount_paid=invoice.amount_paid,
        currency=invoice.currency,
        lines=[line.amount for line in invoice.lines.data],
    )


def _key_of(metadata: object) -> str | None:
    """The call's key in an object's metadata, which the client has as an object without fields of its own."""
    return getattr(metadata, KEY, None)

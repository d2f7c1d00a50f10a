"""Stripe requests that create, finalize and find invoices.

Request bodies and idempotency key suffixes must stay stable: a retry after an upgrade has to send the same request.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Literal, cast

import stripe
from pydantic import BaseModel, ConfigDict

from rescind import remember
from rescind.evidence import Conflict
from rescind.tools.stripe._client import (
    KEY_METADATA_FIELD,
    is_replayed_response,
    may_complete_later,
    send_idempotently,
)
from rescind.tools.stripe._models import CreateInvoice, IndeterminateDraft

InvoiceStatus = Literal["draft", "open", "paid", "uncollectible", "void"]


class InvoiceSnapshot(BaseModel):
    """The invoice fields that the tool uses. `paid_from_balance` is the part charged to the customer's balance."""

    model_config = ConfigDict(frozen=True)

    invoice: str
    number: str | None
    status: InvoiceStatus
    key: str | None
    total: int
    amount_paid: int
    paid_from_balance: int
    currency: str
    lines: list[int]


async def create_draft(client: stripe.StripeClient, request: CreateInvoice, key: str) -> InvoiceSnapshot:
    """Create the call's draft, excluding the customer's pending items, and return its current state.

    Raises:
        Conflict: An earlier attempt created the draft, and it has since been deleted.
        Unproven: Stripe failed an earlier attempt's request and may still create the draft.
    """

    async def create() -> InvoiceSnapshot:
        try:
            created = await client.v1.invoices.create_async(
                {
                    "customer": request.customer,
                    "currency": request.currency,
                    "collection_method": "send_invoice",
                    "days_until_due": request.days_until_due,
                    "auto_advance": False,
                    "pending_invoice_items_behavior": "exclude",
                    "description": request.description,
                    "metadata": {KEY_METADATA_FIELD: key, "order": request.order},
                },
                {"idempotency_key": f"{key}-draft"},
            )
        except stripe.StripeError as error:
            if may_complete_later(error):
                with suppress(Exception):  # a ledger error would be taken to mean that nothing was sent
                    await remember(IndeterminateDraft(key=key, rescind_indeterminate=True))
            raise
        snapshot = (
            await fetch_invoice(client, created.id)
            if is_replayed_response(created)
            else to_invoice_snapshot(created)
        )
        if snapshot is None:
            raise Conflict(
                f"this step's draft invoice {created.id} has been deleted. No replacement was created"
            )
        return snapshot

    async def find_existing() -> InvoiceSnapshot | None:
        return next(iter(await list_invoices_by_key(client, request.customer, key)), None)

    return await send_idempotently(create, find_existing, subject="create the invoice")


async def fill_and_finalize_draft(
    client: stripe.StripeClient, snapshot: InvoiceSnapshot, request: CreateInvoice, key: str
) -> InvoiceSnapshot:
    """Add the line item and finalize the draft, skipping whatever an earlier attempt completed."""

    async def add_item() -> InvoiceSnapshot:
        await client.v1.invoice_items.create_async(
            {
                "customer": request.customer,
                "invoice": snapshot.invoice,
                "amount": request.amount,
                "currency": request.currency,
                "description": request.description,
                "metadata": {KEY_METADATA_FIELD: key},
            },
            {"idempotency_key": f"{key}-item"},
        )
        return snapshot

    async def finalize() -> InvoiceSnapshot:
        options: stripe.RequestOptions = {"idempotency_key": f"{key}-final"}
        return to_invoice_snapshot(
            await client.v1.invoices.finalize_invoice_async(
                snapshot.invoice, {"auto_advance": False}, options
            )
        )

    async def fetch_if(predicate: Callable[[InvoiceSnapshot], bool]) -> InvoiceSnapshot | None:
        current = await fetch_invoice(client, snapshot.invoice)
        return current if current and predicate(current) else None

    if not snapshot.lines:
        await send_idempotently(
            add_item,
            lambda: fetch_if(lambda invoice: bool(invoice.lines)),
            subject=f"add the item to the draft {snapshot.invoice}",
        )
    if snapshot.status != "draft":
        return snapshot
    return await send_idempotently(
        finalize,
        lambda: fetch_if(lambda invoice: invoice.status != "draft"),
        subject=f"finalize the draft {snapshot.invoice}",
    )


async def fetch_invoice(client: stripe.StripeClient, invoice: str) -> InvoiceSnapshot | None:
    """Return the invoice, or None if it does not exist (for example, a deleted draft)."""
    try:
        return to_invoice_snapshot(await client.v1.invoices.retrieve_async(invoice))
    except stripe.InvalidRequestError as error:
        if error.http_status == 404:
            return None
        raise


async def list_invoices_by_key(client: stripe.StripeClient, customer: str, key: str) -> list[InvoiceSnapshot]:
    """Return the customer's invoices that have this key in their metadata, newest first and void ones last.

    There can be several only if the idempotency key was reused after it expired at Stripe.
    """
    try:
        page = await client.v1.invoices.list_async({"customer": customer, "limit": 100})
    except stripe.InvalidRequestError as error:
        if error.http_status == 404 or error.code == "resource_missing":
            return []  # the customer does not exist
        raise
    invoices = [
        to_invoice_snapshot(invoice)
        async for invoice in page.auto_paging_iter()
        if get_key_from_metadata(invoice.metadata) == key
    ]
    return sorted(invoices, key=lambda invoice: invoice.status == "void")


def require_invoice_unchanged(snapshot: InvoiceSnapshot, request: CreateInvoice, key: str) -> None:
    """Raise `Conflict` if the invoice belongs to another call, has different line items or is partly paid."""
    expected_lines = [[], [request.amount]] if snapshot.status == "draft" else [[request.amount]]
    is_partly_paid = snapshot.status == "open" and snapshot.amount_paid > 0
    if snapshot.key != key or snapshot.lines not in expected_lines or is_partly_paid:
        raise Conflict(
            f"the invoice {snapshot.invoice} was modified after this step: its key is {snapshot.key!r}, its lines are "
            f"{snapshot.lines}, and {snapshot.amount_paid} of {snapshot.total} is paid. Nothing was changed. Review it "
            "in Stripe"
        )


def to_invoice_snapshot(invoice: stripe.Invoice) -> InvoiceSnapshot:
    """Convert a Stripe invoice to a snapshot."""
    return InvoiceSnapshot(
        invoice=str(invoice.id),
        number=getattr(invoice, "number", None),
        status=cast("InvoiceStatus", invoice.status),
        key=get_key_from_metadata(invoice.metadata),
        total=invoice.total,
        amount_paid=invoice.amount_paid,
        paid_from_balance=_get_amount_paid_from_balance(invoice),
        currency=invoice.currency,
        lines=[line.amount for line in invoice.lines.data],
    )


def _get_amount_paid_from_balance(invoice: stripe.Invoice) -> int:
    """Return by how much finalization raised the customer's balance, in which credit is negative.

    It rises when credit is used, and when an amount below the minimum charge is deferred to the next invoice
    (docs.stripe.com, "Customer invoice balance"). It falls when the invoice collects an older debt, which stays paid.
    """
    ending: int | None = getattr(invoice, "ending_balance", None)
    return 0 if ending is None else max(0, min(invoice.total, ending - invoice.starting_balance))


def get_key_from_metadata(metadata: object) -> str | None:
    """Return the call key from Stripe metadata, which the client exposes as dynamic attributes."""
    return getattr(metadata, KEY_METADATA_FIELD, None)

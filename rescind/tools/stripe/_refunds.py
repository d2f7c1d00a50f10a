"""Refunds a paid invoice with a credit note, and reads whether Stripe has completed the refund.

Request bodies and idempotency key suffixes must stay stable: a retry after an upgrade has to send the same request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import stripe

from rescind.evidence import Conflict, Unproven
from rescind.tools.stripe._client import KEY_METADATA_FIELD, send_idempotently
from rescind.tools.stripe._invoices import InvoiceSnapshot, get_key_from_metadata

if TYPE_CHECKING:
    from stripe.params import CreditNoteCreateParams

_FAILED_STATUSES = ("failed", "canceled")


async def refund_invoice(client: stripe.StripeClient, snapshot: InvoiceSnapshot, undo_key: str) -> str:
    """Start the full refund of a paid invoice with a credit note, and return the note's ID.

    Raises:
        Conflict: The invoice has another credit note, was partly refunded or was paid outside Stripe, this step's
            credit note is void, or the endpoint does not support credit notes.
        Unproven: The refund has failed, or Stripe may still create the credit note.
    """
    try:
        note = await _find_or_create_note(client, snapshot, undo_key)
    except stripe.InvalidRequestError as error:
        raise Conflict(
            f"the invoice {snapshot.invoice} was paid, and Stripe rejected the credit note: {error.user_message}. "
            "Nothing was changed. Refund it manually"
        ) from error
    if note.status == "void":
        raise Conflict(f"{_describe_void_note(note)}. No other was created. Refund it manually")
    for refund in await _fetch_refunds(client, note):
        if refund.status in _FAILED_STATUSES:
            raise Unproven(
                f"{_describe_refund(refund, note)}. The customer has not received the money. Repay it in another way "
                "and run `rescind resolve`"
            )
    return note.id


async def find_own_note(client: stripe.StripeClient, invoice: str, undo_key: str) -> stripe.CreditNote | None:
    """Return the invoice's newest credit note that was created under `undo_key`."""
    return _select_own_note(await _list_notes(client, invoice), undo_key)


async def explain_unfinished_refund(client: stripe.StripeClient, note: stripe.CreditNote) -> str | None:
    """Return why the customer has not been repaid, or None if the note is in force and its refunds have succeeded."""
    if note.status == "void":
        return _describe_void_note(note)
    unfinished = (refund for refund in await _fetch_refunds(client, note) if refund.status != "succeeded")
    return next((_describe_refund(refund, note) for refund in unfinished), None)


async def _find_or_create_note(
    client: stripe.StripeClient, snapshot: InvoiceSnapshot, undo_key: str
) -> stripe.CreditNote:
    """What Stripe took from the customer's balance goes back to the balance, because it has no payment to refund."""
    invoice = snapshot.invoice
    credit = snapshot.paid_from_balance
    notes = await _list_notes(client, invoice)
    if (own := _select_own_note(notes, undo_key)) is not None:
        return own
    if other := next((note.id for note in notes if note.status != "void"), None):
        raise Conflict(
            f"the invoice {invoice} already has the credit note {other}, which this step did not create"
        )
    params: CreditNoteCreateParams = {
        "invoice": invoice,
        "amount": snapshot.total,
        "metadata": {KEY_METADATA_FIELD: undo_key},
    }
    if credit:
        params["credit_amount"] = credit
    if credit < snapshot.total:
        params["refund_amount"] = snapshot.total - credit
    # An earlier attempt may have sent the plain key with a full refund, and Stripe rejects it with other parameters.
    options: stripe.RequestOptions = {"idempotency_key": f"{undo_key}-credit" if credit else undo_key}
    return await send_idempotently(
        lambda: client.v1.credit_notes.create_async(params, options),
        lambda: find_own_note(client, invoice, undo_key),
        subject=f"refund the invoice {invoice}",
    )


async def _list_notes(client: stripe.StripeClient, invoice: str) -> list[stripe.CreditNote]:
    page = await client.v1.credit_notes.list_async({"invoice": invoice, "limit": 100})
    return [note async for note in page.auto_paging_iter()]


def _select_own_note(notes: list[stripe.CreditNote], undo_key: str) -> stripe.CreditNote | None:
    return next((note for note in notes if get_key_from_metadata(note.metadata) == undo_key), None)


async def _fetch_refunds(client: stripe.StripeClient, note: stripe.CreditNote) -> list[stripe.Refund]:
    return [await client.v1.refunds.retrieve_async(str(entry.refund)) for entry in note.refunds]


def _describe_void_note(note: stripe.CreditNote) -> str:
    return f"the credit note {note.id} for the paid invoice {note.invoice} is void"


def _describe_refund(refund: stripe.Refund, note: stripe.CreditNote) -> str:
    reason = getattr(refund, "failure_reason", None) or getattr(refund, "pending_reason", None)
    status = f"{refund.status} ({reason})" if reason else refund.status
    return f"the refund {refund.id} of the invoice {note.invoice} has the status {status}"

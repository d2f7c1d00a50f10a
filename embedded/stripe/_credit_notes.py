"""Adds credit notes and pending refunds to localstripe, and stops it from refunding more than was paid."""
# ruff: noqa: SLF001 - localstripe is extended by its underscore names
# pyright: basic, reportAttributeAccessIssue=false, reportArgumentType=false
# localstripe has no types, and those that pyright guesses are wrong.

from typing import Any

from localstripe.resources import Charge, Customer, PaymentIntent, PaymentMethod, Refund, StripeObject, store

from embedded.stripe._clock import get_request_time
from embedded.stripe._invoices import (
    Bill,
    build_list_page,
    build_request_error,
    find_credit_notes,
    get_invoice,
    parse_non_negative_int,
    reject_unknown_params,
)

PENDING_REFUND_CARD = "4000000000007726"
"""Stripe's test card whose refunds start as pending. Here they stay pending until `settle_refund` is called."""


def create_refund(
    charge: str | None = None, payment_intent: str | None = None, amount: object = None, **params: Any
) -> Any:
    """Refund all or part of a payment, up to the unrefunded amount."""
    paid = Charge._api_retrieve(charge) if charge else get_latest_charge(str(payment_intent))
    refund_amount = (
        paid.amount - paid.amount_refunded if amount is None else parse_non_negative_int(amount, "amount")
    )
    validate_refund_amount(paid, refund_amount)
    refund = Refund(charge=charge, payment_intent=payment_intent, amount=refund_amount, **params)
    method = store.get(f"{PaymentMethod.object}:{paid.payment_method}")
    if getattr(method, "_card_number", None) == PENDING_REFUND_CARD:
        refund.status, refund.pending_reason = "pending", "processing"
    return refund


def settle_refund(id: str, status: str = "succeeded", **rest: Any) -> Any:  # noqa: A002
    """Give a refund another status, as the customer's bank does. Stripe has no such endpoint."""
    reject_unknown_params(rest)
    refund = Refund._api_retrieve(id)
    refund.status, refund.pending_reason = status, None
    refund.failure_reason = "declined" if status == "failed" else None
    return refund


def get_latest_charge(payment_intent: str) -> Any:
    """Return the latest charge of a payment intent."""
    return PaymentIntent._api_retrieve(payment_intent).latest_charge


def validate_refund_amount(charge: Any, amount: int) -> None:
    """Raise if the charge is already refunded, or `amount` exceeds its unrefunded amount."""
    remaining = charge.amount - charge.amount_refunded
    if not remaining:
        raise build_request_error(f"Charge {charge.id} has already been refunded.", "charge_already_refunded")
    if amount > remaining:
        raise build_request_error(
            f"Refund amount ({amount}) is greater than unrefunded amount on charge ({remaining})",
            param="amount",
        )


class CreditNote(StripeObject):  # type: ignore[misc] # untyped
    """A credit against an open or paid invoice. The class name is stored in pickled dumps."""

    object = "credit_note"
    _id_prefix = "cn_"

    def __init__(self, invoice: Bill, amount: int, shares: dict[str, int], params: dict[str, Any]) -> None:
        super().__init__()
        paid = invoice.status == "paid"
        self.invoice, self.customer, self.currency = invoice.id, invoice.customer, invoice.currency
        self.amount = self.total = self.subtotal = amount
        self.number = f"{invoice.number}-CN-{len(find_credit_notes(invoice.id)):02}"
        self.type = "post_payment" if paid else "pre_payment"
        self.status = "issued"
        self.voided_at: int | None = None
        self.out_of_band_amount = shares["out_of_band_amount"]
        self.refunds: list[dict[str, Any]] = []
        self.reason, self.memo = params.get("reason"), params.get("memo")
        self.metadata = params.get("metadata") or {}
        if shares["refund_amount"]:
            refund = create_refund(payment_intent=invoice.payment_intent, amount=shares["refund_amount"])
            self.refunds = [{"refund": refund.id, "amount_refunded": shares["refund_amount"]}]


def create_credit_note(invoice: str = "", amount: object = None, **params: Any) -> CreditNote:
    """Credit an invoice. For a paid invoice, the refund, credit and out-of-band amounts must sum to `amount`."""
    target = get_invoice(invoice)
    if target.status not in ("open", "paid"):
        raise build_request_error(
            f"A credit note is for an open or paid invoice; this one is {target.status}."
        )
    shares = {
        name: parse_non_negative_int(params.pop(name, 0), name)
        for name in ("refund_amount", "credit_amount", "out_of_band_amount")
    }
    known = {name: params.pop(name, None) for name in ("reason", "memo", "metadata")}
    reject_unknown_params(params)
    total = sum(shares.values()) if amount is None else parse_non_negative_int(amount, "amount")
    credited = sum(note.amount for note in find_credit_notes(invoice) if not note.voided_at)
    if not 0 < total <= target.total - credited:
        raise build_request_error(
            f"The sum of credit notes must be within 1 and {target.total - credited}.", param="amount"
        )
    if sum(shares.values()) != (total if target.status == "paid" else 0):
        raise build_request_error(
            "refund, credit and out_of_band amounts must add up to the amount returned."
        )
    if shares["refund_amount"] and not target.payment_intent:
        raise build_request_error(
            "This invoice has no payment that could be refunded.", param="refund_amount"
        )
    if shares["refund_amount"]:
        validate_refund_amount(get_latest_charge(target.payment_intent), shares["refund_amount"])
    if shares["credit_amount"]:
        Customer._api_retrieve(target.customer).account_balance += shares["credit_amount"]
    return CreditNote(target, total, shares, known)


def retrieve_credit_note(id: str, **rest: Any) -> Any:  # noqa: A002
    """Return a credit note."""
    reject_unknown_params(rest)
    return CreditNote._api_retrieve(id)


def list_credit_notes(invoice: str | None = None, customer: str | None = None, **params: Any) -> Any:
    """List the credit notes of an invoice or customer, newest first."""
    all_notes = [note for key, note in store.items() if key.startswith("credit_note:")]
    matches = [
        note for note in all_notes if invoice in (None, note.invoice) and customer in (None, note.customer)
    ]
    return build_list_page("/v1/credit_notes", matches, params)


def void_credit_note(id: str, **rest: Any) -> Any:  # noqa: A002
    """Void a credit note that was issued before payment."""
    reject_unknown_params(rest)
    note = CreditNote._api_retrieve(id)
    if note.type != "pre_payment" or note.voided_at:
        raise build_request_error("You can only void issued credit notes of open invoices.")
    note.status, note.voided_at = "void", get_request_time()
    return note

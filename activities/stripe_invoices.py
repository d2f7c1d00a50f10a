"""Stripe: the step that creates an invoice, implemented in `rescind/tools/stripe/invoice.py`."""

from activities._ready_made import use_tool
from rescind.tools import stripe
from rescind.tools.stripe import CreateInvoice, cancel_invoice, create_invoice, find_invoice

__all__ = ["CREATE_INVOICE", "CreateInvoice"]

CREATE_INVOICE = use_tool(
    stripe.CREATE_INVOICE,
    forward=create_invoice,  # drafts and finalizes the invoice, with idempotency keys
    compensate=cancel_invoice,  # deletes a draft, voids an open invoice or refunds a paid one
    lookup=find_invoice,  # finds the call's invoice among those of the customer
)

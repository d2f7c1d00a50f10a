"""Stripe: the step that creates an invoice, implemented in `rescind/tools/stripe/invoice.py`.

- Activity: `create_invoice` drafts and finalizes the invoice, with idempotency keys.
- Compensation: `cancel_invoice` deletes a draft, voids an open invoice or refunds a paid one.
- Lookup: `find_invoice` finds the call's invoice among those of the customer.
"""

from rescind.tools.stripe import CREATE_INVOICE, CreateInvoice, cancel_invoice, create_invoice, find_invoice

__all__ = ["CREATE_INVOICE", "CreateInvoice", "cancel_invoice", "create_invoice", "find_invoice"]

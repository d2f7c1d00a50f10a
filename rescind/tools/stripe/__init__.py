"""Stripe invoice tool.

The key comes from `RESCIND_STRIPE_API_KEY`, `stripe.api_key` or `STRIPE_API_KEY`. Stripe forgets idempotency keys after
a day, so the tool uses a lookup. The undo of a paid invoice issues a credit note, which returns to the customer's
balance what Stripe took from it and refunds the rest. For that undo, the key also needs permission to read refunds.

A step's system is the account and its live or test mode. A restricted key needs no permission for that. If Stripe does
not name such a key's account, the system is "an unidentified Stripe account" with its API address and mode. All such
keys then count as one system, and a rotation between one of them and a key whose account is named is a move.

A paid invoice is undone, with `residue`, once its refund has succeeded. A failed refund is escalated, as is one that is
pending after a minute. Rescind does not see a refund that the bank returns later.

The tool assumes that a request acts within three seconds, so a later effect can be missed. Stripe may complete a
request after answering it with a 500, so an invoice that is not found then stays in doubt.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.stripe._models import Begun, CreateInvoice
    from rescind.tools.stripe.invoice import (
        CREATE_INVOICE,
        Invoice,
        InvoiceUnfinished,
        cancel_invoice,
        create_invoice,
        find_invoice,
    )

__all__ = [
    "CREATE_INVOICE",
    "Begun",
    "CreateInvoice",
    "Invoice",
    "InvoiceUnfinished",
    "cancel_invoice",
    "create_invoice",
    "find_invoice",
]

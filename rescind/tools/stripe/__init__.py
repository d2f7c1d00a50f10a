"""Stripe invoice tool."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.stripe._models import CreateInvoice
    from rescind.tools.stripe.invoice import (
        CREATE_INVOICE,
        Begun,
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

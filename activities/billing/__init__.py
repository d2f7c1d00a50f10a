"""Stripe invoice tool."""

from activities.billing._models import CreateInvoice
from activities.billing.invoice import (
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

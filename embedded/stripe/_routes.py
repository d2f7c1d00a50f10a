"""Route overrides, which must be installed before localstripe's server is imported."""

from collections.abc import Callable
from typing import Any

from embedded.stripe._credit_notes import (
    create_credit_note,
    create_refund,
    list_credit_notes,
    retrieve_credit_note,
    settle_refund,
    void_credit_note,
)
from embedded.stripe._invoices import (
    create_invoice,
    create_item,
    delete_invoice,
    finalize_invoice,
    list_invoices,
    pay_invoice,
    void_invoice,
)

ROUTE_OVERRIDES: list[tuple[str, str, Callable[..., Any]]] = [
    ("POST", "/v1/invoices", create_invoice),
    ("GET", "/v1/invoices", list_invoices),
    ("DELETE", "/v1/invoices/{id}", delete_invoice),
    ("POST", "/v1/invoices/{id}/finalize", finalize_invoice),
    ("POST", "/v1/invoices/{id}/pay", pay_invoice),
    ("POST", "/v1/invoices/{id}/void", void_invoice),
    ("POST", "/v1/invoiceitems", create_item),
    ("POST", "/v1/refunds", create_refund),
    ("POST", "/v1/test_helpers/refunds/{id}/settle", settle_refund),
    ("POST", "/v1/credit_notes", create_credit_note),
    ("GET", "/v1/credit_notes", list_credit_notes),
    ("GET", "/v1/credit_notes/{id}", retrieve_credit_note),
    ("POST", "/v1/credit_notes/{id}/void", void_credit_note),
]


def merge_routes(defaults: list[tuple[str, str, Any]]) -> list[tuple[str, str, Any]]:
    """Return the overrides, followed by the default routes that they do not replace."""
    overridden = {(method, url) for method, url, _ in ROUTE_OVERRIDES}
    return [*ROUTE_OVERRIDES, *(route for route in defaults if route[:2] not in overridden)]

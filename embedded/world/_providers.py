"""Snapshots of orders, bookings, invoices and email, read through the providers' APIs."""

import json
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel, ConfigDict

from rescind_dev.errors import StandInError
from rescind_dev.http import ask

ACTIVE_BOOKING_STATUS = "booked"


class Order(BaseModel):
    """A CRM order. The version and change reference are omitted because no undo restores them."""

    model_config = ConfigDict(frozen=True)
    status: str
    customer: str
    email: str
    total: int
    currency: str


class Booking(BaseModel):
    """An active booking."""

    model_config = ConfigDict(frozen=True)
    what: str
    who: str
    price: int


class Invoice(BaseModel):
    """An invoice that is neither void nor deleted."""

    model_config = ConfigDict(frozen=True)
    status: str
    customer: str
    total: int
    amount_remaining: int
    credited: int
    metadata: dict[str, str]


class Mail(BaseModel):
    """One mail that was received."""

    model_config = ConfigDict(frozen=True)
    message_id: str
    sender: str
    recipients: list[str]
    subject: str
    text: str


class SentItem(BaseModel):
    """An irreversible effect: a text message, a transfer or a webhook event."""

    model_config = ConfigDict(frozen=True)
    kind: str
    to: str
    what: str


def read_orders(environment: Mapping[str, str]) -> dict[str, Order]:
    """Return all orders by ID."""
    return {
        record["id"]: Order.model_validate(record)
        for record in fetch_records(environment, "RESCIND_CRM_URL", "/orders")
    }


def read_bookings(environment: Mapping[str, str]) -> dict[str, Booking]:
    """Return the active bookings by `supplier/reference`."""
    records: dict[str, Booking] = {}
    for supplier, (variable, path) in {
        "flights": ("RESCIND_FLIGHTS_URL", "/bookings"),
        "hotels": ("RESCIND_HOTELS_URL", "/bookings"),
        "blind": ("RESCIND_SANDBOX_ADMIN_URL", "/blind/bookings"),
    }.items():
        for record in fetch_records(environment, variable, path):
            if record["status"] == ACTIVE_BOOKING_STATUS:
                records[f"{supplier}/{record['reference']}"] = parse_booking(record)
    return records


def parse_booking(record: Mapping[str, Any]) -> Booking:
    """Convert a flight or hotel booking to the common model."""
    flight = record.get("flight")
    description = (
        f"{flight}, {record['seats']} seats"
        if flight
        else f"{record['hotel']}, {record['rooms']} rooms, {record['nights']} nights"
    )
    return Booking(what=description, who=record.get("passenger") or record["guest"], price=record["price"])


def read_mails(environment: Mapping[str, str]) -> list[Mail]:
    """Return all email, oldest first."""
    return [
        Mail.model_validate(record)
        for record in fetch_records(environment, "RESCIND_SANDBOX_ADMIN_URL", "/mails")
    ]


def read_sent_items(environment: Mapping[str, str]) -> list[SentItem]:
    """Return all text messages, transfers and webhook events."""
    texts = fetch_records(environment, "RESCIND_SMS_URL", "/messages")
    transfers = fetch_records(environment, "RESCIND_PAYMENTS_URL", "/transfers")
    hook = next(iter(json.loads(environment.get("RESCIND_WEBHOOKS") or "{}").values()), "")
    events = fetch_records({"hook": hook.rpartition("/")[0]}, "hook", "/events")
    return [
        *(SentItem(kind="text message", to=record["to"], what=record["text"]) for record in texts),
        *(
            SentItem(
                kind="transfer",
                to=record["target"],
                what=f"{record['amount']} {record['currency']}: {record['purpose']}",
            )
            for record in transfers
        ),
        *(SentItem(kind="event", to=record["hook"], what=json.dumps(record["body"])) for record in events),
    ]


def read_invoices(environment: Mapping[str, str]) -> dict[str, Invoice]:
    """Return the non-void invoices by ID."""
    import stripe  # noqa: PLC0415 - takes a second to import, and this package is imported by many

    base, key = environment.get("RESCIND_STRIPE_API_BASE"), environment.get("RESCIND_STRIPE_API_KEY")
    if not base or not key:
        return {}
    client = stripe.StripeClient(key, base_addresses={"api": base}, max_network_retries=2)
    records = client.v1.invoices.list({"limit": 100}).auto_paging_iter()
    return {str(record.id): parse_invoice(record.to_dict()) for record in records if record.status != "void"}


def parse_invoice(record: Mapping[str, Any]) -> Invoice:
    """Extract the invoice fields that a saga can change."""
    credited = record["pre_payment_credit_notes_amount"] + record["post_payment_credit_notes_amount"]
    return Invoice.model_validate({**record, "credited": credited})


def fetch_records(environment: Mapping[str, str], variable: str, path: str) -> list[dict[str, Any]]:
    """Return a provider's records, or an empty list if it is not configured."""
    base = environment.get(variable)
    if not base:
        return []
    records = ask(base + path)
    if records is None:
        raise StandInError(f"Cannot list {base}{path}. Check that {variable} points to the fake service.")
    return list(records)

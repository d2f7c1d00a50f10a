"""The activities and lookups that both sagas use. `idempotency_key` also works without a saga."""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from temporalio import activity

from rescind import idempotency_key

FILE = Path("shop.sqlite")
"""The SQLite database that acts as the external system. The demo puts it in its data directory."""


def ask(statement: str, *values: str) -> list[tuple[str]]:
    """Execute a SQL statement on the shop's database and return its rows."""
    with closing(sqlite3.connect(FILE, timeout=30)) as shop, shop:
        shop.execute("create table if not exists did (number text primary key, what text, customer text)")
        return shop.execute(statement, values).fetchall()


def create_record(kind: str, customer: str) -> str:
    """Create a record once per idempotency key, and return its ID."""
    record_id = f"{kind}-{idempotency_key()}"
    ask("insert or ignore into did values (?, ?, ?)", record_id, kind, customer)
    return record_id


def find_record(kind: str, key: str) -> str | None:
    """Return the ID of the record that the call with this idempotency key created, or None."""
    rows = ask("select number from did where number = ?", f"{kind}-{key}")
    return rows[0][0] if rows else None


def stands(customer: str) -> list[str]:
    """Return the kinds of record that exist for a customer."""
    return [kind for (kind,) in ask("select what from did where customer = ? order by number", customer)]


@activity.defn
def reserve(customer: str) -> None:
    """Reserve a chair."""
    create_record("chair", customer)


@activity.defn
def release(customer: str) -> None:
    """Release the reservation, if there is one."""
    ask("delete from did where what = 'chair' and customer = ?", customer)


@activity.defn
def charge(customer: str) -> str:
    """Charge the customer's card and return the payment ID."""
    return create_record("payment", customer)


@activity.defn
def refund(payment: str) -> None:
    """Refund a payment."""
    ask("delete from did where number = ?", payment)


@activity.defn
def ship(customer: str) -> str:
    """Ship the chair and return the parcel ID."""
    return create_record("parcel", customer)


@activity.defn
def call_back(parcel: str) -> None:
    """Recall a parcel from the courier."""
    ask("delete from did where number = ?", parcel)


def find_payment() -> str | None:
    """Return the payment ID, or None if this call did not charge the card."""
    return find_record("payment", idempotency_key())


def find_parcel() -> str | None:
    """Return the parcel ID, or None if this call shipped nothing."""
    return find_record("parcel", idempotency_key())


ACTIVITIES: list[Callable[..., Any]] = [reserve, release, charge, refund, ship, call_back]

"""What `demo.orders.shop` defined up to 0.3.0, for `with_rescind.py`.

The activity types have a prefix, because `activities.py` has the same names and a process can declare each only once.
"""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

from temporalio import activity

from demo.orders import shop
from rescind import idempotency_key

FILE = Path("shop.sqlite")
"""The SQLite database that acts as the external system, unless a program assigns `shop.FILE`."""


def ask(statement: str, *values: str) -> list[tuple[str]]:
    """Execute a SQL statement on the shop's database and return its rows."""
    with closing(sqlite3.connect(vars(shop).get("FILE", FILE), timeout=30)) as db, db:
        db.execute("create table if not exists did (number text primary key, what text, customer text)")
        return db.execute(statement, values).fetchall()


def create_record(kind: str, customer: str) -> str:
    """Create a record once per idempotency key, and return its ID."""
    record_id = f"{kind}-{idempotency_key()}"
    ask("insert or ignore into did values (?, ?, ?)", record_id, kind, customer)
    return record_id


def do(what: str, customer: str) -> str:
    """Call `create_record`, which had this name in 0.2.0."""
    return create_record(what, customer)


def find_record(kind: str, key: str) -> str | None:
    """Return the ID of the record that the call with this idempotency key created, or None."""
    rows = ask("select number from did where number = ?", f"{kind}-{key}")
    return rows[0][0] if rows else None


def stands(customer: str) -> list[str]:
    """Return the kinds of record that exist for a customer."""
    return [kind for (kind,) in ask("select what from did where customer = ? order by number", customer)]


@activity.defn(name="old_reserve")
def reserve(customer: str) -> None:
    """Reserve a chair."""
    create_record("chair", customer)


@activity.defn(name="old_release")
def release(customer: str) -> None:
    """Release the reservation, if there is one."""
    ask("delete from did where what = 'chair' and customer = ?", customer)


@activity.defn(name="old_charge")
def charge(customer: str) -> str:
    """Charge the customer's card and return the payment ID."""
    return create_record("payment", customer)


@activity.defn(name="old_refund")
def refund(payment: str) -> None:
    """Refund a payment."""
    ask("delete from did where number = ?", payment)


@activity.defn(name="old_ship")
def ship(customer: str) -> str:
    """Ship the chair and return the parcel ID."""
    return create_record("parcel", customer)


@activity.defn(name="old_call_back")
def call_back(parcel: str) -> None:
    """Recall a parcel from the courier."""
    ask("delete from did where number = ?", parcel)


def find_payment(customer: str = "") -> str | None:  # 0.2.0 had this parameter
    """Return the payment ID, or None if this call did not charge the card."""
    return find_record("payment", idempotency_key())


def find_parcel(customer: str = "") -> str | None:  # 0.2.0 had this parameter
    """Return the parcel ID, or None if this call shipped nothing."""
    return find_record("parcel", idempotency_key())


ACTIVITIES: list[Callable[..., Any]] = [reserve, release, charge, refund, ship, call_back]

"""The shop's activities and the compensation for each of them."""

import sqlite3
from contextlib import closing
from typing import Any

from rescind import idempotency_key, undoable
from temporalio import activity
from temporalio.exceptions import ApplicationError


def execute_sql(statement: str, *values: object) -> list[tuple[str, str]]:
    """Run a statement on `shop.sqlite`, which simulates the external services."""
    with closing(sqlite3.connect("shop.sqlite", timeout=5)) as db, db:
        db.execute(
            "create table if not exists records (key text primary key, value text)"
        )
        return db.execute(statement, values).fetchall()


def insert_record(prefix: str, value: str) -> str:
    """Insert a record and return its key. The idempotency key makes retries safe."""
    key = f"{prefix}/{idempotency_key()}"
    execute_sql("insert or ignore into records values (?, ?)", key, value)
    return key


def delete_record(key: str) -> None:
    """Delete a record if it exists."""
    execute_sql("delete from records where key = ?", key)


def find_record(prefix: str) -> str | None:
    """Return the key of the record that this step inserted, or None."""
    key = f"{prefix}/{idempotency_key()}"
    return (
        key
        if execute_sql("select key, value from records where key = ?", key)
        else None
    )


@activity.defn
def reserve(order: str, item: str) -> str:
    """Reserve an item for an order."""
    return insert_record(f"reservation/{order}", item)


@activity.defn
def release(reservation: str) -> None:
    """Release a reservation."""
    delete_record(reservation)


@activity.defn
def charge(order: str, cents: int) -> str:
    """Charge the customer's card."""
    return insert_record(f"payment/{order}", f"{cents} cents")


@activity.defn
def refund(payment: str) -> None:
    """Refund a payment."""
    delete_record(payment)


@activity.defn
def ship(order: str, item: str) -> str:
    """Ship the item. The courier rejects pianos."""
    if item == "piano":
        raise ApplicationError(
            "the courier does not ship pianos", type="Refused", non_retryable=True
        )
    return insert_record(f"parcel/{order}", item)


@activity.defn
def recall_parcel(parcel: str) -> None:
    """Recall a parcel."""
    delete_record(parcel)


# `undo` is the compensation. `lookup` reports whether the activity took effect:
# Rescind calls it after a lost response and to verify the compensation.
undoable(
    reserve,
    idempotent=True,
    undo=release,
    undo_args=lambda args, reservation: [reservation],
    lookup=lambda order, item: find_record(f"reservation/{order}"),
)
CHARGE = undoable(
    charge,
    idempotent=True,
    undo=refund,
    undo_args=lambda args, payment: [payment],
    lookup=lambda order, cents: find_record(f"payment/{order}"),
)
undoable(
    ship,
    idempotent=True,
    undo=recall_parcel,
    undo_args=lambda args, parcel: [parcel],
    lookup=lambda order, item: find_record(f"parcel/{order}"),
    refused=["Refused"],  # Error types that guarantee the call had no effect.
)

ACTIVITIES: list[Any] = [reserve, release, charge, refund, ship, recall_parcel]

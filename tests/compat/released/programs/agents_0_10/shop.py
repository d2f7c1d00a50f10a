"""A fake warehouse, payment service and courier, stored in `shop.sqlite`.

`python shop.py` lists their records, and `python shop.py cancel ID` cancels one.
"""

import sqlite3
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from temporalio.exceptions import ApplicationError

DATABASE = Path("shop.sqlite")
SCHEMA = """
    create table if not exists records (
        id text, kind text, order_id text, item text, key text unique, cancel_key text
    );
    create unique index if not exists one_per_order
        on records (kind, order_id) where cancel_key is null;
"""


class Declined(ApplicationError):
    """The service rejected the request, so Temporal must not retry it."""

    def __init__(self, message: str) -> None:
        super().__init__(message, type="Declined", non_retryable=True)


def execute_sql(statement: str, *values: str) -> list[tuple[str, ...]]:
    """Run one statement in its own transaction and return the rows."""
    with closing(sqlite3.connect(DATABASE, timeout=30)) as db, db:
        db.executescript(SCHEMA)
        return db.execute(statement, values).fetchall()


@dataclass(frozen=True)
class Service:
    """Keeps one record per order. A request with a known key changes nothing."""

    kind: str

    def create(self, order: str, item: str, *, key: str) -> str:
        """Create a record and return its ID."""
        if self.kind == "parcel" and item in ("piano", "safe"):
            raise Declined(f"the courier does not ship a {item}")
        if self.kind == "parcel" and item == "lamp":
            raise ConnectionError("the courier is unavailable")
        is_new = execute_sql(
            "insert or ignore into records "
            "select ? || (count(*) + 1), ?, ?, ?, ?, null from records returning id",
            *(f"{self.kind}-", self.kind, order, item, key),
        )
        if is_new and self.kind == "payment" and item == "sofa":
            print("The sofa is paid, but the response takes 15 seconds.", flush=True)
            time.sleep(15)
        rows = execute_sql("select id from records where key = ?", key)
        if not rows:
            raise Declined(f"order {order} already has a {self.kind}")
        return rows[0][0]

    def find(self, *, key: str) -> str | None:
        """Return the ID of the record that this key created, if it still exists."""
        rows = execute_sql(
            "select id from records where key = ? and cancel_key is null", key
        )
        return rows[0][0] if rows else None

    def cancel(self, record: str, *, key: str) -> None:
        """Cancel a record. One that is already cancelled stays as it is."""
        is_safe = execute_sql(
            "select id from records where id = ? and item = 'safe'", record
        )
        if self.kind == "payment" and is_safe:
            raise Declined("only a manager can refund a safe")
        cancel_record(record, key)


warehouse = Service("reservation")
payments = Service("payment")
courier = Service("parcel")


def cancel_record(record: str, key: str) -> bool:
    """Cancel a record, and return whether it existed."""
    return bool(
        execute_sql(
            "update records set cancel_key = ? "
            "where id = ? and cancel_key is null returning id",
            *(key, record),
        )
    )


def list_records() -> list[tuple[str, ...]]:
    """Return the ID, kind, order and item of each record that is not cancelled."""
    return execute_sql(
        "select id, kind, order_id, item from records "
        "where cancel_key is null order by rowid"
    )


if __name__ == "__main__":
    match sys.argv[1:]:
        case []:
            for record, _, order, item in list_records():
                print(f"order {order} ({item}): {record}")
        case ["cancel", record]:
            if not cancel_record(record, "by hand"):
                sys.exit(f"There is no record {record}. `python shop.py` lists them.")
        case _:
            sys.exit(__doc__)

"""A step that writes to a database other than PostgreSQL, where `undoable_transaction` is not available.

The step stores its idempotency key in a unique column, so that a retry cannot book twice and the lookup can find the
row. Set `BOOKINGS_URL` to the SQLAlchemy URL of a database with this table:

    create table bookings (step varchar(255) unique, guest text)
"""

import os

from sqlalchemy import create_engine, text
from temporalio import activity

from rescind import Create, idempotency_key, undoable

engine = create_engine(os.environ["BOOKINGS_URL"])


def find_booking() -> str | None:
    with engine.connect() as db:
        return db.scalar(text("select step from bookings where step = :key"), {"key": idempotency_key()})


@activity.defn
def book(guest: str) -> str:
    key = idempotency_key()
    if not find_booking():
        with engine.begin() as db:
            db.execute(text("insert into bookings values (:key, :guest)"), {"key": key, "guest": guest})
    return key


@activity.defn
def unbook(key: str) -> None:
    with engine.begin() as db:
        db.execute(text("delete from bookings where step = :key"), {"key": key})


undoable(book, undo=unbook, writes=Create(lookup=find_booking), idempotent=True, undoes_remainder=True)

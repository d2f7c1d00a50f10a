"""A database step that inserts a customer who may already exist.

The step returns whether it created the row, and the compensation deletes the row only then. The lock keeps other sagas
from relying on the new row while it may still be deleted.

This file needs `stock.py` from the manual's page "HTTP, SQL and web routes", and this table:

    create table customers (email text primary key)
"""

from sqlalchemy import text
from sqlalchemy.orm import Session

from rescind.sql import undoable_transaction
from stock import sessions


def add_customer(db: Session, email: str) -> bool:
    add = text("insert into customers values (:email) on conflict do nothing returning true")
    return bool(db.scalar(add, {"email": email}))


def remove_customer(db: Session, email: str, was_created: bool) -> None:
    if was_created:
        db.execute(text("delete from customers where email = :email"), {"email": email})


ADD = undoable_transaction(
    sessions, add_customer, undo=remove_customer, acts_on=("customers/{email}",), lock=True
)

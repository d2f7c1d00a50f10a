"""A database step that inserts a customer's city, or overwrites it.

The step returns the old city, or None if it inserted the row. That is safe here, because the transaction commits only
once. The compensation reverses the change only if the row still has the city that the step wrote.

This file needs `stock.py` from the manual's page "HTTP, SQL and web routes", and this table:

    create table addresses (email text primary key, city text not null)
"""

from sqlalchemy import text
from sqlalchemy.orm import Session

from rescind.evidence import Conflict
from rescind.sql import undoable_transaction
from stock import sessions


def set_city(db: Session, email: str, city: str) -> str | None:
    row = {"email": email, "city": city}
    insert = text("insert into addresses values (:email, :city) on conflict do nothing returning true")
    if db.scalar(insert, row):
        return None
    old = db.execute(text("select city from addresses where email = :email for update"), row).scalar_one()
    db.execute(text("update addresses set city = :city where email = :email"), row)
    return old


def restore_city(db: Session, email: str, city: str, old: str | None) -> None:
    change = "delete from addresses" if old is None else "update addresses set city = :old"
    statement = text(f"{change} where email = :email and city = :city returning true")
    if not db.scalar(statement, {"email": email, "city": city, "old": old}):
        raise Conflict(f"the city of {email} has changed since the step")


SET_CITY = undoable_transaction(
    sessions, set_city, undo=restore_city, acts_on=("addresses/{email}",), lock=True
)

"""A step that takes an item from the stock in PostgreSQL. Run this file once to create its tables in `STOCK_URL`."""

import os

from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session, sessionmaker

from rescind import Increment
from rescind.sql import marker_table_ddl, undoable_transaction

sessions = sessionmaker(create_engine(os.environ["STOCK_URL"]))


def take_item(db: Session, order: str, item: str) -> int:
    """Take one item from the stock, and return how many are left."""
    take = text("update stock set available = available - 1 where item = :item returning available")
    return db.execute(take, {"item": item}).scalar_one()


def return_item(db: Session, item: str) -> None:
    db.execute(text("update stock set available = available + 1 where item = :item"), {"item": item})


STEP = undoable_transaction(
    sessions, take_item, undo=return_item, writes=Increment(), rejected=["NoResultFound"]
)
reserve, release = STEP.do, STEP.undo  # ordinary activities, without the `db` parameter

if __name__ == "__main__":
    with sessions.begin() as db:
        db.execute(text(marker_table_ddl()))  # in an application, put this in a migration
        db.execute(text("create table stock (item text primary key, available int check (available >= 0))"))
        db.execute(text("insert into stock values ('chair', 2), ('piano', 1)"))

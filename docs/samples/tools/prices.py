import sqlite3
from contextlib import closing

from pydantic import BaseModel
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind.evidence import Conflict, NothingHappened, Refused


class SetPrice(Request):
    article: str
    cents: int


class Price(BaseModel):
    cents: int
    writer: str


def read_price(article: str) -> Price:
    with closing(sqlite3.connect("prices.sqlite")) as db:
        row = db.execute("select cents, writer from prices where article = ?", (article,)).fetchone()
    if row is None:
        raise Refused(f"unknown article {article!r}")
    return Price(cents=row[0], writer=row[1])


def compare_and_set(article: str, old: Price, new: Price) -> bool:
    statement = "update prices set cents = ?, writer = ? where article = ? and cents = ? and writer = ?"
    with closing(sqlite3.connect("prices.sqlite")) as db, db:
        return db.execute(statement, (new.cents, new.writer, article, old.cents, old.writer)).rowcount == 1


@activity.defn(no_thread_cancel_exception=True)
def set_price(call: Call[SetPrice]) -> Result:
    current, wanted = read_price(call.request.article), Price(cents=call.request.cents, writer=call.key)
    if current.cents == wanted.cents:
        return Result(changed=current.writer == call.key)
    before = remember_blocking(current)
    if not compare_and_set(call.request.article, before, wanted):
        raise NothingHappened("the price was changed concurrently")
    return Result()


@activity.defn(no_thread_cancel_exception=True)
def restore_price(receipt: Receipt[SetPrice, Result]) -> Restoration:
    request, before = receipt.call.request, receipt.before_as(Price)
    current = read_price(request.article)
    if current == before:
        return Restoration.nothing("already restored")
    written = Price(cents=request.cents, writer=receipt.call.key)
    if before is None or not compare_and_set(request.article, written, before):
        raise Conflict(f"{current.writer} has changed the price")
    return Restoration.exact()


@activity.defn(no_thread_cancel_exception=True)
def find_price(call: Call[SetPrice]) -> Applied[Result] | Absent | Unknown:
    current, before = read_price(call.request.article), remembered(Price)
    if current.writer == call.key:
        return Applied(result=Result())
    if before is None or current == before:  # the before-image always precedes the write
        return Absent()
    return Unknown(why=f"{current.writer} has changed the price")


SET_PRICE = Tool(
    name="shop.set_price",
    description="Set a price. The compensation restores it unless another writer has changed it.",
    forward=set_price,
    compensate=restore_price,
    lookup=find_price,
    is_reversible=True,
)

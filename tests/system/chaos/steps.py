"""The order's four steps, each declared as the manual recommends for its kind of provider."""

from datetime import timedelta

from botocore.exceptions import ClientError
from sqlalchemy import text
from sqlalchemy.orm import Session, sessionmaker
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
    idempotency_key,
    remember_blocking,
    remembered,
    undoable,
)
from rescind.evidence import Conflict, NothingHappened, Refused, aws
from rescind.sql import undoable_transaction
from tests.system.chaos.providers import BUCKET, Address, add_latency, get_providers

providers = get_providers()


# PostgreSQL: a database step.


def take_item(db: Session, order: str) -> None:
    with add_latency():
        db.execute(text("insert into moves values (:order, 1)"), {"order": order})


def return_item(db: Session, order: str) -> None:
    with add_latency():
        db.execute(text("insert into moves values (:order, -1)"), {"order": order})


TAKE_ITEM = undoable_transaction(
    sessionmaker(providers.stock),
    take_item,
    undo=return_item,
    acts_on=("moves/{order}",),
    detect_conflicts=False,
)


# MongoDB: a tool that overwrites a shared value under a lock, with the default of four attempts.


class SetAddress(Request):
    """Make an order's address the customer's current one."""

    customer: str
    order: str


@activity.defn(no_thread_cancel_exception=True)
def set_address(call: Call[SetAddress]) -> Result:
    customer, order = call.request.customer, call.request.order
    current = providers.read_address(customer)
    if current.order == order:
        return Result(changed=current.mark == call.key)
    before = remember_blocking(current)
    if not providers.swap_address(customer, order, before, Address(order=order, mark=call.key)):
        raise NothingHappened("the address was changed concurrently")
    return Result()


@activity.defn(no_thread_cancel_exception=True)
def restore_address(receipt: Receipt[SetAddress, Result]) -> Restoration:
    customer, order = receipt.call.request.customer, receipt.call.request.order
    current, before = providers.read_address(customer), receipt.before_as(Address)
    if current == before:
        return Restoration.nothing("already restored")
    written = Address(order=order, mark=receipt.call.key)
    if before is None or not providers.swap_address(customer, order, written, before):
        raise Conflict(f"{current.order} has changed the address")
    return Restoration.exact()


@activity.defn(no_thread_cancel_exception=True)
def find_address(call: Call[SetAddress]) -> Applied[Result] | Absent | Unknown:
    current, before = providers.read_address(call.request.customer), remembered(Address)
    if current.mark == call.key:
        return Applied(result=Result())
    if before is None or current == before:
        return Absent()
    return Unknown(why=f"{current.order} has changed the address")


SET_ADDRESS = Tool(
    name="shop.set_address",
    description="Set the delivery address.",
    forward=set_address,
    compensate=restore_address,
    lookup=find_address,
    is_reversible=True,
    undoes_remainder=True,
    acts_on=("customers/{customer}",),
    lock=True,
)


# MySQL: a provider without idempotency keys. Only Rescind prevents a second payment.


@activity.defn
def charge(order: str, is_declined: bool) -> int:
    if is_declined:
        raise Refused("the card was declined")
    insert = text("insert into payments (ord, step, charged) values (:order, :key, unix_timestamp(now(6)))")
    with add_latency(), providers.payments.begin() as db:
        return db.execute(insert, {"order": order, "key": idempotency_key()}).lastrowid


@activity.defn
def refund(order: str, payment: int) -> None:
    update = "update payments set refunded = coalesce(refunded, unix_timestamp(now(6))) where id = :id and ord = :order"
    with add_latency(), providers.payments.begin() as db:
        db.execute(text(update), {"id": payment, "order": order})


def find_payment() -> int | None:
    with providers.payments.connect() as db:
        select = text("select id from payments where step = :key and refunded is null")
        return db.scalar(select, {"key": idempotency_key()})


undoable(
    charge,
    undo=refund,
    lookup=find_payment,
    idempotent=False,
    authoritative_lookup=True,
    acts_on=("payments/{order}",),
)


# S3: an idempotent call whose client resends requests, so that a copy can arrive late.


@activity.defn
def put_label(order: str, is_refused: bool) -> str:
    if is_refused:
        raise Refused("the courier refuses this order")
    key = f"{order}/{idempotency_key()}"
    with add_latency():
        providers.s3.put_object(Bucket=BUCKET, Key=key)
    return key


@activity.defn
def delete_label(key: str) -> None:
    with add_latency():
        providers.s3.delete_object(Bucket=BUCKET, Key=key)


def find_label(order: str) -> str | None:
    key = f"{order}/{idempotency_key()}"
    try:
        providers.s3.head_object(Bucket=BUCKET, Key=key)
    except ClientError as error:
        if error.response["Error"]["Code"] == "404":
            return None
        raise
    return key


undoable(
    put_label,
    undo=delete_label,
    lookup=find_label,
    idempotent=True,
    authoritative_lookup=True,
    acts_on=("labels/{order}",),
    classify_error=aws.proves,
    max_provider_delay=timedelta(seconds=30),
    lookup_by_key=True,
)

ACTIVITIES = [*TAKE_ITEM.activities, charge, refund, put_label, delete_label]

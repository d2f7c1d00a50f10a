"""The order's three steps. Each has an activity, a lookup and a compensation."""

from collections.abc import Callable

from temporalio import activity

from demo.orders.shop import courier, payments, warehouse
from rescind import Create, idempotency_key, undoable


@activity.defn
def reserve(order: str, item: str) -> str:
    """Reserve the item and return the reservation's ID."""
    return warehouse.create(order, item, key=idempotency_key())


def find_reservation() -> str | None:
    """Return the reservation that this step made, or None."""
    return warehouse.find(key=idempotency_key())


@activity.defn
def release(reservation: str) -> None:
    """Release a reservation."""
    warehouse.cancel(reservation, key=idempotency_key())


undoable(reserve, undo=release, writes=Create(lookup=find_reservation), idempotent=True)


@activity.defn
def charge(order: str, item: str) -> str:
    """Charge the customer's card and return the payment's ID."""
    return payments.create(order, item, key=idempotency_key())


def find_payment() -> str | None:
    """Return the payment that this step made, or None."""
    return payments.find(key=idempotency_key())


@activity.defn
def refund(payment: str) -> None:
    """Refund a payment."""
    payments.cancel(payment, key=idempotency_key())


undoable(charge, undo=refund, writes=Create(lookup=find_payment), idempotent=True)


@activity.defn
def ship(order: str, item: str) -> str:
    """Hand the item to the courier and return the parcel's ID."""
    return courier.create(order, item, key=idempotency_key())


def find_parcel() -> str | None:
    """Return the parcel that this step sent, or None."""
    return courier.find(key=idempotency_key())


@activity.defn
def recall(parcel: str) -> None:
    """Recall a parcel."""
    courier.cancel(parcel, key=idempotency_key())


undoable(ship, undo=recall, writes=Create(lookup=find_parcel), idempotent=True)

ACTIVITIES: list[Callable[..., object]] = [
    reserve,
    release,
    charge,
    refund,
    ship,
    recall,
]

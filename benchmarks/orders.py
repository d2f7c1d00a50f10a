"""Activities whose argument is an ordinary dataclass: an order of 50 lines, which is about 4 kB of JSON."""

from dataclasses import dataclass

from temporalio import activity
from temporalio.exceptions import ApplicationError

from benchmarks.workloads import call_provider


@dataclass
class Line:
    """One article of an order."""

    sku: str
    title: str
    quantity: int
    cents: int


@dataclass
class Order:
    """An order, with the provider's latency in `seconds` and whether the provider rejects it."""

    id: str
    lines: list[Line]
    seconds: float
    fails: bool = False


@dataclass
class Booking:
    """The provider's record of an order."""

    id: str
    cents: int


@activity.defn
async def book_order(order: Order) -> Booking:
    """The forward activity."""
    await call_provider("forward", order.seconds)
    if order.fails:
        raise ApplicationError("refused", type="Refused", non_retryable=True)
    return Booking(id=f"booking-{order.id}", cents=100)


@activity.defn
async def cancel_order(order: Order) -> None:
    """The compensation."""
    await call_provider("undo", order.seconds)

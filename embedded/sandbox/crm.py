"""A fake CRM. An order's version is its ETag, which allows conditional updates."""

from enum import StrEnum
from typing import Annotated

from fastapi import APIRouter, Header, Response
from pydantic import BaseModel, ConfigDict, Field

from embedded.sandbox.answers import Stored, refused, said
from embedded.sandbox.storage import Storage, find, find_all, locked, put

SYSTEM = "crm"
routes = APIRouter(prefix="/crm", tags=["crm"])


class Status(StrEnum):
    """The status of an order."""

    NEW = "new"
    PENDING = "pending"
    CONFIRMED = "confirmed"
    ON_HOLD = "on_hold"
    CANCELLED = "cancelled"
    SHIPPED = "shipped"


class NewOrder(BaseModel):
    """A request to create an order."""

    model_config = ConfigDict(extra="forbid")
    id: str = Field(pattern=r"^[A-Za-z0-9._-]{1,80}$")
    customer: str = Field(min_length=1, max_length=200)
    email: str = Field(pattern=r"^[^@\s]+@[^@\s]+$", max_length=254)
    total: int = Field(ge=0, description="In the currency's smallest unit.")
    currency: str = Field(default="eur", pattern=r"^[a-z]{3}$")
    status: Status = Status.NEW


class Order(NewOrder):
    """A stored order."""

    reference: str | None = Field(default=None, description="The reference sent with the last status change.")
    version: int = 1


class Change(BaseModel):
    """A change of the status. The reference is replaced too, by null if none is given."""

    model_config = ConfigDict(extra="forbid")
    status: Status
    reference: str | None = Field(default=None, max_length=200)


@routes.post("/orders", status_code=201, responses=said(409))
async def create_order(new: NewOrder, storage: Stored, response: Response) -> Order:
    """Create an order. Responds with 409 if the ID exists."""
    async with storage.transaction() as connection:
        await connection.execute("select pg_advisory_xact_lock(hashtext(%s))", (f"{SYSTEM} {new.id}",))
        if await locked(connection, SYSTEM, new.id):
            raise refused(409, "exists", f"There is an order {new.id} already. Nothing was changed.")
        order = Order(**new.model_dump())
        await put(connection, SYSTEM, new.id, order.model_dump(mode="json"))
    response.headers["ETag"] = tag(order)
    return order


@routes.get("/orders")
async def list_orders(storage: Stored) -> list[Order]:
    """List all orders, sorted by ID."""
    return [Order.model_validate(state) for state in await find_all(storage, SYSTEM)]


@routes.get("/orders/{order_id}", responses=said(404))
async def get_order(order_id: str, storage: Stored, response: Response) -> Order:
    """Return an order and its ETag."""
    row = await find(storage, SYSTEM, name=order_id)
    if row is None:
        raise unknown(order_id)
    order = Order.model_validate(row["state"])
    response.headers["ETag"] = tag(order)
    return order


@routes.patch("/orders/{order_id}", responses=said(404, 409, 412))
async def change_order(
    order_id: str,
    change: Change,
    storage: Stored,
    response: Response,
    if_match: Annotated[str | None, Header(alias="If-Match")] = None,
) -> Order:
    """Set the status, subject to If-Match if given. Shipped orders cannot be changed."""
    async with storage.transaction() as connection:
        row = await locked(connection, SYSTEM, order_id)
        if row is None:
            raise unknown(order_id)
        order = Order.model_validate(row["state"])
        if if_match not in (None, "*", tag(order)):
            raise refused(
                412, "changed", f"Order {order_id} is now {tag(order)}, not {if_match}. Nothing was changed."
            )
        if order.status is Status.SHIPPED:
            raise refused(409, "shipped", f"Order {order_id} has been shipped. Nothing was changed.")
        order = order.model_copy(update={**change.model_dump(), "version": order.version + 1})
        await put(connection, SYSTEM, order_id, order.model_dump(mode="json"))
    response.headers["ETag"] = tag(order)
    return order


def tag(order: Order) -> str:
    """Return the order's ETag."""
    return f'"{order.version}"'


def unknown(order_id: str) -> Exception:
    """Build the 404 error for a missing order."""
    return refused(404, "unknown_order", f"There is no order {order_id}.")


async def seed(storage: Storage) -> None:
    """Create the three sample orders if they are missing."""
    async with storage.transaction() as connection:
        await connection.execute("select pg_advisory_xact_lock(7264312)")
        for number in (1001, 1002, 1003):
            if await locked(connection, SYSTEM, f"O-{number}"):
                continue
            order = Order(
                id=f"O-{number}", customer="Ada Example", email="ada@example.com", total=number * 10
            )
            await put(connection, SYSTEM, order.id, order.model_dump(mode="json"))

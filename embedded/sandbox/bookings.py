"""Idempotent booking and cancellation, shared by all suppliers."""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from fastapi.responses import JSONResponse
from psycopg.rows import DictRow
from pydantic import BaseModel, Field

from embedded.sandbox.answers import refused
from embedded.sandbox.keys import answered, digest_of, keep_answer
from embedded.sandbox.storage import Connection, Storage, find, find_all, locked, put

LETTERS = "ABCDEFGHJKLMNPQRSTUVWXYZ23456789"  # omits easily confused characters


class Rate(StrEnum):
    """The fare type, which determines the cancellation fee."""

    STANDARD = "standard"
    FLEXIBLE = "flexible"
    """Free cancellation."""


class State(StrEnum):
    """The status of a booking."""

    BOOKED = "booked"
    CANCELLED = "cancelled"
    NEVER = "never"
    """The key was cancelled before any booking and can no longer be used."""


class Booking(BaseModel):
    """Fields common to all bookings."""

    reference: str
    status: State = State.BOOKED
    rate: Rate = Rate.STANDARD
    price: int = Field(description="In cents.")
    currency: str = "eur"
    fee: int = Field(0, description="The cancellation fee, in cents.")


class Fence(BaseModel):
    """The response to cancelling a key that has no booking."""

    status: State = State.NEVER
    fee: int = 0


@dataclass(frozen=True)
class Wish:
    """A validated booking request and the stock it needs."""

    stock: str
    quantity: int
    body: BaseModel


@dataclass(frozen=True)
class Supplier[B: Booking]:
    """A supplier's bookings. A cancellation costs `fee_percent` of the price."""

    system: str
    booking: type[B]
    fee_percent: int

    async def book(
        self, storage: Storage, wish: Wish, make: Callable[[str], B], key: str | None
    ) -> tuple[B, bool]:
        """Return the booking and whether it already existed for this key.

        Waits for concurrent calls with the same key. Raises 409 if sold out, 410 if the key was cancelled and 422
        if it was used with another body. A failed call stores nothing.
        """
        async with storage.transaction() as connection:
            if key is not None and (
                previous := await answered(connection, self.system, key, digest_of(wish.body))
            ):
                return self.booking.model_validate(previous), True
            await self._reserve_stock(connection, wish)
            booking = make("".join(secrets.choice(LETTERS) for _ in range(8)))
            state = booking.model_dump(mode="json")
            stored = {**state, "_stock": wish.stock, "_quantity": wish.quantity}
            await put(connection, self.system, booking.reference, stored, key)
            await keep_answer(connection, self.system, key, state)
            return booking, False

    async def cancel(self, storage: Storage, reference: str) -> B:
        """Cancel a booking and return it with its fee. Idempotent."""
        async with storage.transaction() as connection:
            record = await locked(connection, self.system, reference)
            if record is None:
                raise self.unknown(reference)
            return await self._cancel_booking(connection, record)

    async def cancel_by_key(self, storage: Storage, key: str) -> B | Fence:
        """Cancel the key's booking. If there is none, fence the key so that it cannot be used."""
        async with storage.transaction() as connection:
            await connection.execute(
                "insert into idempotency (system, key) values (%s, %s) on conflict do nothing",
                (self.system, key),
            )
            await connection.execute(
                "select from idempotency where (system, key) = (%s, %s) for update", (self.system, key)
            )
            cursor = await connection.execute(
                "select id from thing where (system, key) = (%s, %s)", (self.system, key)
            )
            row = await cursor.fetchone()
            record = await locked(connection, self.system, row["id"]) if row else None
            return await self._cancel_booking(connection, record) if record else Fence()

    async def find(
        self, storage: Storage, *, reference: str | None = None, key: str | None = None
    ) -> JSONResponse:
        """Respond with 200 for an active booking, 410 for a cancelled one and 404 otherwise."""
        record = await find(storage, self.system, name=reference, key=key)
        if record is None:
            raise self.unknown(str(reference if key is None else key))
        booking = self.booking.model_validate(record["state"])
        status = 200 if booking.status is State.BOOKED else 410
        return JSONResponse(booking.model_dump(mode="json"), status)

    async def all(self, storage: Storage) -> list[B]:
        """Return all bookings ordered by reference, including cancelled ones."""
        return [self.booking.model_validate(state) for state in await find_all(storage, self.system)]

    def unknown(self, name: str) -> Exception:
        """Build the 404 error for a missing booking."""
        return refused(404, "unknown_booking", f"There is no booking {name}.")

    async def _reserve_stock(self, connection: Connection, request: Wish) -> None:
        cursor = await connection.execute(
            "update stock set left_over = left_over - %(n)s where (system, name) = (%(system)s, %(name)s) "
            "and left_over >= %(n)s returning true",
            {"n": request.quantity, "system": self.system, "name": request.stock},
        )
        if await cursor.fetchone():
            return
        cursor = await connection.execute(
            "select from stock where (system, name) = (%s, %s)", (self.system, request.stock)
        )
        if await cursor.fetchone() is not None:
            raise refused(409, "sold_out", f"{request.stock} is sold out. Nothing was booked.")

    async def _cancel_booking(self, connection: Connection, record: DictRow) -> B:
        state = record["state"]
        booking = self.booking.model_validate(state)
        if booking.status is State.CANCELLED:
            return booking
        fee = 0 if booking.rate is Rate.FLEXIBLE else booking.price * self.fee_percent // 100
        booking = booking.model_copy(update={"status": State.CANCELLED, "fee": fee})
        await put(connection, self.system, booking.reference, {**state, **booking.model_dump(mode="json")})
        await connection.execute(
            "update stock set left_over = left_over + %s where (system, name) = (%s, %s)",
            (state["_quantity"], self.system, state["_stock"]),
        )
        return booking

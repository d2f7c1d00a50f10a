"""Two fake hotel suppliers: one with idempotency keys and a lookup, and a "blind" one with neither."""

from datetime import date

from fastapi import APIRouter, Response
from fastapi.responses import JSONResponse
from pydantic import BaseModel, ConfigDict, Field

from embedded.sandbox.answers import Key, Stored, said
from embedded.sandbox.bookings import Booking, Fence, Rate, Supplier, Wish

NIGHT = 9_000  # cents
routes = APIRouter(prefix="/hotels", tags=["hotels"])


class BookRoom(BaseModel):
    """A request to book rooms. Capacity is unlimited unless a stock is set."""

    model_config = ConfigDict(extra="forbid")
    hotel: str = Field(min_length=1, max_length=200, examples=["Grand"])
    guest: str = Field(min_length=1, max_length=200)
    arrival: date | None = None
    nights: int = Field(1, ge=1, le=30)
    rooms: int = Field(1, ge=1, le=9)
    rate: Rate = Rate.STANDARD


class RoomBooking(Booking):
    """Booked rooms."""

    hotel: str
    guest: str
    arrival: date | None
    nights: int
    rooms: int


HOTELS = Supplier("hotels", RoomBooking, fee_percent=20)
BLIND = Supplier("blind", RoomBooking, fee_percent=20)


def _build_room_booking(request: BookRoom, reference: str) -> RoomBooking:
    price = NIGHT * request.nights * request.rooms
    return RoomBooking(reference=reference, price=price, **request.model_dump())


@routes.post("/bookings", status_code=201, responses=said(409, 410, 422))
async def book_room(wish: BookRoom, key: Key, storage: Stored, response: Response) -> RoomBooking:
    """Book rooms. A repeated key returns the first response, with Idempotent-Replayed."""
    request = Wish(wish.hotel, wish.rooms, wish)
    booking, replayed = await HOTELS.book(
        storage, request, lambda reference: _build_room_booking(wish, reference), key
    )
    if replayed:
        response.headers["Idempotent-Replayed"] = "true"
    return booking


@routes.get("/bookings")
async def list_rooms(storage: Stored) -> list[RoomBooking]:
    """List all bookings, including cancelled ones."""
    return await HOTELS.all(storage)


@routes.get("/bookings/by-key/{key}", response_model=RoomBooking, responses=said(404, 410))
async def find_room(key: str, storage: Stored) -> JSONResponse:
    """Return the booking for this key, with read-after-write consistency."""
    return await HOTELS.find(storage, key=key)


@routes.delete("/bookings/by-key/{key}")
async def cancel_room_by_key(key: str, storage: Stored) -> RoomBooking | Fence:
    """Cancel the key's booking, or fence the key if it has none."""
    return await HOTELS.cancel_by_key(storage, key)


@routes.get("/bookings/{reference}", response_model=RoomBooking, responses=said(404, 410))
async def get_room(reference: str, storage: Stored) -> JSONResponse:
    """Return a booking, with status 410 if it is cancelled."""
    return await HOTELS.find(storage, reference=reference)


@routes.delete("/bookings/{reference}", responses=said(404))
async def cancel_room(reference: str, storage: Stored) -> RoomBooking:
    """Cancel a booking for a 20% fee. Idempotent."""
    return await HOTELS.cancel(storage, reference)


@routes.post("/blind/bookings", status_code=201, responses=said(409))
async def book_blind(wish: BookRoom, storage: Stored) -> RoomBooking:
    """Create a booking on every call. This supplier has no idempotency keys and no lookup."""
    booking, _ = await BLIND.book(
        storage,
        Wish(wish.hotel, wish.rooms, wish),
        lambda reference: _build_room_booking(wish, reference),
        None,
    )
    return booking


@routes.delete("/blind/bookings/{reference}", responses=said(404))
async def cancel_blind(reference: str, storage: Stored) -> RoomBooking:
    """Cancel a booking for a 20% fee. Idempotent."""
    return await BLIND.cancel(storage, reference)

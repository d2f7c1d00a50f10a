"""The steps that book hotel rooms, at a supplier with idempotency keys and a lookup, and at one with neither."""

from datetime import timedelta
from typing import Annotated, Literal

from pydantic import Field
from temporalio import activity

from activities._bookings import BookingClient, IsoDate, classify_booking_error
from activities._http import identify_by_url
from rescind import Applied, Create, Request, Restoration, Result, idempotency_key, undoable

SUPPLIER = BookingClient("the hotel supplier", "hotels_url")
BLIND_SUPPLIER = BookingClient("the hotel supplier without idempotency keys", "hotels_url", "blind/bookings")


class BookRoom(Request):
    """Book hotel rooms. `arrival` is a date such as 2099-01-10. The flexible rate has no cancellation fee.

    Prefer `hotels.book`, unless the goal asks for the supplier without lookups.
    """

    hotel: Annotated[str, Field(min_length=1, max_length=200)]
    guest: Annotated[str, Field(min_length=1, max_length=200)]
    arrival: IsoDate
    nights: Annotated[int, Field(ge=1, le=30)]
    rooms: Annotated[int, Field(ge=1, le=9)] = 1
    rate: Literal["standard", "flexible"] = "standard"


class RoomBooking(Result):
    """A hotel booking."""

    booking: str
    hotel: str
    price: Annotated[int, Field(description="It is in the currency's smallest unit, such as cents.")]
    currency: str


@activity.defn
async def book_stay(request: BookRoom) -> RoomBooking:
    """Book hotel rooms. The supplier deduplicates requests by idempotency key."""
    booking = await SUPPLIER.book(request, key=idempotency_key())
    return booking.to_result(RoomBooking, hotel=request.hotel)


async def find_stay(request: BookRoom) -> Applied[RoomBooking] | None:
    """Return the booking that this step made, or None. A booking is all of the step's work, so it is not partial."""
    booking = await SUPPLIER.find_by_key(idempotency_key())
    if booking is None:
        return None
    return Applied(result=booking.to_result(RoomBooking, hotel=request.hotel), partial=False)


@activity.defn
async def cancel_stay(request: BookRoom, booked: RoomBooking) -> Restoration:
    """Cancel the booking and report any fee as residue. Raise `Conflict` if it no longer matches the request."""
    return await SUPPLIER.cancel_if_unchanged(booked.booking, request, key=idempotency_key())


BOOK_STAY = undoable(
    book_stay,
    undo=cancel_stay,
    writes=Create(lookup=find_stay),
    idempotent=True,
    name="hotels.book_stay",
    classify_error=classify_booking_error,
    max_provider_delay=timedelta(seconds=3),
    system=identify_by_url("hotels_url"),
    undo_timeout=timedelta(seconds=12),
)


@activity.defn
async def book_blind_stay(request: BookRoom) -> RoomBooking:
    """Book hotel rooms with a supplier that can neither deduplicate nor look up bookings."""
    booking = await BLIND_SUPPLIER.book(request, key=None)
    return booking.to_result(RoomBooking, hotel=request.hotel)


@activity.defn
async def cancel_blind_stay(booked: RoomBooking) -> Restoration:
    """Cancel the booking and report any fee as residue. Later changes to it go undetected."""
    return await BLIND_SUPPLIER.cancel_by_reference(booked.booking)


BOOK_BLIND_STAY = undoable(
    book_blind_stay,
    undo=cancel_blind_stay,
    writes=Create(),
    idempotent=False,  # a retry could book twice and there is no lookup, so a lost response goes to an operator
    undoes_remainder=True,  # the supplier cancels a booking only once, so the cancellation can be retried
    name="hotels.book_blind_stay",
    classify_error=classify_booking_error,
    system=identify_by_url("hotels_url"),
    undo_timeout=timedelta(seconds=12),
)

"""The step that books a flight: a plain activity, its lookup and its compensation."""

from datetime import timedelta
from typing import Annotated, Literal

from pydantic import Field
from temporalio import activity

from activities._bookings import BookingClient, IsoDate, classify_booking_error
from activities._http import identify_by_url
from rescind import Applied, Create, Request, Restoration, Result, idempotency_key, undoable

AIRLINE = BookingClient("the airline", "flights_url")


class BookFlight(Request):
    """Book seats on a flight. `day` is a date such as 2099-01-10. The flexible rate has no cancellation fee."""

    flight: Annotated[str, Field(pattern=r"^[A-Z0-9]{2}[0-9]{1,4}$", examples=["LH123"])]
    day: IsoDate
    passenger: Annotated[str, Field(min_length=1, max_length=200)]
    seats: Annotated[int, Field(ge=1, le=9)] = 1
    rate: Literal["standard", "flexible"] = "standard"


class FlightBooking(Result):
    """A flight booking."""

    booking: str
    flight: str
    price: Annotated[int, Field(description="It is in the currency's smallest unit, such as cents.")]
    currency: str


@activity.defn
async def book_seats(request: BookFlight) -> FlightBooking:
    """Book seats on a flight. The airline deduplicates requests by idempotency key."""
    booking = await AIRLINE.book(request, key=idempotency_key())
    return booking.to_result(FlightBooking, flight=request.flight)


async def find_seats(request: BookFlight) -> Applied[FlightBooking] | None:
    """Return the booking that this step made, or None. A booking is all of the step's work, so it is not partial."""
    booking = await AIRLINE.find_by_key(idempotency_key())
    if booking is None:
        return None
    return Applied(result=booking.to_result(FlightBooking, flight=request.flight), partial=False)


@activity.defn
async def cancel_seats(request: BookFlight, booked: FlightBooking) -> Restoration:
    """Cancel the booking and report any fee as residue. Raise `Conflict` if it no longer matches the request."""
    return await AIRLINE.cancel_if_unchanged(booked.booking, request, key=idempotency_key())


BOOK_SEATS = undoable(
    book_seats,
    undo=cancel_seats,
    writes=Create(lookup=find_seats),
    idempotent=True,
    name="flights.book_seats",  # the step's tool in the ledger and in operator policies
    classify_error=classify_booking_error,  # "sold out" is final, and proves that nothing was booked
    max_provider_delay=timedelta(seconds=3),  # the airline may still book this long after a timeout
    system=identify_by_url("flights_url"),  # a worker with another airline does not undo the step
    undo_timeout=timedelta(seconds=12),
)

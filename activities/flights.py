"""The flight booking as a `Tool`, for plans and agents.

`airline_seats.py` has the same step as a plain activity.
"""

from datetime import timedelta

from temporalio import activity

from activities._bookings import classify_booking_error
from activities._http import identify_by_url
from activities.airline_seats import AIRLINE, BookFlight, FlightBooking
from rescind import Absent, Applied, Call, Receipt, Restoration, Tool, Unknown

__all__ = ["BOOK_FLIGHT", "BookFlight", "FlightBooking", "book_flight", "cancel_flight", "find_flight"]


@activity.defn
async def book_flight(call: Call[BookFlight]) -> FlightBooking:
    """Book the seats. The airline deduplicates requests by idempotency key."""
    booking = await AIRLINE.book(call.request, call.key)
    return booking.to_result(FlightBooking, flight=call.request.flight)


@activity.defn
async def cancel_flight(receipt: Receipt[BookFlight, FlightBooking]) -> Restoration:
    """Cancel the booking, reporting any fee as residue.

    Raises:
        Conflict: The booking was modified after the step. Nothing was cancelled.
    """
    call = receipt.call
    return await AIRLINE.cancel_by_key(call.request, call.key, call.undo_key)


@activity.defn
async def find_flight(call: Call[BookFlight]) -> Applied[FlightBooking] | Absent | Unknown:
    """Look up the booking by the call's idempotency key."""
    booking = await AIRLINE.find_by_key(call.key)
    return (
        Applied(result=booking.to_result(FlightBooking, flight=call.request.flight)) if booking else Absent()
    )


BOOK_FLIGHT: Tool[BookFlight, FlightBooking] = Tool(
    name="flights.book",
    description="Book seats on a flight. The undo cancels the booking; the airline may charge a fee.",
    forward=book_flight,
    compensate=cancel_flight,
    lookup=find_flight,
    system=identify_by_url("flights_url"),  # a worker with another airline does not undo the step
    is_reversible=True,
    quick=True,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=12),
    max_provider_delay=timedelta(seconds=3),
    classify_error=classify_booking_error,
)

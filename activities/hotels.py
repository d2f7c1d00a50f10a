"""The hotel bookings as `Tool`s, for plans and agents.

`hotel_stays.py` has the same steps as plain activities.
"""

from datetime import timedelta

from temporalio import activity

from activities._bookings import classify_booking_error
from activities._http import identify_by_url
from activities.hotel_stays import BLIND_SUPPLIER, SUPPLIER, BookRoom, RoomBooking
from rescind import Absent, Applied, Call, Receipt, Repeat, Restoration, Tool, Unknown

__all__ = [
    "BOOK_ROOM",
    "BOOK_ROOM_BLIND",
    "BookRoom",
    "RoomBooking",
    "book_room",
    "book_room_blind",
    "cancel_room",
    "cancel_room_blind",
    "find_room",
]


@activity.defn
async def book_room(call: Call[BookRoom]) -> RoomBooking:
    """Book the rooms. The supplier deduplicates requests by idempotency key."""
    booking = await SUPPLIER.book(call.request, call.key)
    return booking.to_result(RoomBooking, hotel=call.request.hotel)


@activity.defn
async def cancel_room(receipt: Receipt[BookRoom, RoomBooking]) -> Restoration:
    """Cancel the booking, reporting any fee as residue.

    Raises:
        Conflict: The booking was modified after the step. Nothing was cancelled.
    """
    call = receipt.call
    return await SUPPLIER.cancel_by_key(call.request, call.key, call.undo_key)


@activity.defn
async def find_room(call: Call[BookRoom]) -> Applied[RoomBooking] | Absent | Unknown:
    """Look up the booking by the call's idempotency key."""
    booking = await SUPPLIER.find_by_key(call.key)
    return Applied(result=booking.to_result(RoomBooking, hotel=call.request.hotel)) if booking else Absent()


BOOK_ROOM: Tool[BookRoom, RoomBooking] = Tool(
    name="hotels.book",
    description="Book a hotel room. The undo cancels the booking; the hotel may charge a fee.",
    forward=book_room,
    compensate=cancel_room,
    lookup=find_room,
    system=identify_by_url("hotels_url"),
    is_reversible=True,
    quick=True,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=12),
    max_provider_delay=timedelta(seconds=3),
    classify_error=classify_booking_error,
)


@activity.defn
async def book_room_blind(call: Call[BookRoom]) -> RoomBooking:
    """Book the rooms with a supplier that does not deduplicate, so the request is sent only once."""
    booking = await BLIND_SUPPLIER.book(call.request, None)
    return booking.to_result(RoomBooking, hotel=call.request.hotel)


@activity.defn
async def cancel_room_blind(receipt: Receipt[BookRoom, RoomBooking]) -> Restoration:
    """Cancel the booking by its reference. This supplier has no lookup, so later changes go undetected."""
    return await BLIND_SUPPLIER.cancel_by_reference(receipt.result.booking)


BOOK_ROOM_BLIND: Tool[BookRoom, RoomBooking] = Tool(
    name="hotels.book_blind",
    description=(
        "Book a hotel room with a supplier that cannot look up bookings. The undo cancels the booking; the hotel may "
        "charge a fee."
    ),
    forward=book_room_blind,
    compensate=cancel_room_blind,
    lookup=None,  # the supplier has none, so an operator decides about an unknown outcome
    system=identify_by_url("hotels_url"),
    is_reversible=True,
    quick=True,
    repeat=Repeat.NEVER,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=12),
    classify_error=classify_booking_error,
)

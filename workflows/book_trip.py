"""Books a flight and rooms, pays for them if the input has a payment, and emails a confirmation."""

import asyncio
from datetime import timedelta

from pydantic import ValidationError
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.airline_seats import book_seats
    from activities.hotel_stays import RoomBooking, book_blind_stay, book_stay
    from activities.operations import NOTICES
    from activities.payments import TRANSFER_MONEY
    from activities.smtp_emails import SEND_EMAIL, SendEmail
    from workflows.models import Booked, Trip

OPTIONS = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=10),
    retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=500), maximum_attempts=4),
)


@workflow.defn(failure_exception_types=[ValidationError])  # bad input fails the workflow, not just its task
class BookTrip:
    """Books a trip. A failed step undoes the bookings, unless they are paid for: then it waits for an operator."""

    @workflow.run
    async def run(self, trip: Trip) -> Booked:
        """Each step goes on a stack. Without a commit, the block's `finally` undoes them in reverse, with retries."""
        trip.require()  # rejects an impossible date or a mistyped IBAN
        async with Saga(
            locks=[("trips", trip.trip)],
            reference=f"Trip {trip.trip}",
            on_failure=NOTICES,
            pivot=TRANSFER_MONEY if trip.payment else None,  # a trip that is paid for is not rolled back
            approved=[TRANSFER_MONEY],  # or else it would wait for two approvers
            once=bool(trip.payment),  # a restart under the same workflow ID must not pay again
        ) as saga:
            flight = await workflow.execute_activity(book_seats, trip.flight, **OPTIONS)  # undo: cancel_seats
            rooms = await _book_rooms(trip)  # undo: cancel_stay or cancel_blind_stay
            if trip.payment:
                await saga.step(TRANSFER_MONEY, trip.payment, name="pay")  # has no undo
            email = _build_confirmation_email(trip, flight.booking, rooms)
            sent = await saga.step(SEND_EMAIL, email, name="send_email")  # undo: correct_email
            await saga.commit()  # becomes final when the workflow completes
        bookings = [room.booking for room in rooms]
        return Booked(trip=trip.trip, flight=flight.booking, rooms=bookings, message_id=sent.message_id)


async def _book_rooms(trip: Trip) -> list[RoomBooking]:
    """Book all rooms concurrently. If one fails, the saga waits for the others before undoing them."""
    with_lookup = [workflow.execute_activity(book_stay, room, **OPTIONS) for room in trip.hotels]
    without_lookup = [
        workflow.execute_activity(book_blind_stay, room, **OPTIONS) for room in trip.blind_hotels
    ]
    return await asyncio.gather(*with_lookup, *without_lookup)


def _build_confirmation_email(trip: Trip, flight: str, rooms: list[RoomBooking]) -> SendEmail:
    # This text is part of the request digest: changing it would break a reset of an existing run.
    stays = "\n".join(f"- {room.hotel}: {room.booking}" for room in rooms)
    return SendEmail(
        to=trip.email,
        subject=f"Your trip {trip.trip} is booked",
        text=f"Your trip {trip.trip} is booked.\n\nFlight {trip.flight.flight}: {flight}\nHotels:\n{stays}",
        correction=f"Your trip {trip.trip} is not booked after all: the flight {flight} and the hotels are given back.",
    )


__all__ = ["OPTIONS", "BookTrip", "Booked", "Trip"]

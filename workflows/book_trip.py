"""Example saga that books a trip with several suppliers, by calling plain activities that are declared undoable."""

import asyncio
from datetime import timedelta
from typing import Annotated, Self

from pydantic import BaseModel, Field, ValidationError, model_validator
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.airline_seats import BookFlight, book_seats
    from activities.hotel_stays import BookRoom, RoomBooking, book_blind_stay, book_stay
    from activities.operations import NOTICES
    from activities.payments import TRANSFER_MONEY, TransferMoney
    from activities.smtp_emails import SEND_EMAIL, Address, SendEmail
    from workflows._compat import TripBase, book_with_tools, is_earlier_input
    from workflows._input import ValidatedInput

OPTIONS = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=10),
    retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=500), maximum_attempts=4),
)


class Trip(ValidatedInput, TripBase):
    """The input of `BookTrip`. To write one by hand, copy `paid_trip.json`, which selects the current booking steps.

    Attributes:
        trip: The business reference of the trip.
        email: The recipient of the confirmation.
        flight: The flight to book.
        hotels: Rooms to book at the supplier that has a lookup API.
        blind_hotels: Rooms to book at the supplier that has none.
        payment: A bank transfer that pays for the bookings. It is the saga's pivot, or point of no return.
    """

    trip: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["trip-17"])]
    email: Address
    flight: BookFlight
    hotels: list[BookRoom] = Field(default_factory=list[BookRoom])
    blind_hotels: list[BookRoom] = Field(default_factory=list[BookRoom])
    payment: TransferMoney | None = None

    @model_validator(mode="after")
    def _require_room(self) -> Self:
        if not (self.hotels or self.blind_hotels):
            raise ValueError("at least one room is required in hotels or blind_hotels")
        return self


class Booked(BaseModel):
    """The result of `BookTrip`: the booking references and the ID of the confirmation email."""

    trip: str
    flight: str
    rooms: list[str]
    message_id: str


# Fail the workflow on invalid input instead of retrying the workflow task.
@workflow.defn(failure_exception_types=[ValidationError])
class BookTrip:
    """Books a flight and rooms, pays if the input has a payment, and emails a confirmation."""

    @workflow.run
    async def run(self, trip: Trip) -> Booked:
        """Book the trip, and notify the operations team if it fails.

        Any failure rolls back an unpaid trip, even an email whose outcome is unknown. A paid trip keeps its bookings
        and waits for an operator.

        Raises:
            ActivityError: A booking failed and all other steps were undone.
            SagaUndone: The same, if the step that failed is a `Tool`.
            UndoIncomplete: A step failed and some effects may remain. The report lists them.
        """
        trip.require()
        async with Saga(
            locks=[("trips", trip.trip)],
            reference=f"Trip {trip.trip}",
            on_failure=NOTICES,
            pivot=TRANSFER_MONEY if trip.payment else None,  # a trip that is paid for is not rolled back
            approved=[TRANSFER_MONEY],  # or else it would wait for two approvers
            once=bool(trip.payment),  # a restart under the same workflow ID must not pay again
        ) as saga:
            if is_earlier_input(trip):  # it keeps the booking steps that it always had
                flight, rooms = await book_with_tools(saga, trip)
            else:
                flight = await workflow.execute_activity(book_seats, trip.flight, **OPTIONS)
                rooms = await _book_rooms(trip)
            if trip.payment:
                await saga.step(TRANSFER_MONEY, trip.payment, name="pay")
            mail = await saga.step(
                SEND_EMAIL, _build_confirmation_email(trip, flight.booking, rooms), name="send_email"
            )
            # This commit becomes final when the workflow completes. If more work follows, pass `final=True`.
            await saga.commit()
        return Booked(
            trip=trip.trip,
            flight=flight.booking,
            rooms=[room.booking for room in rooms],
            message_id=mail.message_id,
        )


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

"""Example saga that books a trip with several suppliers, by calling plain activities that are declared undoable."""

import asyncio
from datetime import timedelta
from typing import Annotated, Self

from pydantic import BaseModel, Field, ValidationError, model_validator
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.airline_seats import BookFlight, FlightBooking, book_seats
    from activities.hotel_stays import BookRoom, RoomBooking, book_blind_stay, book_stay
    from activities.operations import NOTICES
    from activities.smtp_emails import SEND_EMAIL, Address, SendEmail
    from workflows._compat import TripBase, keep_compatible
    from workflows._input import ValidatedInput

OPTIONS = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=10),
    retry_policy=RetryPolicy(initial_interval=timedelta(milliseconds=500), maximum_attempts=4),
)


class Trip(ValidatedInput, TripBase):
    """The input of `BookTrip`.

    Attributes:
        trip: The business reference of the trip.
        email: The recipient of the confirmation.
        flight: The flight to book.
        hotels: Rooms to book at the supplier that has a lookup API.
        blind_hotels: Rooms to book at the supplier that has none.
    """

    trip: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["trip-17"])]
    email: Address
    flight: BookFlight
    hotels: list[BookRoom] = Field(default_factory=list[BookRoom])
    blind_hotels: list[BookRoom] = Field(default_factory=list[BookRoom])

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
@keep_compatible  # may replace the two booking methods, so add your own steps to `run`
class BookTrip:
    """Books a flight, books rooms concurrently and emails a confirmation. Any failure rolls back all steps."""

    @workflow.run
    async def run(self, trip: Trip) -> Booked:
        """Book the trip, and notify the operations team if it fails.

        If the outcome of the final email is unknown, the flight and rooms are still cancelled.

        Raises:
            ActivityError: A booking failed and all other steps were undone.
            SagaUndone: The same, if the step that failed is a `Tool`.
            UndoIncomplete: A step failed and some effects may remain. The report lists them.
        """
        trip.require()
        locks = [("trips", trip.trip)]
        async with Saga(locks=locks, reference=f"Trip {trip.trip}", on_failure=NOTICES) as saga:
            flight = await self._book_flight(trip)
            rooms = await self._book_rooms(trip)
            mail = await saga.step(
                SEND_EMAIL, _build_confirmation_email(trip, flight.booking, rooms), name="send_email"
            )
            await saga.commit()
        return Booked(
            trip=trip.trip,
            flight=flight.booking,
            rooms=[room.booking for room in rooms],
            message_id=mail.message_id,
        )

    async def _book_flight(self, trip: Trip) -> FlightBooking:
        return await workflow.execute_activity(book_seats, trip.flight, **OPTIONS)

    async def _book_rooms(self, trip: Trip) -> list[RoomBooking]:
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

"""Keeps `BookTrip` compatible with 0.4.0 and earlier, which booked with `Tool`s. A new workflow needs none of this."""

import asyncio

from activities.flights import BOOK_FLIGHT, BookFlight, FlightBooking
from activities.hotels import BOOK_ROOM, BOOK_ROOM_BLIND, BookRoom, RoomBooking
from rescind import Saga
from rescind._core.saga._saga import get_saga_context


def always_raise_saga_undone(saga: Saga) -> None:
    """Keep the failure that callers expect. A saga that has run only plain activities raises their `ActivityError`."""
    get_saga_context(saga).wraps_errors = True


async def book_with_tools(
    saga: Saga, flight: BookFlight, hotels: list[BookRoom], blind_hotels: list[BookRoom]
) -> tuple[FlightBooking, list[RoomBooking]]:
    """Book the flight and then the rooms, with the steps that the history of an earlier release's run has."""
    booked = await saga.step(BOOK_FLIGHT, flight, name="book_flight")
    with_lookup = [saga.step(BOOK_ROOM, room, name="book_room") for room in hotels]
    without_lookup = [saga.step(BOOK_ROOM_BLIND, room, name="book_room") for room in blind_hotels]
    return booked, await asyncio.gather(*with_lookup, *without_lookup)

"""Books a trip of version 1, with the `Tool`s that 0.4.0 and earlier used. A new workflow needs none of this."""

import asyncio

from activities.flights import BOOK_FLIGHT, BookFlight, FlightBooking
from activities.hotels import BOOK_ROOM, BOOK_ROOM_BLIND, BookRoom, RoomBooking
from rescind import Saga


async def book_with_tools(
    saga: Saga, flight: BookFlight, hotels: list[BookRoom], blind_hotels: list[BookRoom]
) -> tuple[FlightBooking, list[RoomBooking]]:
    """Book the flight and then the rooms, under the step names that those releases stored."""
    booked = await saga.step(BOOK_FLIGHT, flight, name="book_flight")
    with_lookup = [saga.step(BOOK_ROOM, room, name="book_room") for room in hotels]
    without_lookup = [saga.step(BOOK_ROOM_BLIND, room, name="book_room") for room in blind_hotels]
    return booked, await asyncio.gather(*with_lookup, *without_lookup)

"""What the callers and running workflows of earlier releases need. A new workflow needs none of this."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypeVar

from pydantic import BaseModel, SerializerFunctionWrapHandler, model_serializer
from temporalio import workflow

from activities.flights import BOOK_FLIGHT, FlightBooking
from activities.hotels import BOOK_ROOM, BOOK_ROOM_BLIND, RoomBooking
from rescind import Saga
from rescind._core.saga._saga import get_current_saga

if TYPE_CHECKING:
    from workflows.book_trip import Trip

ResultT = TypeVar("ResultT")
WorkflowT = TypeVar("WorkflowT")
_Method: TypeAlias = Callable[[object, "Trip"], Awaitable[ResultT]]

NEW_TRIP_FIELDS = {"version": 2}
"""What the flags of `starter.py trip` add to the input."""


class TripBase(BaseModel):
    """The part of a trip's input that selects its booking steps.

    Attributes:
        version: 2 books with plain activities, and 1 with the `Tool`s of 0.4.0 and earlier, whose input had no such
            field. Only the input can decide this. A reset would turn a patch on, and the trip would then book again
            under other step names.
    """

    version: Literal[1, 2] = 1

    @model_serializer(mode="wrap")
    def _omit_version_1(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Keep the input readable for workers of 0.4.0, which reject unknown fields."""
        return {name: value for name, value in serialize(self).items() if (name, value) != ("version", 1)}


def keep_compatible(book_trip: type[WorkflowT]) -> type[WorkflowT]:
    """Make a trip of version 1 book with `Tool`s, under the step names that its release stored.

    Only the two booking methods are replaced, so a step that is added to `run` is part of every trip.
    """
    for name, with_tools in (("_book_flight", _book_flight), ("_book_rooms", _book_rooms)):
        setattr(book_trip, name, _select_by_version(getattr(book_trip, name), with_tools))
    return book_trip


def _select_by_version(
    method: _Method[ResultT], with_tools: Callable[[Saga, "Trip"], Awaitable[ResultT]]
) -> _Method[ResultT]:
    @wraps(method)
    async def book(self: object, trip: "Trip") -> ResultT:
        if trip.version != 1:
            return await method(self, trip)
        saga = get_current_saga()
        assert saga is not None  # noqa: S101  (`run` books inside its block)
        return await with_tools(saga, trip)

    return book


async def _book_flight(saga: Saga, trip: "Trip") -> FlightBooking:
    return await saga.step(BOOK_FLIGHT, trip.flight, name="book_flight")


async def _book_rooms(saga: Saga, trip: "Trip") -> list[RoomBooking]:
    with_lookup = [saga.step(BOOK_ROOM, room, name="book_room") for room in trip.hotels]
    without_lookup = [saga.step(BOOK_ROOM_BLIND, room, name="book_room") for room in trip.blind_hotels]
    return await asyncio.gather(*with_lookup, *without_lookup)


def should_reject_invalid_input() -> bool:
    """Return False while replaying a run that started before workflows validated their input."""
    return workflow.patched("input-as-on-the-command-line")  # stored patch ID

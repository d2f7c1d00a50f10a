"""A trip whose hotel booking and cancellation each make two requests, with keys made from the trip's ID."""

from datetime import timedelta
from functools import partial
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Applied, Saga, undoable
from tests.system.applications.program import Declined, Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=30), "retry_policy": RETRIES}


@activity.defn
async def book_hotel(trip: str) -> str:
    await post(trip, "payments", key=f"{trip}-pay", amount=300)
    return await post(trip, "rooms", key=f"{trip}-room")


@activity.defn
async def cancel_hotel(trip: str) -> None:
    await post(trip, "cancellations", key=f"{trip}-cancel", reverses=f"{trip}-room")
    await post(trip, "refunds", key=f"{trip}-refund", reverses=f"{trip}-pay")


@activity.defn
async def book_flight(trip: str, flight: str) -> str:
    return await post(trip, "flights", key=f"{trip}-flight", flight=flight)


@activity.defn
async def cancel_flight(trip: str) -> None:
    await post(trip, "voids", key=f"{trip}-void", reverses=f"{trip}-flight")


async def find_room(trip: str) -> str | None:
    return await find(trip, "rooms", status="active")


async def find_room_or_payment(trip: str) -> str | Applied[str] | None:
    if room := await find_room(trip):
        return room
    payment = await find(trip, "payments", status="active")
    return Applied(result=payment, partial=True) if payment else None


async def find_flight(trip: str) -> str | None:
    return await find(trip, "flights", status="active")


def declare(find_hotel: Any, **options: Any) -> None:
    options |= {"idempotent": True, "lookup_by_key": False, "effect_id": lambda args, _: args.trip}
    undoable(book_hotel, undo=cancel_hotel, lookup=find_hotel, **options)
    undoable(book_flight, undo=cancel_flight, lookup=find_flight, rejected=[Declined], **options)


@workflow.defn
class TripByHand:
    """Cancels the hotel if there is no flight."""

    @workflow.run
    async def run(self, trip: str, flight: str) -> None:
        await workflow.execute_activity(book_hotel, trip, **OPTIONS)
        try:
            await workflow.execute_activity(book_flight, args=[trip, flight], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(cancel_hotel, trip, **OPTIONS)
            raise


@workflow.defn
class Trip:
    """Books both or neither."""

    @workflow.run
    async def run(self, trip: str, flight: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(book_hotel, trip, **OPTIONS)
            await workflow.execute_activity(book_flight, args=[trip, flight], **OPTIONS)
            await saga.commit()


PROGRAM = Program(
    activities=[book_hotel, cancel_hotel, book_flight, cancel_flight],
    by_hand=TripByHand,
    with_rescind=Trip,
    declarations={
        "first": partial(declare, find_room),
        "manual": partial(declare, find_room_or_payment, undoes_remainder=True),
    },
    stories={"booked": Story(("LH1",), completes=True), "sold out": Story(("LH2",), completes=False)},
    declines=lambda entry: entry.get("flight") == "LH2",
    is_right=all_or_nothing(payments="refunds", rooms="cancellations", flights="voids"),
)

"""Small workflows, each with one thing that a check of a saga has to cope with."""

import asyncio

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError, FailureError

from tests.rescind.testing.trips import Trip, close, do, drop, make, snapshot_trip


@activity.defn
def use_up(trip: Trip) -> None:
    """Fails where the trip is there already."""
    if snapshot_trip(trip):
        raise ApplicationError("this trip has been booked before", non_retryable=True)
    make(trip.file, "trip")


@workflow.defn
class BookOnce:
    """Its input can be used once."""

    @workflow.run
    async def run(self, trip: Trip) -> None:
        await do(use_up, trip)
        await do(close, trip.file)


@workflow.defn
class BookTogether:
    """Steps side by side, a child workflow, a timer's loop, and a person's word."""

    def __init__(self) -> None:
        self.agreed = False

    @workflow.signal
    def agree(self) -> None:
        self.agreed = True

    @workflow.run
    async def run(self, trip: Trip, names: list[str]) -> None:
        try:
            await asyncio.gather(*(do(make, trip.file, name) for name in names))
            await workflow.execute_child_workflow(BookOne.run, args=[trip, "child"])
            await workflow.wait_condition(lambda: self.agreed)
            await do(close, trip.file)
        except FailureError:
            for name in [*names, "child"]:
                await do(drop, trip.file, name)
            raise


@workflow.defn
class BookOne:
    """One thing in a workflow of its own."""

    @workflow.run
    async def run(self, trip: Trip, name: str) -> None:
        await do(make, trip.file, name)


@activity.defn
def add(trip: Trip) -> None:
    """Not idempotent: one more each time."""
    make(trip.file, f"item {len(snapshot_trip(trip))}")


@workflow.defn
class AddOne:
    """A step that must not be done twice."""

    @workflow.run
    async def run(self, trip: Trip) -> None:
        await do(add, trip)

"""A trip booked by hand: each activity and its undo are right, and the saga made of them has the mistake asked for."""

import asyncio
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, FailureError

TIMEOUT = timedelta(seconds=30)
TRIES = RetryPolicy(maximum_attempts=3)


class Mistake(StrEnum):
    """What no test of a single activity finds."""

    NONE = "none"
    CHANGED = "a later step changes what an earlier one made"
    STALE = "an undo is given an argument that is stale"
    MEETS = "an undo meets what another one has left"
    OUTSIDE = "a step stands outside of the block"
    WRONG_ONE = "the undo of one thing is that of another"


@dataclass
class Trip:
    """Where it is written, and what is wrong with the saga."""

    file: str
    mistake: Mistake = Mistake.NONE


def run_query(file: str, statement: str, *values: object) -> list[tuple[Any, ...]]:
    with closing(sqlite3.connect(file, timeout=30, isolation_level=None)) as opened:
        opened.execute("create table if not exists thing (name text primary key)")
        return opened.execute(statement, values).fetchall()


def snapshot_trip(trip: Trip) -> list[str]:
    """What there is of a trip."""
    return [name for (name,) in run_query(trip.file, "select name from thing order by rowid")]


@activity.defn
def make(file: str, name: str) -> None:
    run_query(file, "insert or ignore into thing values (?)", name)


@activity.defn
def drop(file: str, name: str) -> None:
    if run_query(file, "select 1 from thing where name like ? || '/%'", name):
        raise ApplicationError(f"{name} is not empty", non_retryable=True)
    run_query(file, "delete from thing where name = ?", name)


@activity.defn
def book_seat(file: str, wish: str) -> str:
    make(file, f"{wish} 14")
    return f"{wish} 14"


@activity.defn
def upgrade(file: str, room: str, suite: str) -> None:
    run_query(file, "update thing set name = ? where name = ?", suite, room)


@activity.defn
def close(file: str) -> None:
    """Nothing is left to be done."""


ACTIVITIES: list[Callable[..., Any]] = [make, drop, book_seat, upgrade, close]


async def do(function: Any, *arguments: object) -> Any:
    return await workflow.execute_activity(
        function, args=arguments, start_to_close_timeout=TIMEOUT, retry_policy=TRIES
    )


@workflow.defn
class BookTrip:
    """Visa, documents, seat, room and two trains, all of it or nothing."""

    @workflow.run
    async def run(self, trip: Trip) -> None:
        self.file, self.undos = trip.file, list[str]()
        if trip.mistake is Mistake.OUTSIDE:
            await do(make, trip.file, "visa")
        try:
            if trip.mistake is not Mistake.OUTSIDE:
                await self.make("visa", undo="visa")
            await self.book(trip.mistake)
        except FailureError, asyncio.CancelledError:
            for name in self.undos if trip.mistake is Mistake.MEETS else reversed(self.undos):
                await do(drop, trip.file, name)
            raise

    async def book(self, mistake: Mistake) -> None:
        for name in ("folder", "folder/tickets", "room"):
            await self.make(name, undo=name)
        seat = await do(book_seat, self.file, "seat")
        self.undos.append("seat" if mistake is Mistake.STALE else seat)
        self.undos.append("room" if mistake is Mistake.CHANGED else "suite")
        await do(upgrade, self.file, "room", "suite")
        for train in ("train there", "train back"):
            await self.make(train, undo="train there" if mistake is Mistake.WRONG_ONE else train)
        await do(close, self.file)

    async def make(self, name: str, *, undo: str) -> None:
        self.undos.append(undo)
        await do(make, self.file, name)

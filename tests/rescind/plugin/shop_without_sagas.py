"""An application that has nothing to do with sagas: loose types, heartbeats, signals and errors with details."""

import asyncio
from dataclasses import dataclass, field
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

SOON: dict[str, Any] = {
    "start_to_close_timeout": timedelta(seconds=60),
    "retry_policy": RetryPolicy(initial_interval=timedelta(milliseconds=10), maximum_attempts=3),
}


@dataclass
class Bill:
    """Whole cents."""

    cents: int
    notes: list[str] = field(default_factory=list)


@activity.defn
async def price(articles: list[str], rate: float) -> int:
    """Answers with a half cent, which its own annotation does not allow."""
    return len(articles) * rate  # type: ignore[return-value]


@activity.defn
def bill(cents: int, note: str = "paid") -> dict[str, Any]:
    """Goes on where the attempt before has stopped, and knows more than its caller."""
    done = list(activity.info().heartbeat_details)
    activity.heartbeat("half")
    if not done:
        raise ConnectionError("not yet")
    return {"cents": cents + 0.5, "notes": [note, *done], "more": [1, 2]}


@activity.defn
async def where(address: str) -> str:
    """An address as text."""
    return address


@activity.defn
async def refuse(why: str) -> None:
    """Fails for good, with details."""
    raise ApplicationError(why, {"code": 7}, [1.5], type="Declined", non_retryable=True)


@workflow.defn
class Shop:
    """A workflow that the application had before."""

    def __init__(self) -> None:
        self._notes = list[str]()

    @workflow.signal
    def add(self, note: str) -> None:
        """Take a note."""
        self._notes.append(note)

    @workflow.run
    async def run(self, articles: list[str], fails: bool = False) -> Bill:
        """Make out a bill, and sleep over it."""
        await workflow.wait_condition(lambda: bool(self._notes))
        cents = await workflow.execute_activity(price, args=[articles, 12.5], **SOON)
        made = await workflow.execute_activity(
            "bill", cents, result_type=Bill, heartbeat_timeout=timedelta(seconds=60), **SOON
        )
        made.notes += [f"{await workflow.execute_local_activity(where, '10.0.0.1', **SOON)}", *self._notes]
        await asyncio.sleep(0.01)
        if fails:
            await workflow.execute_activity(refuse, "no", **SOON)
        return made


@workflow.defn
class Locate:
    """One whose values only the application's own converter reads."""

    @workflow.run
    async def run(self, address: str) -> bool:
        """Whether an address arrives as one."""
        found = await workflow.execute_activity("where", address, result_type=IPv4Address, **SOON)
        return isinstance(found, IPv4Address)

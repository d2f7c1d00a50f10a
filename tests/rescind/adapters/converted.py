"""An application for Temporal's sandbox, with a hand-written saga and with the same calls in a saga block."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, FailureError

from rescind import Saga, saga_part, undoable

BOOKED: dict[str, list[str]] = defaultdict(list)
"""What each guest has. A guest whose name ends with a kind of booking is declined that one."""


def book(kind: str, guest: str) -> None:
    if guest.endswith(kind):
        raise ApplicationError(f"the {kind} is declined", type="Declined", non_retryable=True)
    BOOKED[guest].append(kind)


@activity.defn
async def reserve_seat(guest: str, _row: int) -> None:
    book("seat", guest)


@activity.defn
async def release_seat(guest: str) -> None:
    BOOKED[guest] = [kind for kind in BOOKED[guest] if kind != "seat"]


@dataclass
class Badge:
    """A result that the compensation needs."""

    guest: str


class Printer:
    """Its activities are methods."""

    @activity.defn
    async def print_badge(self, guest: str) -> Badge:
        book("badge", guest)
        return Badge(guest)

    @activity.defn
    async def shred_badge(self, badge: Badge) -> None:
        BOOKED[badge.guest].remove("badge")


@activity.defn
async def send_welcome(guest: str) -> None:
    book("mail", guest)


@activity.defn
async def hand_over_key(guest: str) -> None:
    book("key", guest)


printer = Printer()
ACTIVITIES = [
    reserve_seat,
    release_seat,
    printer.print_badge,
    printer.shred_badge,
    send_welcome,
    hand_over_key,
]

undoable(
    reserve_seat,
    undo="release_seat",
    undo_if_unsure=True,
    rejected=["Declined"],
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)
undoable(
    Printer.print_badge,
    undo=Printer.shred_badge,
    undo_args=lambda _, badge: [badge],
    refused=["Declined"],
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)


def call(function: Any, *args: Any) -> Any:
    policy = RetryPolicy(initial_interval=timedelta(milliseconds=50), maximum_attempts=3)
    return workflow.execute_activity(
        function, args=args, start_to_close_timeout=timedelta(minutes=1), retry_policy=policy
    )


@saga_part
@workflow.defn
class IssueBadge:
    """A child workflow whose step belongs to its parent's saga."""

    @workflow.run
    async def run(self, guest: str) -> Badge:
        return await call(Printer.print_badge, guest)


async def invite(guest: str, undos: list[Any]) -> None:
    """Make the calls of both sagas. Only the hand-written one reads `undos`."""
    await call(reserve_seat, guest, 7)
    undos.append((release_seat, guest))
    undos.append((Printer.shred_badge, await workflow.execute_child_workflow(IssueBadge.run, guest)))
    await call(send_welcome, guest)


@workflow.defn
class InviteByHand:
    """Runs its list of compensations if a call fails."""

    @workflow.run
    async def run(self, guest: str) -> None:
        undos = list[Any]()
        try:
            await invite(guest, undos)
        except FailureError:
            for undo, argument in reversed(undos):
                await call(undo, argument)
            raise


@workflow.defn
class Invite:
    """Makes the same calls in a saga block."""

    @workflow.run
    async def run(self, guest: str) -> None:
        async with Saga() as saga:
            await invite(guest, [])
            await saga.commit()


@workflow.defn
class Apologise:
    """Completes even if its saga was undone."""

    @workflow.run
    async def run(self, guest: str) -> str:
        try:
            async with Saga() as saga:
                await call(reserve_seat, guest, 7)
                await call(send_welcome, guest)
                await call(hand_over_key, guest)
                await saga.commit()
        except ActivityError:
            return "sorry"
        return "welcome"

"""An application as people write it with plain Temporal: a guest comes to a congress, with all of it or nothing."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from tests.rescind.adapters import providers

SOON = timedelta(seconds=5)
TRIES = RetryPolicy(
    initial_interval=timedelta(milliseconds=100), maximum_attempts=3, non_retryable_error_types=["Declined"]
)


@dataclass
class Guest:
    """Who comes."""

    name: str
    nights: int


@dataclass
class Badge:
    """What the printer has made."""

    number: int
    guest: str


@activity.defn
def reserve_seat(guest: str, row: int, number: int = 1) -> None:
    """Reserve a seat."""
    providers.make("seat", guest)


@activity.defn
def release_seat(guest: str) -> None:
    """Give it back."""
    providers.unmake("seat", guest)


@activity.defn
async def charge(guest: str, cents: int) -> int:
    """Charge the guest's card."""
    return await asyncio.to_thread(providers.make, "payment", guest)


@activity.defn
async def refund(guest: str) -> None:
    """Pay it back."""
    await asyncio.to_thread(providers.unmake, "payment", guest)


class Printer:
    """Prints badges."""

    @activity.defn
    def print_badge(self, guest: Guest) -> Badge:
        """Print a badge."""
        return Badge(providers.make("badge", guest.name), guest.name)

    @activity.defn
    def shred_badge(self, badge: Badge) -> None:
        """Shred it."""
        assert badge.number > 0
        providers.unmake("badge", badge.guest)


@activity.defn
async def book_room(guest: str, nights: int) -> int:
    """Book a hotel room."""
    return await asyncio.to_thread(providers.make, "room", guest)


@activity.defn
async def cancel_room(guest: str) -> None:
    """Cancel it."""
    await asyncio.to_thread(providers.unmake, "room", guest)


@activity.defn
def send_welcome(guest: Guest, payment: int, badge: Badge) -> None:
    """Write to the guest, which nobody can take back."""
    assert (guest.name, payment > 0) == (badge.guest, True)
    providers.make("mail", guest.name)


printer = Printer()
ACTIVITIES = [
    reserve_seat,
    release_seat,
    charge,
    refund,
    printer.print_badge,
    printer.shred_badge,
    book_room,
    cancel_room,
    send_welcome,
]


@workflow.defn
class Lodge:
    """The part of it that the hotel desk does."""

    @workflow.run
    async def run(self, guest: Guest) -> int:
        """Book the room."""
        return await workflow.execute_activity(
            book_room, args=[guest.name, guest.nights], start_to_close_timeout=SOON, retry_policy=TRIES
        )


async def invite(guest: Guest, undos: list[tuple[Any, Any]]) -> int:
    """The calls of both workflows; `undos` is what the one without Rescind needs."""
    undos.append((release_seat, guest.name))
    await workflow.execute_activity(
        reserve_seat, args=[guest.name, 7], start_to_close_timeout=SOON, retry_policy=TRIES
    )
    undos.append((refund, guest.name))
    payment = await workflow.execute_activity(
        charge, args=[guest.name, 4200], start_to_close_timeout=SOON, retry_policy=TRIES
    )
    undos.append((cancel_room, guest.name))
    await workflow.execute_child_workflow(Lodge.run, guest, id=f"{guest.name}/room")
    badge = await workflow.execute_activity_method(
        Printer.print_badge, guest, start_to_close_timeout=SOON, retry_policy=TRIES
    )
    undos.append((Printer.shred_badge, badge))
    await workflow.execute_activity(
        send_welcome, args=[guest, payment, badge], start_to_close_timeout=SOON, retry_policy=TRIES
    )
    return payment


@workflow.defn
class InviteByHand:
    """The saga by hand: a list of undos, which run where something fails."""

    @workflow.run
    async def run(self, guest: Guest) -> int:
        """Invite a guest."""
        undos = list[tuple[Any, Any]]()
        try:
            return await invite(guest, undos)
        except (FailureError, asyncio.CancelledError):
            for undo, argument in reversed(undos):
                await workflow.execute_activity(undo, argument, start_to_close_timeout=SOON)
            raise

"""Habits by hand: an answer that its annotation does not allow, a call that does more each time, work after a saga."""

from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Saga, undoable

with workflow.unsafe.imports_passed_through():
    from tests.rescind.adapters import providers

CUT = "caf\ud83d"
"""A text that was cut within an emoji, which Temporal's own converter carries."""

SOON: dict[str, Any] = {
    "start_to_close_timeout": timedelta(seconds=5),
    "retry_policy": RetryPolicy(initial_interval=timedelta(milliseconds=50), maximum_attempts=3),
}


@activity.defn
def weigh_luggage(guest: str) -> int:
    """Answers with half a kilogram, which its own annotation does not allow."""
    providers.make("luggage", guest)
    return 12.5  # type: ignore[return-value]


@activity.defn
def hand_out(guest: str) -> None:
    """Hand the luggage out."""
    providers.unmake("luggage", guest)


@activity.defn
def rent_locker(guest: str) -> int:
    """Rents one more each time, and loses the reply of the first."""
    lockers = len(providers.stands(guest))
    number = providers.make(f"locker {lockers}", guest)
    if not lockers:
        raise ConnectionError("the connection was closed before the reply")
    return number


@activity.defn
def open_locker(guest: str) -> None:
    """Give the last one back."""
    providers.unmake(f"locker {len(providers.stands(guest)) - 1}", guest)


@activity.defn
def write_invoice(guest: str) -> None:
    """Fails for good."""
    raise ApplicationError(f"{guest} has no address", type="NoAddress", non_retryable=True)


@activity.defn
def post_luggage(guest: str) -> int:
    """Is completed from outside, by a parcel service."""
    providers.make("parcel", guest)
    activity.raise_complete_async()


@activity.defn
def stop_parcel(guest: str) -> None:
    """Call it back."""
    providers.unmake("parcel", guest)


@activity.defn
def sign_book(guest: str, words: str, stars: float) -> list[Any]:
    """Answers with what it was given."""
    providers.make("entry", guest)
    return [words, stars]


@activity.defn
def tear_out(guest: str, words: str) -> None:
    """Take the entry out, if it has these words."""
    if words == CUT:
        providers.unmake("entry", guest)


@activity.defn
def send_card(guest: str) -> None:
    """Nobody can take it back."""
    providers.make("card", guest)


@activity.defn
def return_key(guest: str) -> None:
    """The last thing that a guest does."""
    providers.make("key", guest)


ACTIVITIES = [
    sign_book,
    tear_out,
    send_card,
    return_key,
    post_luggage,
    stop_parcel,
    weigh_luggage,
    hand_out,
    rent_locker,
    open_locker,
    write_invoice,
]
undoable(weigh_luggage, undo=hand_out, undo_if_unsure=True)
undoable(rent_locker, undo=open_locker, undo_if_unsure=True, idempotent=False)

undoable(sign_book, undo=tear_out)
undoable(post_luggage, undo=stop_parcel, undo_if_unsure=True)


@workflow.defn
class Leave:
    """Answers with a text where its saga was undone, and goes on after it."""

    @workflow.run
    async def run(self, guest: str, call: str, final: bool, invoice: str) -> str:
        """Call one of the activities, and write the invoice within the saga, after it or not at all."""
        try:
            async with Saga() as saga:
                answer = await workflow.execute_activity(call, guest, result_type=int, **SOON)
                if invoice == "within":
                    await workflow.execute_activity(write_invoice, guest, **SOON)
                await saga.commit(final=final)
        except ActivityError as error:
            return f"sorry: {error.cause}"
        if invoice == "after":
            await workflow.execute_activity(write_invoice, guest, **SOON)
        return str(answer)


@workflow.defn
class Sign:
    """Gives an activity what JSON has no form for."""

    @workflow.run
    async def run(self, guest: str, fail: bool) -> str:
        """Answer with what comes back."""
        async with Saga() as saga:
            answer = await workflow.execute_activity(sign_book, args=[guest, CUT, float("nan")], **SOON)
            if fail:
                raise ApplicationError("no", non_retryable=True)
            await saga.commit()
        return repr(answer)


@workflow.defn
class Apologise:
    """Completes with a text where its saga was undone."""

    @workflow.run
    async def run(self, guest: str) -> str:
        """Weigh, write, and return the key."""
        try:
            async with Saga() as saga:
                for call in (weigh_luggage, send_card, return_key):
                    await workflow.execute_activity(call, guest, **SOON)
                await saga.commit()
        except ActivityError:
            return "sorry"
        return "goodbye"

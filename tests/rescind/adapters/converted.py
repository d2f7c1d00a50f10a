"""The same application in a saga: a line beside each activity, and a block around the calls, which stay as they are."""

from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Retries, Saga, saga_part, undoable

with workflow.unsafe.imports_passed_through():
    from tests.rescind.adapters.congress import (
        SOON,
        Badge,
        Guest,
        Lodge,
        Printer,
        book_room,
        charge,
        invite,
        refund,
        reserve_seat,
        send_welcome,
    )

undoable(
    reserve_seat,
    undo="release_seat",
    undo_args=lambda args, _: [args.guest],
    undo_if_unsure=True,
    idempotent=True,
)
undoable(
    charge,
    undo=refund,
    undo_if_unsure=True,
    idempotent=True,
    refused=["Declined"],
    late_for=timedelta(seconds=15),
    undo_retries=Retries(tries=5),
)
undoable(
    Printer.print_badge, undo=Printer.shred_badge, undo_args=lambda _, badge: [badge], refused=["Declined"]
)
undoable(
    book_room,
    undo="cancel_room",
    undo_args=lambda args, _: [args.guest],
    undo_if_unsure=True,
    idempotent=True,
)

saga_part(Lodge)


@workflow.defn
class Invite:
    """The saga with Rescind."""

    @workflow.run
    async def run(self, guest: Guest) -> int:
        """Invite a guest."""
        async with Saga() as saga:
            payment = await invite(guest, [])
            await saga.commit()
        return payment


@workflow.defn
class PayAtTheBank:
    """Its charge is done by other workers than its own."""

    @workflow.run
    async def run(self, guest: Guest) -> None:
        """Charge, and fail."""
        async with Saga():
            await workflow.execute_activity(
                charge, args=[guest.name, 4200], task_queue="bank", start_to_close_timeout=SOON
            )
            raise ApplicationError("the guest has left", type="Left", non_retryable=True)


@workflow.defn
class Greet:
    """A part of a saga that nobody can take back."""

    @workflow.run
    async def run(self, guest: Guest) -> None:
        """Write to the guest."""
        await workflow.execute_activity(
            send_welcome, args=[guest, 1, Badge(1, guest.name)], start_to_close_timeout=SOON
        )


saga_part(Greet)


@workflow.defn
class GreetAndLeave:
    """Its child does what has no undo, where that is not refused, and then it fails."""

    @workflow.run
    async def run(self, guest: Guest, undoable_only: bool) -> None:
        """Greet, and leave."""
        async with Saga(undoable_only=undoable_only):
            await workflow.execute_child_workflow(Greet.run, guest, id=f"{guest.name}/greeting")
            raise ApplicationError("the guest has left", type="Left", non_retryable=True)

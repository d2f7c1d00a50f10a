"""A ticket sale whose provider takes keys for payments but not for refunds, so the refund checks before it writes."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Saga, idempotency_key, undoable
from tests.compat.keywords import new_keywords
from tests.system.applications.program import Declined, Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=30), "retry_policy": RETRIES}


@activity.defn
async def pay_ticket(order: str) -> str:
    return await post(order, "payments", key=idempotency_key(), amount=30)


@activity.defn
async def refund_ticket(order: str, payment: str) -> None:
    if not await find(order, "credits", reverses=payment):
        await post(order, "credits", reverses=payment)


@activity.defn
async def assign_seat(order: str, seat: str) -> str:
    return await post(order, "seats", key=idempotency_key(), seat=seat)


@activity.defn
async def release_seat(order: str, assignment: str) -> None:
    await post(order, "releases", key=idempotency_key(), reverses=assignment)


async def find_payment(order: str) -> str | None:
    return await find(order, "payments", key=idempotency_key(), status="active")


async def find_seat(order: str) -> str | None:
    return await find(order, "seats", key=idempotency_key(), status="active")


def declare_at_first() -> None:
    undoable(pay_ticket, undo=refund_ticket, lookup=find_payment, idempotent=True, lookup_by_key=True)
    undoable(
        assign_seat, undo=release_seat, idempotent=True, rejected=[Declined], **new_keywords(creates=True)
    )


def declare_by_manual() -> None:
    undoable(
        pay_ticket,
        undo=refund_ticket,
        lookup=find_payment,
        idempotent=True,
        authoritative_lookup=True,
        lookup_by_key=True,
    )
    undoable(
        assign_seat,
        undo=release_seat,
        lookup=find_seat,
        idempotent=True,
        rejected=[Declined],
        lookup_by_key=True,
    )


@workflow.defn
class SellTicketByHand:
    """Refunds if the seat is taken."""

    @workflow.run
    async def run(self, order: str, seat: str) -> None:
        payment = await workflow.execute_activity(pay_ticket, order, **OPTIONS)
        try:
            await workflow.execute_activity(assign_seat, args=[order, seat], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(refund_ticket, args=[order, payment], **OPTIONS)
            raise


@workflow.defn
class SellTicket:
    """Takes the payment and assigns the seat, or does neither."""

    @workflow.run
    async def run(self, order: str, seat: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(pay_ticket, order, **OPTIONS)
            await workflow.execute_activity(assign_seat, args=[order, seat], **OPTIONS)
            await saga.commit()


PROGRAM = Program(
    activities=[pay_ticket, refund_ticket, assign_seat, release_seat],
    by_hand=SellTicketByHand,
    with_rescind=SellTicket,
    declarations={"first": declare_at_first, "manual": declare_by_manual},
    stories={"sold": Story(("A1",), completes=True), "seat taken": Story(("A2",), completes=False)},
    declines=lambda entry: entry.get("seat") == "A2",
    is_right=all_or_nothing(payments="credits", seats="releases"),
)

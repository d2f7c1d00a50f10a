"""The same order as a careful saga on plain Temporal, for comparison.

Every call and compensation is idempotent, and is retried until it has a definite outcome. A cancellation takes effect
only between steps. The saga has no locks, and nothing recovers it after a termination.
"""

import asyncio
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ActivityError, ApplicationError

with workflow.unsafe.imports_passed_through():
    from sqlalchemy import text

    from tests.system.chaos.providers import BUCKET, Address, add_latency, get_providers, record_alert

_OPTIONS = workflow.ActivityConfig(start_to_close_timeout=timedelta(seconds=20))


@activity.defn
def move_item(order: str, change: int) -> None:
    values = {"order": order, "change": change}
    with get_providers().stock.begin() as db, add_latency():
        db.execute(text("select pg_advisory_xact_lock(hashtext(:order))"), values)
        if not db.scalar(text("select 1 from moves where ord = :order and change = :change"), values):
            db.execute(text("insert into moves values (:order, :change)"), values)


@activity.defn
def set_address(customer: str, order: str) -> None:
    """The mark holds the previous address, so that a lost response or a reset does not lose it."""
    while (current := get_providers().read_address(customer)).order != order:
        get_providers().swap_address(customer, order, current, Address(order=order, mark=current.order))


@activity.defn
def restore_address(customer: str, order: str) -> None:
    while (current := get_providers().read_address(customer)).order == order:
        get_providers().swap_address(customer, order, current, Address(order=current.mark))


@activity.defn
def charge(order: str, is_declined: bool) -> None:
    """The primary key is derived from the order, so that a repeated or late call adds no payment."""
    if is_declined:
        raise ApplicationError("the card was declined", non_retryable=True)
    insert = "insert ignore into payments (id, ord, charged) values (crc32(:order), :order, unix_timestamp(now(6)))"
    with add_latency(), get_providers().payments.begin() as db:
        db.execute(text(insert), {"order": order})


@activity.defn
def refund(order: str) -> None:
    update = (
        "update payments set refunded = coalesce(refunded, unix_timestamp(now(6))) where id = crc32(:order)"
    )
    with add_latency(), get_providers().payments.begin() as db:
        db.execute(text(update), {"order": order})


@activity.defn
def put_label(order: str, is_refused: bool) -> None:
    if is_refused:
        raise ApplicationError("the courier refuses this order", non_retryable=True)
    with add_latency():
        get_providers().s3.put_object(Bucket=BUCKET, Key=f"{order}/label")


@activity.defn
def delete_label(order: str) -> None:
    with add_latency():
        get_providers().s3.delete_object(Bucket=BUCKET, Key=f"{order}/label")


@activity.defn
def alert_operator(order: str) -> None:
    record_alert(order, ["unfinished"], f"{order} stopped after its payment")


ACTIVITIES = [
    move_item,
    set_address,
    restore_address,
    charge,
    refund,
    put_label,
    delete_label,
    alert_operator,
]


@workflow.defn(name="Order")
class OrderByHand:
    """Runs the saga in a task that no cancellation reaches."""

    def __init__(self) -> None:
        self._is_cancelled = False

    @workflow.run
    async def run(self, order: str, customer: str, ending: str, has_pivot: bool) -> None:
        task = asyncio.create_task(self._run_saga(order, customer, ending, has_pivot))
        while not task.done():
            try:
                await asyncio.shield(task)
            except asyncio.CancelledError:
                self._is_cancelled = True
        task.result()

    async def _run_saga(self, order: str, customer: str, ending: str, has_pivot: bool) -> None:
        steps = [
            (move_item, [order, 1], move_item, [order, -1]),
            (set_address, [customer, order], restore_address, [customer, order]),
            (charge, [order, ending == "decline"], refund, [order]),
            (put_label, [order, ending == "refuse"], delete_label, [order]),
        ]
        undos, is_past_pivot = [], False
        try:
            for call, args, undo, undo_args in steps:
                if self._is_cancelled and not is_past_pivot:
                    raise ApplicationError("the order was cancelled")
                await workflow.execute_activity(call, args=args, **_OPTIONS)
                undos.append((undo, undo_args))
                is_past_pivot |= has_pivot and call is charge
            if ending == "fail":
                raise ApplicationError("the order fails after its last step")
        except ActivityError, ApplicationError:
            for call, args in [(alert_operator, [order])] if is_past_pivot else reversed(undos):
                await workflow.execute_activity(call, args=args, **_OPTIONS)
            raise

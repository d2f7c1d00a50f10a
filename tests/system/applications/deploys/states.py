"""The states in which a deploy meets a saga: how an order reaches each, and how the runbook finishes it."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace

from tests.system.applications.deploys.order import Order
from tests.system.applications.provider import FAULTS, Fault, build_response

Actions = Sequence[Callable[[Order], Awaitable[object]]]


@dataclass(frozen=True)
class State:
    """A story of `shop/orders.py`, what happens before and after the deploy, and the payments that must remain."""

    story: str
    before: Actions
    after: Actions
    kept: tuple[int, ...]
    fault: tuple[str, Fault] | None = None
    """Applies to the writes with this value, until the provider is repaired."""
    before_revert: Actions = (Order.touch,)
    """What happens on a new version that is reverted before the order is finished."""


DECLINED = Fault(build_response(422, {"error": "declined"}), is_delivered=False)
RATE_LIMITED = Fault(build_response(429, {}), is_delivered=False)
DOWN, LOST = FAULTS["503 before"], FAULTS["lost response"]

ASLEEP = [Order.wait_for_sleep]
REQUESTED = [Order.wait_for_request, Order.wait_for_timer]
ESCALATED = [Order.wait_for_end, Order.wait_for_alert]
WAITING = [Order.wait_for_request, Order.wait_for_alert]
WAKE = [Order.repair_provider, Order.wake]
RESUME = [Order.repair_provider, Order.resume]
RETRY = [Order.repair_provider, Order.retry]
AUTOMATIC_RETRY = [Order.repair_provider, Order.retry_automatically]
SALE, TRANSFER = (100, 70), (100, 70, 5)

APPROVAL = State("pay_seller", REQUESTED, [Order.approve, Order.wake], SALE, None, [Order.try_to_approve])
PIVOT = State("transfer", WAITING, RESUME, TRANSFER, ("5", DECLINED), [Order.try_to_resume])
FAILED_RESUME = [Order.try_to_resume, Order.give_up_again]
REJECTED = replace(PIVOT, before=[*WAITING, Order.reject], before_revert=FAILED_RESUME)
DOUBT = State("sell_out", ESCALATED, [*RETRY, Order.confirm], (), ("100", LOST))

STATES = {
    # The workflow is running, and needs no operator.
    "sleeping": State("sell_out_slowly", ASLEEP, WAKE, ()),
    "existing": State("sell_out_slowly", [*ASLEEP, Order.pay_outside_saga], WAKE, (6,)),
    "retrying": State("buy_with_retries", [Order.wait_for_retry], WAKE, (100,), ("100", DOWN)),
    "notified": State("buy_slowly", ASLEEP, WAKE, (100,)),
    "recovered": State("buy_slowly", ASLEEP, WAKE, (100,), ("100", LOST)),
    "after_commit": State("buy_and_wait", ASLEEP, WAKE, (100,)),
    "after_savepoint": State("drop_extras", ASLEEP, WAKE, (100,)),
    "paid": State("pay_known_seller", ASLEEP, WAKE, SALE),
    "loop": State("subscribe", ASLEEP, WAKE, (100,), ("5", DECLINED)),
    "refunded_loop": State("subscribe", ASLEEP, WAKE, (100,)),
    "agent": State("run_agent", ASLEEP, WAKE, (60, 40)),
    # The payout needs an approval.
    "approval": APPROVAL,
    "unwanted": replace(APPROVAL, after=[Order.reject], kept=()),
    "approved": State("pay_seller", [*REQUESTED, Order.approve, *ASLEEP], WAKE, SALE),
    "approved_early": State("pay_seller", [Order.wait_for_request, Order.approve, *ASLEEP], WAKE, SALE),
    # The saga is past its pivot. In two states, only a corrected argument can finish it.
    "pivot": PIVOT,
    "rejected": REJECTED,
    "rejected_later": replace(PIVOT, after=[Order.reject, *RESUME]),
    "failed_resume": replace(REJECTED, after=[*FAILED_RESUME, *RESUME]),
    "typo": replace(PIVOT, after=[Order.resume], fault=("thnaks for 5", DECLINED)),
    "rejected_typo": replace(REJECTED, after=[Order.resume], fault=("thnaks for 5", DECLINED)),
    "unfinished": State(
        "transfer_slowly", [*ASLEEP, Order.terminate, Order.wait_for_alert], [Order.resume_and_wake], TRANSFER
    ),
    "interrupted": State(
        "transfer_with_retries",
        [Order.wait_for_retry, Order.terminate, Order.wait_for_doubt, Order.confirm],
        RESUME,
        TRANSFER,
        ("70", LOST),
        before_revert=[Order.try_to_resume, Order.wait_for_end],
    ),
    # The workflow has closed, and the refund is still to be made.
    "committed": State("buy", [Order.wait_for_end], [Order.undo], ()),
    "stuck": State("sell_out", ESCALATED, RETRY, (), ("refund", DECLINED)),
    "lost_refund": State("sell_out", ESCALATED, AUTOMATIC_RETRY, (), ("refund", LOST)),
    "failed_refund": State("sell_out", ESCALATED, AUTOMATIC_RETRY, (), ("refund", DOWN)),
    "retried_refund": State("sell_out", ESCALATED, RETRY, (), ("refund", DOWN)),
    "limited_refund": State("sell_out", ESCALATED, AUTOMATIC_RETRY, (), ("refund", RATE_LIMITED)),
    # A step without a lookup has lost its response.
    "doubt": DOUBT,
    "doubt_undo": replace(DOUBT, after=[Order.repair_provider, Order.undo, Order.confirm]),
    "doubt_pivot": State("transfer", [Order.wait_for_alert], DOUBT.after, TRANSFER, ("70", LOST)),
    "doubt_loop": State(
        "subscribe", [*ASLEEP, Order.wait_for_alert, Order.confirm], WAKE, (100,), ("5", LOST)
    ),
}

"""A charge that can be refunded and a payout that cannot, as ordinary activities."""

from dataclasses import dataclass
from datetime import timedelta

from temporalio import workflow
from temporalio.common import RetryPolicy

import rescind
from rescind import idempotency_key
from tests.compat.keywords import new_keywords
from tests.system.applications.deploys.bank import Activities, book, find_payment, reverse

ACTIVITIES = Activities(suffix=__package__)
TOOLS = []


@dataclass
class Details:
    """What a payment is for."""

    text: str


@dataclass
class Payment:
    """An entry in the provider's books."""

    id: str


@ACTIVITIES.define
async def charge(order: str, amount: int, details: Details) -> Payment:
    """Charge the card."""
    return Payment(await book(order, amount, details.text, key=idempotency_key()))


@ACTIVITIES.define
async def payout(order: str, amount: int, details: Details) -> Payment:
    return Payment(await book(order, amount, details.text, key=idempotency_key()))


@ACTIVITIES.define
async def refund(order: str, payment: Payment) -> None:
    await reverse(order, payment.id, key=idempotency_key())


async def find_by_key(order: str, amount: int, details: Details) -> Payment | None:
    found = await find_payment(order, key=idempotency_key())
    return found and Payment(found)


async def find_by_order(order: str, amount: int, details: Details) -> Payment | None:
    found = await find_payment(order, total=str(amount))
    return found and Payment(found)


def complete(options: dict) -> dict:
    """Add the keywords that an edit's lookup, or its lack of one, requires."""
    if options["lookup"]:
        is_keyed = options["lookup"] is find_by_key
        return new_keywords(lookup_by_key=is_keyed, creates=not is_keyed) | options
    if options["idempotent"]:  # the undo's key settles its repeat
        return new_keywords(creates=True) | options
    return new_keywords(creates=True, undo_idempotent=False) | options


BOTH = {
    "lookup": find_by_key,
    "idempotent": True,
    "rejected": ["Declined"],
    "refused": ["RateLimited"],
    "max_provider_delay": timedelta(0),
}
CHARGE = rescind.undoable(charge, undo=refund, undo_retries=rescind.Retries(tries=1), **complete(BOTH))
PAYOUT = rescind.undoable(payout, undo=None, risk=rescind.Risk.HIGH, **complete(BOTH))


async def call(saga, step, order, amount, text, *, queue, attempts):
    return await workflow.execute_activity(
        step,
        args=[order, amount, Details(text)],
        task_queue=queue,
        start_to_close_timeout=timedelta(minutes=1),
        retry_policy=RetryPolicy(timedelta(seconds=10), 1, maximum_attempts=attempts),
    )

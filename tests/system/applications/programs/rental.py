"""A car rental whose activity starts eagerly, holds a deposit, and can then raise an error that is listed as final."""

from datetime import timedelta
from functools import partial
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Applied, Saga, idempotency_key, undoable
from tests.system.applications.program import Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(maximum_attempts=3, non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=30), "retry_policy": RETRIES}


@activity.defn
async def authorize_driver(rental: str, licence: str) -> str:
    hold = await post(rental, "holds", key=idempotency_key(), amount=500)
    await post(rental, "checks", key=idempotency_key(), licence=licence)
    return hold


@activity.defn
async def release_hold(rental: str) -> None:
    if hold := await find(rental, "holds", status="active"):
        await post(rental, "releases", key=idempotency_key(), reverses=hold)


async def find_hold(rental: str) -> str | None:
    return await find(rental, "holds", key=idempotency_key(), status="active")


async def find_checked_hold(rental: str) -> Applied[str] | None:
    if not (hold := await find_hold(rental)):
        return None
    return Applied(result=hold, partial=not await find(rental, "checks", key=idempotency_key()))


def declare(lookup: Any) -> None:
    undoable(authorize_driver, undo=release_hold, lookup=lookup, lookup_by_key=True, idempotent=True)


@workflow.defn
class RentByHand:
    """Releases any hold if the authorization fails."""

    @workflow.run
    async def run(self, rental: str, licence: str) -> None:
        try:
            await workflow.execute_activity(authorize_driver, args=[rental, licence], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(release_hold, rental, **OPTIONS)
            raise


@workflow.defn
class Rent:
    """Commits only if the driver is authorized."""

    @workflow.run
    async def run(self, rental: str, licence: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(authorize_driver, args=[rental, licence], **OPTIONS)
            await saga.commit()


PROGRAM = Program(
    activities=[authorize_driver, release_hold],
    by_hand=RentByHand,
    with_rescind=Rent,
    declarations={"first": partial(declare, find_hold), "manual": partial(declare, find_checked_hold)},
    stories={
        "rented": Story(("valid",), completes=True),
        "licence expired": Story(("expired",), completes=False),
    },
    declines=lambda entry: entry.get("licence") == "expired",
    is_right=all_or_nothing(holds="releases"),
    is_eager=True,
)

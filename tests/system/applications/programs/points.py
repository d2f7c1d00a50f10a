"""A purchase with loyalty points, whose provider has no keys at all. It starts with the shortest declaration."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, idempotency_key, undoable
from tests.compat.keywords import new_keywords
from tests.system.applications.program import Program, Story, all_or_nothing, find, post

OPTIONS = {"start_to_close_timeout": timedelta(seconds=30)}


@activity.defn
async def spend_points(order: str) -> str:
    return await post(order, "debits", reference=idempotency_key(), points=500)


@activity.defn
async def return_points(order: str, debit: str) -> None:
    await post(order, "credits", reverses=debit)


async def find_points(order: str) -> str | None:
    return await find(order, "debits", reference=idempotency_key(), status="active")


def declare_at_first() -> None:
    keywords = new_keywords(creates=True, idempotent=False, undo_idempotent=False)
    undoable(spend_points, undo=return_points, **keywords)


def declare_by_manual() -> None:
    undoable(
        spend_points,
        undo=return_points,
        lookup=find_points,
        idempotent=False,
        authoritative_lookup=True,
        lookup_by_key=True,
    )


@workflow.defn
class RedeemByHand:
    """Returns the points if the reward is gone."""

    @workflow.run
    async def run(self, order: str, is_available: bool) -> None:
        debit = await workflow.execute_activity(spend_points, order, **OPTIONS)
        if not is_available:
            await workflow.execute_activity(return_points, args=[order, debit], **OPTIONS)
            raise ApplicationError("the reward is gone")


@workflow.defn
class Redeem:
    """Rolls back if the reward is gone."""

    @workflow.run
    async def run(self, order: str, is_available: bool) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(spend_points, order, **OPTIONS)
            if not is_available:
                raise ApplicationError("the reward is gone")
            await saga.commit()


PROGRAM = Program(
    activities=[spend_points, return_points],
    by_hand=RedeemByHand,
    with_rescind=Redeem,
    declarations={"first": declare_at_first, "manual": declare_by_manual},
    stories={"redeemed": Story((True,), completes=True), "reward gone": Story((False,), completes=False)},
    declines=lambda _: False,
    is_right=all_or_nothing(debits="credits"),
)

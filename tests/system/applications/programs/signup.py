"""A signup under a name that an earlier tenant has used, whose workspace was since removed outside Rescind."""

from datetime import timedelta
from functools import partial
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import Saga, idempotency_key, undoable
from tests.system.applications.program import Declined, Program, Story, all_or_nothing, find, post

RETRIES = RetryPolicy(non_retryable_error_types=["Declined"])
OPTIONS = {"start_to_close_timeout": timedelta(seconds=30), "retry_policy": RETRIES}


@activity.defn
async def open_workspace(tenant: str) -> str:
    await post(tenant, "workspaces", key=tenant)
    return f"workspaces/{tenant}"


@activity.defn
async def close_workspace(tenant: str) -> None:
    await post(tenant, "closures", key=f"close-{tenant}", reverses=tenant)


@activity.defn
async def start_plan(tenant: str, plan: str) -> str:
    return await post(tenant, "plans", key=idempotency_key(), plan=plan)


@activity.defn
async def end_plan(tenant: str, subscription: str) -> None:
    await post(tenant, "endings", key=idempotency_key(), reverses=subscription)


async def find_workspace(tenant: str) -> str | None:
    return await find(tenant, "workspaces", status="active") and f"workspaces/{tenant}"


async def find_plan(tenant: str) -> str | None:
    return await find(tenant, "plans", key=idempotency_key(), status="active")


def declare(**options: Any) -> None:
    undoable(
        open_workspace,
        undo=close_workspace,
        lookup=find_workspace,
        lookup_by_key=False,
        creates="effect_id" not in options,
        idempotent=True,
        **options,
    )
    undoable(
        start_plan, undo=end_plan, lookup=find_plan, idempotent=True, rejected=[Declined], lookup_by_key=True
    )


@workflow.defn
class SignUpByHand:
    """Closes the workspace if the plan is declined."""

    @workflow.run
    async def run(self, tenant: str, plan: str) -> None:
        await workflow.execute_activity(open_workspace, tenant, **OPTIONS)
        try:
            await workflow.execute_activity(start_plan, args=[tenant, plan], **OPTIONS)
        except ActivityError:
            await workflow.execute_activity(close_workspace, tenant, **OPTIONS)
            raise


@workflow.defn
class SignUp:
    """Opens the workspace and starts its plan, or does neither."""

    @workflow.run
    async def run(self, tenant: str, plan: str) -> None:
        async with Saga() as saga:
            await workflow.execute_activity(open_workspace, tenant, **OPTIONS)
            await workflow.execute_activity(start_plan, args=[tenant, plan], **OPTIONS)
            await saga.commit(final=True)


PROGRAM = Program(
    activities=[open_workspace, close_workspace, start_plan, end_plan],
    by_hand=SignUpByHand,
    with_rescind=SignUp,
    declarations={
        "first": declare,
        "manual": partial(declare, undoes_remainder=True, effect_id=lambda args, _: args.tenant),
    },
    stories={"signed up": Story(("team",), completes=True), "declined": Story(("gold",), completes=False)},
    declines=lambda entry: entry.get("plan") == "gold",
    is_right=all_or_nothing(workspaces="closures", plans="endings"),
    earlier_story="signed up",
)

"""A step fails without an effect, and waits in vain for an operator."""

from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import FailureError

with workflow.unsafe.imports_passed_through():
    from rescind import Risk, Saga, undoable
    from tests.compat.patches.scenario_pivot import post_parcel


@activity.defn
async def publish_zone() -> None:
    raise PermissionError


undoable(publish_zone, undo=None, risk=Risk.HIGH, refused=[PermissionError])


@workflow.defn
class PublishZone:
    """Fails once the wait has expired."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga(ask_before_undo=timedelta(seconds=3), approved=[publish_zone]):
            await workflow.execute_activity(
                publish_zone,
                start_to_close_timeout=timedelta(seconds=10),
                retry_policy=RetryPolicy(maximum_attempts=1),
            )


@workflow.defn
class WithdrawZone:
    """Undoes a step while it waits past the pivot, and commits without it."""

    @workflow.run
    async def run(self, patch: str) -> None:
        once = workflow.ActivityConfig(
            start_to_close_timeout=timedelta(seconds=10), retry_policy=RetryPolicy(maximum_attempts=1)
        )
        async with Saga(
            pivot=post_parcel, approved=[post_parcel, publish_zone], approval_within=timedelta(seconds=15)
        ) as saga:
            await workflow.execute_activity(post_parcel, patch, **once)
            zone = workflow.start_activity(publish_zone, **once)
            await workflow.sleep(8)
            await saga.undo(zone)
            with suppress(FailureError):
                await zone
            await saga.commit()


SCENARIOS = {"rescind-asks-before-undo": PublishZone, "rescind-undoes-failed-steps": WithdrawZone}
ACTIVITIES = [post_parcel, publish_zone]

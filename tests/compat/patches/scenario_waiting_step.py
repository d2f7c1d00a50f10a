"""A step fails without an effect, and waits in vain for an operator."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy

with workflow.unsafe.imports_passed_through():
    from rescind import Risk, Saga, undoable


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


SCENARIOS = {"rescind-asks-before-undo": PublishZone}
ACTIVITIES = [publish_zone]

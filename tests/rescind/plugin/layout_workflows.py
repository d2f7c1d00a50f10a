"""Workflows and activities for the tests of worker layouts."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import Saga, undoable

ONCE = {"start_to_close_timeout": timedelta(seconds=60), "retry_policy": RetryPolicy(maximum_attempts=1)}


@activity.defn
async def ping() -> str:
    return "pong"


class Depot:
    """One region's stock."""

    def __init__(self):
        self.log = []

    @activity.defn
    async def hold_crate(self, order: str) -> None:
        self.log.append(f"hold {order}")

    @activity.defn
    async def free_crate(self, order: str) -> None:
        self.log.append(f"free {order}")

    @property
    def activities(self):
        return [self.hold_crate, self.free_crate]


undoable(
    Depot.hold_crate,
    undo=Depot.free_crate,
    undo_if_unsure=True,
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)


@workflow.defn
class Ping:
    """Has no saga, and allows one attempt per activity."""

    @workflow.run
    async def run(self) -> list[str]:
        return [await workflow.execute_activity(ping, **ONCE) for _ in range(8)]


@workflow.defn
class HoldAndFail:
    """Runs a step on each queue, then fails."""

    @workflow.run
    async def run(self, queues: list[str]) -> None:
        async with Saga():
            for queue in queues:
                await workflow.execute_activity(Depot.hold_crate, queue, task_queue=queue, **ONCE)
            raise ApplicationError("declined", type="Declined")

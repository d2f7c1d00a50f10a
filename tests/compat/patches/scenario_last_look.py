"""A rollback postpones its last look for an effect that the lookup has never shown."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

with workflow.unsafe.imports_passed_through():
    from rescind import Saga, undoable


@activity.defn
async def order_hidden_machine() -> str:
    return "machine-1"


async def find_hidden_machine() -> str | None:
    return None


async def delete_hidden_machine() -> None:
    pass


undoable(
    order_hidden_machine,
    undo=delete_hidden_machine,
    lookup=find_hidden_machine,
    lookup_by_key=True,
    idempotent=True,
)


@workflow.defn
class OrderHiddenMachine:
    """Rolls back right after its step."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga():
            await workflow.execute_activity(
                order_hidden_machine, start_to_close_timeout=timedelta(seconds=10)
            )
            raise ApplicationError("declined")


SCENARIOS = {"rescind-postpones-last-look": OrderHiddenMachine}
ACTIVITIES = [order_hidden_machine]

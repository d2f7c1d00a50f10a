"""A saga with `undoable_only` rejects an undeclared Nexus call."""

from temporalio import workflow

from rescind import Saga


@workflow.defn
class CallUndeclaredOperation:
    """Fails before it schedules the operation."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(undoable_only=True):
            await workflow.create_nexus_client(service="Billing", endpoint="billing").execute_operation(
                "charge", patch
            )


SCENARIOS = {"rescind-reject-nexus": CallUndeclaredOperation}

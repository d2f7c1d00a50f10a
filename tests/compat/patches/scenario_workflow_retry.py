"""A workflow's retry asks whether an earlier attempt has committed its saga."""

from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

with workflow.unsafe.imports_passed_through():
    from rescind import RescindPlugin, Saga, undoable


@activity.defn
async def bill_month() -> None:
    pass


async def credit_month() -> None:
    pass


undoable(bill_month, undo=credit_month, idempotent=False, undoes_remainder=True, detect_conflicts=False)


@workflow.defn
class BillMonth:
    """Fails after its commit."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga(key="invoice") as saga:
            await workflow.execute_activity(bill_month, start_to_close_timeout=timedelta(seconds=10))
            await saga.commit()
        raise ApplicationError("the mail server is down")


async def run_scenario(address: str, dsn: str, patch: str) -> WorkflowHandle:
    plugin = RescindPlugin(ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    policy = RetryPolicy(maximum_attempts=2)
    async with Worker(client, task_queue=patch, workflows=[BillMonth], activities=[bill_month]):
        with suppress(WorkflowFailureError):
            await client.execute_workflow(
                BillMonth.run, patch, id=patch, task_queue=patch, retry_policy=policy
            )
    return client.get_workflow_handle(patch)  # the retry


SCENARIOS = {"rescind-checks-earlier-attempts": BillMonth}

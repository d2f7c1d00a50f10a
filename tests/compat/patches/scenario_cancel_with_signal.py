"""The scenario for a cancellation in the same workflow task as the signal that makes a saga continue as new."""

from contextlib import suppress

from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from temporalio.client import Client, WorkflowContinuedAsNewError, WorkflowFailureError
    from temporalio.worker import Worker

    from rescind import RescindPlugin


@workflow.defn
class ContinueOnSignal:
    """Continues as new inside its block once it is signalled."""

    def __init__(self):
        self.is_signalled = False

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga():
            await workflow.wait_condition(lambda: self.is_signalled)
            workflow.continue_as_new(_patch)

    @workflow.signal
    def go(self) -> None:
        self.is_signalled = True


async def run_scenario(address, dsn, patch):
    plugin = RescindPlugin(ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[ContinueOnSignal]):
        handle = await client.start_workflow(ContinueOnSignal.run, patch, id=patch, task_queue=patch)
        await handle.query("rescind_report")
    handle = client.get_workflow_handle(patch, run_id=handle.first_execution_run_id)
    await handle.cancel()
    await handle.signal(ContinueOnSignal.go)
    async with Worker(client, task_queue=patch, workflows=[ContinueOnSignal]):
        with suppress(WorkflowFailureError, WorkflowContinuedAsNewError):
            await handle.result(follow_runs=False)
    return handle


SCENARIOS = {"rescind-cancels-before-continuing": ContinueOnSignal}

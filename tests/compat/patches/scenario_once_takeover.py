"""A workflow is reset to before its saga with `once=True`, which an operator has undone."""

import uuid
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client, WorkflowHandle
from temporalio.exceptions import FailureError
from temporalio.worker import Worker

with workflow.unsafe.imports_passed_through():
    from rescind import RescindPlugin, Saga, undoable
    from rescind.recovery import UndoSagaInput, start_undo


@activity.defn
async def grant_bonus(customer: str) -> None:
    pass


@activity.defn
async def revoke_bonus(customer: str) -> None:
    pass


undoable(grant_bonus, undo=revoke_bonus, idempotent=True, creates=True, undoes_remainder=True)


@workflow.defn
class GrantOnce:
    """The error's class decides the ID of a later activity."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        timeout = timedelta(seconds=10)
        try:
            async with Saga(once=True) as saga:
                await workflow.execute_activity(grant_bonus, "anna", start_to_close_timeout=timeout)
                await saga.commit()
        except FailureError as error:
            name = type(error).__name__
            await workflow.execute_activity(note_error, activity_id=name, start_to_close_timeout=timeout)


@activity.defn
async def note_error() -> None:
    pass


SCENARIOS = {"rescind-raises-takeover-on-entry": GrantOnce}
ACTIVITIES = [grant_bonus, revoke_bonus, note_error]


async def undo_and_reset(client: Client, handle: WorkflowHandle) -> WorkflowHandle:
    await handle.result()
    saga = f"{handle.id}/{handle.first_execution_run_id}"
    params = UndoSagaInput(saga=saga, who="anna", why="fraud", committed=True, task_queue=handle.id)
    await (await start_undo(client, params, join=True)).result()
    await client.workflow_service.reset_workflow_execution(
        ResetWorkflowExecutionRequest(
            namespace=client.namespace,
            workflow_execution={"workflow_id": handle.id},
            workflow_task_finish_event_id=4,
            request_id=str(uuid.uuid4()),
        )
    )
    reset = client.get_workflow_handle(handle.id)
    await reset.result()
    return reset


async def run_scenario(address: str, dsn: str, patch: str) -> WorkflowHandle:
    plugin = RescindPlugin(ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue=patch, workflows=[GrantOnce], activities=ACTIVITIES):
        handle = await client.start_workflow(GrantOnce.run, patch, id=patch, task_queue=patch)
        return await undo_and_reset(client, handle)

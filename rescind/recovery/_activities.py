"""Activities for undo after completion and for the sweeper."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.service import RPCError

from rescind.protocol._system_workflows import UndoSagaOrder
from rescind.reconciliation._alerts import Alerting
from rescind.recovery._claim_activity import TakeOver
from rescind.recovery._messages import TAKE_OVER, TakenSaga
from rescind.recovery._preview_activity import Foresight
from rescind.recovery._preview_workflow import PREVIEW, Preview, PreviewOrder
from rescind.recovery._sweep_activity import PageLook
from rescind.recovery._sweep_workflow import LOOK_AT_PAGE, PageOrder, QuietLook, Swept
from rescind.worker._runtime import Toolbox, to_its_end
from rescind.worker._search_attributes import is_shown

_SOON = timedelta(seconds=5)


def recovery_activities(runtime: Toolbox, alerting: Alerting) -> Sequence[Callable[..., Any]]:
    """Return the recovery activities for a worker to register."""

    @activity.defn(name=TAKE_OVER.name)
    async def take_over(params: UndoSagaOrder) -> TakenSaga:
        claim = await TakeOver(runtime, params).run()
        return claim.model_copy(update={"shown": await is_shown(activity.client())})

    @activity.defn(name=LOOK_AT_PAGE.name)
    async def sweep(params: PageOrder) -> Swept:
        client, info = activity.client(), activity.info()
        result = await to_its_end(PageLook(runtime, client, params, alerting).run())
        if params.quiet:
            await _delete(client, params.quiet)
        if not result.is_quiet or info.workflow_id is None or info.workflow_run_id is None:
            return result
        current_run = QuietLook(workflow_id=info.workflow_id, run_id=info.workflow_run_id)
        return result.model_copy(update={"quiet": current_run})

    @activity.defn(name=PREVIEW.name)
    async def preview(params: PreviewOrder) -> Preview:
        return await Foresight(runtime, params).run()

    return (take_over, sweep, preview)


async def _delete(client: Client, sweep_run: QuietLook) -> None:
    """Delete a sweep's workflow execution. If the server disallows that, retention removes it later."""
    execution = WorkflowExecution(workflow_id=sweep_run.workflow_id, run_id=sweep_run.run_id)
    request = DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=execution)
    with suppress(RPCError):
        await client.workflow_service.delete_workflow_execution(request, timeout=_SOON)

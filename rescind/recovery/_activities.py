"""The activities of the undo after the fact and of the sweeper."""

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


def recovery_activities(toolbox: Toolbox, alerting: Alerting) -> Sequence[Callable[..., Any]]:
    """The activities that a worker registers for them."""

    @activity.defn(name=TAKE_OVER.name)
    async def take_over(order: UndoSagaOrder) -> TakenSaga:
        taken = await TakeOver(toolbox, order).run()
        return taken.model_copy(update={"shown": await is_shown(activity.client())})

    @activity.defn(name=LOOK_AT_PAGE.name)
    async def sweep(order: PageOrder) -> Swept:
        client, info = activity.client(), activity.info()
        swept = await to_its_end(PageLook(toolbox, client, order, alerting).run())
        if order.quiet:
            await _delete(client, order.quiet)
        if not swept.is_quiet or info.workflow_id is None or info.workflow_run_id is None:
            return swept
        this = QuietLook(workflow_id=info.workflow_id, run_id=info.workflow_run_id)
        return swept.model_copy(update={"quiet": this})

    @activity.defn(name=PREVIEW.name)
    async def preview(order: PreviewOrder) -> Preview:
        return await Foresight(toolbox, order).run()

    return (take_over, sweep, preview)


async def _delete(client: Client, look: QuietLook) -> None:
    """Take a look's workflow out of the list; where the server does not allow it, its retention does that."""
    execution = WorkflowExecution(workflow_id=look.workflow_id, run_id=look.run_id)
    request = DeleteWorkflowExecutionRequest(namespace=client.namespace, workflow_execution=execution)
    with suppress(RPCError):
        await client.workflow_service.delete_workflow_execution(request, timeout=_SOON)

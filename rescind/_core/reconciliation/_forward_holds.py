"""The worker's part of a hold past the pivot. `ledger/sql/holds.sql` has the rules."""

from temporalio import activity
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.workflowservice.v1 import ResetActivityRequest
from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none

HOLD_OBSTACLES = {
    "succeeded": "it has succeeded",
    "not_missing": "its workflow does not wait for it, and may have replaced it. See `rescind show`",
    "pivot": (
        "it is the saga's pivot, whose failure starts the rollback. Fix the cause, or wait for its outcome. If that "
        "is in doubt or pending, check with the provider and follow `rescind unresolved`"
    ),
    "remote": "Rescind cannot stop a remote call. Hold the step once the call has failed or timed out",
    "may_not_wait": (
        "its workflow may start a fallback instead of waiting for you. That applies in a savepoint, in a child saga, "
        "with the workflow's own approve Update, and to a call whose record does not say that its workflow waits. Fix "
        "the cause, or terminate the workflow and hold the step once the saga is unfinished"
    ),
}
"""The explanation of each result of the SQL function `find_hold_obstacle`."""


async def skip_backoff(client: Client, origin: StepOrigin) -> None:
    """Start a fenced step's next attempt now, if its activity is waiting for a retry.

    That attempt makes no call, but tells the workflow what the ledger has decided.
    """
    try:
        run = await describe_workflow_or_none(client, origin.workflow_id)
        if run and any(
            each.activity_id == origin.activity_id
            and each.state == PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED
            for each in run.raw_description.pending_activities
        ):
            execution = WorkflowExecution(workflow_id=run.id, run_id=run.run_id)
            await client.workflow_service.reset_activity(
                ResetActivityRequest(
                    namespace=client.namespace, execution=execution, id=origin.activity_id, keep_paused=True
                )
            )
    except RPCError as error:  # not every server offers this request
        activity.logger.warning(f"{origin.workflow_id} continues only after its retry backoff: {error}")

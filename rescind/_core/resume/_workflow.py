"""The workflow and activity with which an operator continues an unfinished saga by a reset.

A worker does this because it has the application's codec, and verifies the operator.

The workflow runs twice. The first request has no plan, and returns one for the preview. The second carries that plan,
and makes the reset only if a fresh plan is equal to it. The decision is recorded in the ledger before the reset. The
activity can be retried at any point, so it looks for its own earlier reset before it makes one or reports a failure.
"""

import uuid
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.contract._models import FrozenModel
from rescind._core.identity._errors import ProofRejected
from rescind._core.identity._statement import Statement
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._operator_input import OperatorName, OperatorNote, Proof
from rescind._core.protocol._system_workflows import REFRESH_SIGNAL, reconciliation_id
from rescind._core.reconciliation._payloads import action_rejected_error
from rescind._core.resume._reset_point import ResetPlan, plan_reset
from rescind._core.saga._scheduling import StepQueues, start_internal_activity
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow, describe_workflow_or_none
from rescind._core.worker.internal._approvals import identify_author
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._outage_log import OUTAGE_STATUSES
from rescind._core.worker.runtime._runtime import WorkerRuntime

_UNKNOWN_OUTCOMES = (*OUTAGE_STATUSES, RPCStatusCode.INTERNAL, RPCStatusCode.UNKNOWN)


class ResumeSagaInput(FrozenModel):
    """An operator's request about `saga`, an ID without the namespace. `task_queue` has its application's workers.

    Without the `plan` that the operator has seen, the request only returns that plan. `plan_reset` explains
    `keeps_input`.
    """

    saga: str
    task_queue: str | None = None
    keeps_input: bool = False
    plan: ResetPlan | None = None
    who: OperatorName = "nobody"
    note: OperatorNote | None = None
    proof: Proof | None = None

    def build_statement(self, saga_id: str) -> Statement:
        """Return what the operator signs. `saga_id` is the saga's ID in the ledger."""
        point = f"{self.plan.run_id}/{self.plan.event_id}" if self.plan else None
        return Statement.for_resolution("resume", saga_id, "", note=self.note, result=point)


_RESUME_ACTIVITY = ActivitySpec(
    "rescind.resume_saga", ResumeSagaInput, ResetPlan, start_to_close=timedelta(minutes=1)
)


@workflow.defn(name="rescind.ResumeSaga")
class ResumeSagaWorkflow:
    """Plans a reset, or records the decision and makes it."""

    @workflow.run
    async def run(self, params: ResumeSagaInput) -> ResetPlan:
        """Fail with `NotTaken` as the cause if the decision is rejected."""
        summary = "reset the workflow" if params.plan else "find the point from which to continue"
        return await StepQueues().run_with_fallback(
            params.task_queue,
            lambda queue, wait: start_internal_activity(
                _RESUME_ACTIVITY, params, "resume", summary, queue=queue, schedule_to_start_timeout=wait
            ),
        )


def create_resume_activity(runtime: WorkerRuntime) -> Callable[..., Any]:
    """Return the activity for a worker to register."""

    @activity.defn(name=_RESUME_ACTIVITY.name)
    async def resume_saga(params: ResumeSagaInput) -> ResetPlan:
        client = get_client()
        sagas = ForwardSagas(runtime.ledger)
        saga_id = runtime.ledger_saga_id(params.saga)
        owner = await describe_owner_workflow(client, params.saga)
        plan = await plan_reset(client, sagas, saga_id, owner, keeps_input=params.keeps_input)
        if params.plan is None:
            return plan
        can_reset = plan == params.plan and not plan.obstacle
        if can_reset and await _record_and_reset(runtime, params, plan):
            return params.plan
        # Another terminal, or an earlier attempt of this activity, may have made this very reset.
        if await _was_reset(parse_saga_id(params.saga).workflow_id, params.plan):
            return params.plan
        raise action_rejected_error(
            plan.obstacle or "the saga has changed since the preview; run resume again"
        )

    return resume_saga


async def _was_reset(workflow_id: str, plan: ResetPlan) -> bool:
    """Return whether the plan's reset has been made.

    The mark on the run is not enough, because a `base_run_id` has been reset before. There must also be a newer run.
    """
    base = await describe_workflow_or_none(get_client(), workflow_id, plan.base_run_id or plan.run_id)
    latest = await describe_workflow_or_none(get_client(), workflow_id)
    has_newer_run = latest is not None and latest.run_id != plan.run_id
    return has_newer_run and bool(base and base.raw_description.workflow_extended_info.reset_run_id)


async def _record_and_reset(runtime: WorkerRuntime, params: ResumeSagaInput, plan: ResetPlan) -> bool:
    """Verify the operator, record the decision and reset the workflow. Return False if the ledger declines it."""
    client = get_client()
    sagas = ForwardSagas(runtime.ledger)
    saga_id = runtime.ledger_saga_id(params.saga)
    steps = await sagas.list_steps(saga_id)
    # The operator must be an approver of the unfinished steps, or else of the pivot, which is the first step.
    unfinished = [step for step in steps if step.progress != "done" and step.tool]
    tools = [step.tool for step in unfinished or steps[:1]]
    statement = params.build_statement(saga_id)
    use = activity.info().workflow_run_id or ""  # only the retries of this request may reuse the proof
    try:
        author = await identify_author(runtime, statement, params.proof, who=params.who, tools=tools, use=use)
    except ProofRejected as error:
        raise action_rejected_error(str(error)) from None
    if not await sagas.record_resume(
        saga_id, plan.run_id, plan.event_id, plan.awaited_steps, who=author, note=params.note
    ):
        return False
    # The reconciliation must notice that the saga goes on, so that another stop gets another alert.
    with suppress(RPCError):
        await client.get_workflow_handle(reconciliation_id(params.saga)).signal(REFRESH_SIGNAL)
    request = ResetWorkflowExecutionRequest(
        namespace=client.namespace,
        workflow_execution=WorkflowExecution(
            workflow_id=parse_saga_id(params.saga).workflow_id, run_id=plan.base_run_id or plan.run_id
        ),
        workflow_task_finish_event_id=plan.event_id,
        reason=f"rescind resume by {author.name}",
        request_id=str(uuid.uuid5(uuid.NAMESPACE_OID, plan.run_id)),
    )
    # The ledger may have held up this attempt for so long that a later one has made the reset.
    if await _was_reset(request.workflow_execution.workflow_id, plan):
        return True
    try:
        # Temporal 1.31 and later reset again for a repeated `request_id`. So the client must not retry. Only a new
        # attempt repeats the request, after looking for the reset.
        await client.workflow_service.reset_workflow_execution(request, retry=False)
    except RPCError as error:
        if error.status in _UNKNOWN_OUTCOMES:
            raise ApplicationError(
                f"Temporal has not confirmed the reset ({error.message}); the next attempt checks whether it was made",
                next_retry_delay=TIMINGS.takeover_retry_delay,  # the request may still be taking effect
            ) from error
        await runtime.ledger.stop_saga(saga_id)  # no run will continue the saga, so it is unfinished again
        raise action_rejected_error(
            f"Temporal has refused the reset ({error.message}); end the saga with keep or undo"
        ) from None
    return True

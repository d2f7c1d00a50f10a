"""The workflow and activities with which an operator stops a running saga and keeps its effects.

Keeping is a waiver of every step. It needs no state of its own, and its new epoch excludes the workflow as a takeover
does.

Reports recognize a kept saga by the termination's reason, `KEEP_TERMINATION_REASON`, in the workflow's history.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowExecutionDescription
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.contract._models import FrozenModel
from rescind._core.contract._sentences import KEEP_TERMINATION_REASON
from rescind._core.identity._errors import ProofRejected
from rescind._core.identity._statement import Statement
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._operator_calls import KeepAnswer, KeepObstacle
from rescind._core.ledger._report import list_workflow_sagas, strip_namespace
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._operator_input import Identity, OperatorName, OperatorNote, Proof
from rescind._core.protocol._payloads import SagaRef
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.reconciliation._payloads import action_rejected_error
from rescind._core.saga._scheduling import StepQueues, start_internal_activity
from rescind._core.temporal_reads._paused_commits import has_unrecorded_commit
from rescind._core.temporal_reads._workflow_status import (
    SagaWorkflowState,
    describe_owner_workflow,
    describe_saga_owner,
    describe_workflow_or_none,
)
from rescind._core.worker.internal._approvals import identify_author
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

KEEP_SAGA_WORKFLOW = "rescind.KeepSaga"

_REFUSALS_BY_STATE = {
    SagaState.SEALED: "the saga has finished its steps. Let its workflow complete, which keeps their effects",
    SagaState.COMMITTED: "the saga is committed, so its effects stay already",
    SagaState.UNWINDING: "the saga's rollback has begun and cannot be stopped. Waive any step that it leaves",
    SagaState.CLOSED: "the saga has already been rolled back",
}

_REFUSALS_BY_OBSTACLE = {
    KeepObstacle.NO_EFFECTS: "the saga has no effect to keep. Cancel its workflow instead",
    KeepObstacle.UNDOING: "the workflow is undoing one of the saga's steps. Try again once that has ended",
}


class KeepSagaInput(FrozenModel):
    """An operator's decision about `saga`, an ID without the namespace. `task_queue` has its application's workers."""

    saga: str
    who: OperatorName
    note: OperatorNote
    proof: Proof | None = None
    task_queue: str | None = None


class KeepSagaResult(FrozenModel):
    """The recorded decision. `is_repeat` means that an earlier one had already kept the effects.

    If the saga `was_unfinished`, its workflow has already left it, and is not terminated.
    """

    author: Identity
    is_repeat: bool
    was_terminated: bool = False
    was_unfinished: bool = False


KEEP_EFFECTS_ACTIVITY = ActivitySpec("rescind.keep_effects", KeepSagaInput, KeepSagaResult)

_TERMINATE_ACTIVITY = ActivitySpec("rescind.terminate_kept", SagaRef, bool)


@workflow.defn(name=KEEP_SAGA_WORKFLOW)
class KeepSagaWorkflow:
    """Records the decision, and then terminates the workflow if it still runs the saga.

    These are separate activities so that the history has the decision, from which a failover repair restores it, before
    the sweeper can find a terminated workflow.
    """

    @workflow.run
    async def run(self, params: KeepSagaInput) -> KeepSagaResult:
        """Fail with `NotTaken` as the cause if the decision is rejected."""
        result = await StepQueues().run_with_fallback(
            params.task_queue,
            lambda queue, wait: start_internal_activity(
                KEEP_EFFECTS_ACTIVITY,
                params,
                "keep",
                "keep the effects",
                queue=queue,
                schedule_to_start_timeout=wait,
            ),
        )
        if result.was_unfinished:
            return result
        saga = SagaRef(saga=params.saga, epoch=0)
        was_terminated = await start_internal_activity(
            _TERMINATE_ACTIVITY, saga, "terminate", "terminate the workflow"
        )
        return result.model_copy(update={"was_terminated": was_terminated})


def create_keep_activities(runtime: WorkerRuntime) -> Sequence[Callable[..., Any]]:
    """Return the activities for a worker to register."""

    @activity.defn(name=KEEP_EFFECTS_ACTIVITY.name)
    async def keep_effects(params: KeepSagaInput) -> KeepSagaResult:
        was_unfinished = await _is_unfinished(runtime, params.saga)
        if not was_unfinished:
            await _require_only_saga(runtime, params.saga)
        # If a step of another tool has begun meanwhile, check the operator again for that tool too.
        while True:
            author, answer = await _authorize_and_record(runtime, params)
            if answer.obstacle is None:
                return KeepSagaResult(
                    author=author, is_repeat=answer.is_repeat, was_unfinished=was_unfinished
                )
            if answer.obstacle is not KeepObstacle.NEW_TOOL:
                reason = _REFUSALS_BY_OBSTACLE.get(answer.obstacle) or _REFUSALS_BY_STATE[answer.state]
                raise action_rejected_error(reason)

    @activity.defn(name=_TERMINATE_ACTIVITY.name)
    async def terminate(params: SagaRef) -> bool:
        saga = parse_saga_id(params.saga)
        # The first run ID follows resets and continue-as-new, and spares a new workflow with the same ID.
        handle = get_client().get_workflow_handle(saga.workflow_id, first_execution_run_id=saga.first_run_id)
        try:
            await handle.terminate(reason=KEEP_TERMINATION_REASON)
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            return False
        return True

    return (keep_effects, terminate)


async def _authorize_and_record(runtime: WorkerRuntime, params: KeepSagaInput) -> tuple[Identity, KeepAnswer]:
    """Check the operator as for a waiver of each step. The ledger refuses if another tool has run since."""
    saga = runtime.ledger_saga_id(params.saga)
    outline = await runtime.ledger.outline(saga)
    if outline is None:
        raise action_rejected_error(f"the ledger has no saga {params.saga}")
    gone = (RecordState.ABSENT, RecordState.UNDONE)
    tools = {effect.tool for effect in outline.effects if effect.state not in gone}
    statement = Statement.for_keep(saga, note=params.note)
    use = activity.info().workflow_run_id or ""
    try:
        author = await identify_author(runtime, statement, params.proof, who=params.who, tools=tools, use=use)
    except ProofRejected as error:
        raise action_rejected_error(str(error)) from None
    return author, await runtime.ledger.keep(saga, who=author, note=params.note, tools=tools)


async def _is_unfinished(runtime: WorkerRuntime, saga: str) -> bool:
    """Return whether the workflow has left the saga past its pivot, or after a final commit that was not recorded.

    If no sweep has recorded the former yet, record it.
    """
    ledger = runtime.ledger
    saga_id = runtime.ledger_saga_id(saga)
    if await ForwardSagas(ledger).was_left_unfinished(saga_id):
        return True
    for row in await ledger.look_again([saga_id]):
        owner = await describe_saga_owner(get_client(), saga, row)
        if owner.state is SagaWorkflowState.RUNNING:
            continue
        if not row.pivot:
            return await has_unrecorded_commit(get_client(), ledger, row, owner)
        await ledger.stop_saga(saga_id)
        return True
    return False


async def _require_only_saga(runtime: WorkerRuntime, saga: str) -> None:
    """Reject the decision if the termination would end other sagas, which the sweeper would then undo."""
    if parse_saga_id(saga).key:
        raise action_rejected_error(
            "a saga with a saga key cannot be stopped without ending its workflow's other work. Let it commit, or "
            "cancel it. If it waits past its pivot, `reject` its failed step, and repeat this once it is unfinished. "
            "Complete or void a pending pivot at the provider instead"
        )
    owner = await describe_owner_workflow(get_client(), saga)
    if owner.run is None or owner.state is not SagaWorkflowState.RUNNING:
        return
    async for run in _iter_workflow_tree(get_client(), owner.run):
        first_run = run.raw_description.workflow_execution_info.first_run_id or run.run_id
        for other in await list_workflow_sagas(runtime.ledger, runtime.namespace_id, run.id):
            name = strip_namespace(other.id)
            is_at_risk = other.standing and other.state in (SagaState.OPEN, SagaState.SEALED)
            if is_at_risk and name != saga and parse_saga_id(name).first_run_id == first_run:
                raise action_rejected_error(
                    f"stopping the workflow would also end the saga {parse_saga_id(name).short_name}, which would be "
                    "undone. Let that saga end first"
                )


async def _iter_workflow_tree(
    client: Client, run: WorkflowExecutionDescription
) -> AsyncIterator[WorkflowExecutionDescription]:
    """Yield a run and the running descendants that close with it."""
    yield run
    for child in run.raw_description.pending_children:
        if child.parent_close_policy == workflow.ParentClosePolicy.ABANDON.value:
            continue
        if described := await describe_workflow_or_none(client, child.workflow_id):
            async for descendant in _iter_workflow_tree(client, described):
                yield descendant

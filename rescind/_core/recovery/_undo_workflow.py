"""The workflow that undoes all or part of a saga from its ledger records.

Only the undo of a critical step needs approval. Running `rescind undo` is already one person's decision, and routine
prompts teach people to approve blindly.

Each run gets one page of steps from `_claim_activity.py`, undoes them, and then continues as new or reports the
outcome. Recorded histories must replay, so a change to the order of the commands needs a new member of `Patch`.
"""

from collections.abc import Collection, Iterable

from pydantic import JsonValue
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._named_steps import is_critical_call
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._errors import (
    StepFailed,
    UndoIncomplete,
    get_cause_message,
    get_failure_type,
    raise_if_taken_over,
)
from rescind._core.contract._models import Grade, Restoration
from rescind._core.contract._sentences import (
    ALL_STEPS,
    MORE_CRITICAL_STEPS,
    NO_WAIVED_STEPS,
    REQUESTED_UNDO_PREFIX,
)
from rescind._core.contract._tool import Risk
from rescind._core.ledger._recovery import EffectOutline, SagaOutline
from rescind._core.protocol._formatting import format_hashed_summary, mask_stored_request
from rescind._core.protocol._keys import approval_digest, make_effect_key
from rescind._core.protocol._operator_input import Action
from rescind._core.protocol._payloads import UndoInput
from rescind._core.protocol._report import (
    CompensationStatus,
    Outcome,
    Record,
    SagaReport,
    has_no_outstanding_effect,
    was_waived,
)
from rescind._core.protocol._saga_activities import MARK_STUCK_ACTIVITY, StateAttributeValue
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.protocol._system_workflows import (
    UNDO_SAGA_WORKFLOW,
    UndoSagaInput,
)
from rescind._core.reconciliation._payloads import (
    OPERATOR_ACTION_ACTIVITY,
    OperatorActionInput,
    OperatorInput,
)
from rescind._core.recovery._payloads import CLAIM_SAGA_ACTIVITY, ClaimSagaResult, undo_rejected_error
from rescind._core.saga._approvals import ApprovalCoordinator
from rescind._core.saga._cancellation import run_shielded
from rescind._core.saga._outcome import raise_unwind_outcome
from rescind._core.saga._patches import Patch
from rescind._core.saga._saga import QUERY
from rescind._core.saga._scheduling import StepQueues, start_internal_activity
from rescind._core.saga._state import SagaContext
from rescind._core.saga._system_workflows import open_reconciliation
from rescind._core.saga._unwind import finish_unwind, undo_steps
from rescind._core.worker.undo._undo_specs import find_local_tool

_UNDO_APPROVAL_STEP = "undo"
"""Must match the key suffix in the ledger's SQL function `undo_approval_key`."""

_UNDO_APPROVAL_TOOL = "rescind.undo"

_REQUIRED_APPROVERS = 2

_MAX_LISTED_CRITICAL_STEPS = 30


def summarize_critical_steps(
    catalogue: Catalogue, saga: SagaOutline, effects: Iterable[EffectOutline]
) -> list[str]:
    """Summarize the steps of a committed saga whose undo needs a second person, newest first.

    Either the step or its compensation is declared as critical. An undo that has begun needs nobody again.
    """
    outstanding = (effect for effect in effects if effect.state in OUTSTANDING_STATES and not effect.no_op)
    # The layout of these lines is hashed into the approval digest.
    summaries = [
        f"{effect.key.rpartition('/')[2]}: "
        f"{format_hashed_summary(effect.tool, mask_stored_request(effect.request, effect.origin))}"
        for effect in outstanding
        if effect.key not in saga.part and _is_undoable_and_critical(catalogue, effect)
    ]
    summaries.reverse()
    listed = summaries[:_MAX_LISTED_CRITICAL_STEPS]
    if unlisted := len(summaries) - len(listed):
        listed.append(MORE_CRITICAL_STEPS.format(count=unlisted))
    return listed


def _is_undoable_and_critical(catalogue: Catalogue, effect: EffectOutline) -> bool:
    if tool := find_local_tool(catalogue, effect):
        is_critical = tool.risk is Risk.CRITICAL or is_critical_call(get_step_kind(tool).undo_name)
        return is_critical and tool.compensate is not None
    origin = parse_origin(effect.origin)
    if origin is None or origin.undo.compensate is None:
        return False
    return (
        origin.risk is Risk.CRITICAL
        or origin.has_critical_undo
        or is_critical_call(origin.undo.declared_name)
    )


def undo_approval_digest(params: UndoSagaInput, critical: list[str]) -> str:
    """Return the digest that binds an approval to this exact undo. The claim consumes the approval.

    The workflow requests the approval, and the claim activity computes this digest, possibly in another release. If a
    change makes the two differ, an approval that was given no longer lets the undo start.
    """
    key = make_effect_key(params.saga, _UNDO_APPROVAL_STEP)
    return approval_digest(_UNDO_APPROVAL_TOOL, _build_approval_request(params, critical), key)


def _build_approval_request(params: UndoSagaInput, critical: list[str]) -> dict[str, JsonValue]:
    # The keys are also hashed into the approval digest.
    request: dict[str, JsonValue] = {
        "saga": params.saga,
        "who": params.who,
        "why": params.why,
        "critical": "\n".join(critical),
        "steps": ", ".join(params.steps) if params.steps else ALL_STEPS,
    }
    if params.proof:  # a signed request needs its own approvals, the first of which records its proof
        request["request"] = params.request_id
        request["waived"] = ", ".join(params.let_stand) or NO_WAIVED_STEPS
    return request


async def _wait_for_undo_approval(context: SagaContext, params: UndoSagaInput, critical: list[str]) -> None:
    """Wait until an approver other than the requester sends the `approve` Update.

    Raises:
        ApplicationError: Type `UndoRefused` if the undo was rejected or not approved in a day. Nothing was changed.
        SagaTakenOver: Another workflow has claimed the saga.
        asyncio.CancelledError: The undo was cancelled. Nothing was changed.
    """
    approvals = ApprovalCoordinator(context, TIMINGS.undo_approval_timeout, params)
    approvals.register_update_handlers()
    record = Record(
        step=_UNDO_APPROVAL_STEP,
        seq=(),
        tool=_UNDO_APPROVAL_TOOL,
        summary=f"undo {params.saga}",
        request=_build_approval_request(params, critical),
        started=workflow.now(),
    )
    context.steps.push(record)
    try:
        await approvals.wait_for_approval(record, risk=Risk.CRITICAL, approvers=_REQUIRED_APPROVERS)
    except StepFailed as failed:
        context.set_headline(f"not undone: {record.error}")
        raise undo_rejected_error(str(record.error)) from failed


@workflow.defn(name=UNDO_SAGA_WORKFLOW)
class UndoSagaWorkflow:
    """Claims a saga and unwinds it the same way as the saga's own workflow would.

    The workflow returns the report once all requested steps are undone, even if they already were. It fails with
    `UndoIncomplete` if an effect remains, `UndoRefused` if the undo never started, and `SagaTakenOver` if another
    workflow claims the saga. Cancellation takes effect only while it waits for approval.

    An effect that an operator had already waived, or resolved against its lookup, stays without a failure. The returned
    report is then not `is_fully_undone`.
    """

    def __init__(self) -> None:
        self._context: SagaContext | None = None
        self._queues = StepQueues()

    @workflow.run
    async def run(self, params: UndoSagaInput) -> SagaReport:
        """Undo one saga."""
        info = workflow.info()
        # The claim trusts these two fields, so whatever a client has put into them is replaced.
        trusted = {"request_id": info.first_execution_run_id, "has_parent": info.parent is not None}
        params = params.model_copy(update=trusted)
        claim = await run_shielded(_claim_saga(params, self._queues))
        if claim.requester:
            params = params.model_copy(update={"who": claim.requester.name})
        while claim.critical:  # nothing has been claimed, and the approval may no longer match the steps
            await self._wait_for_approval(params, claim)
            claim = await run_shielded(_claim_saga(params, self._queues))
        outcome = await run_shielded(self._undo_page(params, claim))
        if isinstance(outcome, UndoSagaInput):
            workflow.continue_as_new(outcome)
        return outcome

    @workflow.query(name=QUERY)
    def report(self) -> SagaReport:
        """Return the progress of the undo."""
        if self._context is None:
            return SagaReport(saga="", outcome=Outcome.RUNNING)
        return self._context.build_report(Outcome.RUNNING)

    def _choose_ledger_queue(self, params: UndoSagaInput) -> str | None:
        """Return the saga's task queue, or None for this workflow's own if the saga's has no workers."""
        return None if self._queues.is_unserved(params.task_queue) else params.task_queue

    async def _wait_for_approval(self, params: UndoSagaInput, claim: ClaimSagaResult) -> None:
        self._context = SagaContext.from_claimed_saga(
            params.saga, claim.seen, [], whole=False, queue=self._choose_ledger_queue(params)
        )
        await _wait_for_undo_approval(self._context, params, claim.critical)

    def _build_context(self, params: UndoSagaInput, claim: ClaimSagaResult) -> SagaContext:
        whole = params.steps is None
        context = SagaContext.from_claimed_saga(
            params.saga,
            claim.epoch or 0,
            claim.records,
            whole=whole,
            queue=self._choose_ledger_queue(params),
            step_queues=self._queues,
            untracked_calls=claim.beside,
        )
        for record in context.steps.records:  # only ledger activities may fall back to another queue
            if record.reversal and not record.reversal.queue:
                record.reversal = record.reversal.model_copy(update={"queue": params.task_queue})
        context.note_min_version(claim.min_version)
        context.steps.set_unlisted(claim.unlisted_counts, claim.grades)
        context.progress.set_interruption(claim.interruption)
        context.note_state_attribute(is_available=claim.shown)
        return context

    async def _undo_page(self, params: UndoSagaInput, claim: ClaimSagaResult) -> SagaReport | UndoSagaInput:
        """Undo the claim's steps. Return the final report, or the next run's input if more steps remain."""
        context = self._build_context(params, claim)
        self._context = context
        context.begin_unwind()
        to_undo = [record for record in context.steps.newest_first() if record.step in claim.steps_to_undo]
        applied = (record for record in to_undo if record.state is RecordState.APPLIED)
        named = {*params.let_stand, *claim.let_stand}
        to_waive = [record for record in applied if record.step in named]
        if to_waive and not Patch.WAIVE_IN_UNDO.is_active():  # older histories did not waive
            to_waive = []
        await undo_steps(context, [candidate for candidate in to_undo if candidate not in to_waive])
        for record in to_waive:
            await _waive_irreversible_step(context, params, record)
        if claim.more:
            position = {"epoch": claim.epoch, "below": to_undo[-1].seq, "counts": context.steps.count()}
            return params.model_copy(update=position)
        return await _finish_undo(context, params, named, claimed=claim.epoch is not None)


async def _claim_saga(params: UndoSagaInput, queues: StepQueues) -> ClaimSagaResult:
    summary = f"take over {params.saga}"
    try:
        return await queues.run_with_fallback(
            params.task_queue,
            lambda queue, wait: start_internal_activity(
                CLAIM_SAGA_ACTIVITY, params, "take-over", summary, queue=queue, schedule_to_start_timeout=wait
            ),
        )
    except ActivityError as error:
        raise_if_taken_over(error)
        failure_type = get_failure_type(error)
        raise ApplicationError(get_cause_message(error), type=failure_type, non_retryable=True) from error


async def _waive_irreversible_step(context: SagaContext, params: UndoSagaInput, record: Record) -> None:
    """Waive an irreversible step on behalf of the requester. If that fails, leave it stuck for an operator."""
    effect = context.make_step_ref(record).model_dump()
    queue = context.task_queue
    decision = OperatorInput(step=record.step, who=params.who, note=params.note)
    summary = f"waived by {params.who}: {record.summary}"
    try:
        await start_internal_activity(
            MARK_STUCK_ACTIVITY, UndoInput(**effect), f"{record.step}/give-up", summary, queue=queue
        )
        context.set_state(record, RecordState.STUCK, error="the step is irreversible")
        waived = OperatorActionInput(**effect, verb=Action.WAIVE, word=decision, undo=params)
        await start_internal_activity(
            OPERATOR_ACTION_ACTIVITY, waived, f"{record.step}/waive", summary, queue=queue
        )
    except ActivityError as error:
        raise_if_taken_over(error)
        workflow.logger.error(f"{record.step} needs an operator: {get_cause_message(error)}")
        context.set_state(record, RecordState.STUCK, error=get_cause_message(error))
        return
    # Same wording as the detail that the ledger's SQL function `resolve` stores.
    detail = f"left in place by {params.who}: {params.why}"
    record.restoration = Restoration(grade=Grade.RESIDUE, detail=detail)
    context.set_state(record, RecordState.RESOLVED)


async def _finish_undo(
    context: SagaContext, params: UndoSagaInput, named: Collection[str], *, claimed: bool
) -> SagaReport:
    """Return the final report. Raise `UndoIncomplete` if a step is unresolved, or if a `named` one was waived."""
    report = await _report_undo_outcome(context, params, claimed=claimed)
    waived = {record.step: record.summary for record in context.steps.records if was_waived(record)}
    report.steps = [  # the effect of a waived step remains, whoever waived it
        step.model_copy(update={"compensation": CompensationStatus.FAILED}) if step.step in waived else step
        for step in report.steps
    ]
    summary = "; ".join(waived[step] for step in waived if step in named)
    if not summary:  # only the waivers of this request make it fail, not those of an earlier operator
        return report
    context.set_state_attribute(StateAttributeValue.NOT_CLEAN)
    raise UndoIncomplete(
        f"{report.error}. All steps were undone except these irreversible ones, waived by {params.who}: {summary}",
        report,
    )


async def _report_undo_outcome(context: SagaContext, params: UndoSagaInput, *, claimed: bool) -> SagaReport:
    cause = ApplicationError(f"{REQUESTED_UNDO_PREFIX}{params.who}: {params.why}", non_retryable=True)
    if claimed and context.is_full_undo:
        report = await finish_unwind(context, cause)
        if report.outcome is Outcome.INCOMPLETE:
            raise_unwind_outcome(report, cause, cause)
        return report
    # What follows reports a partial undo, or a saga that was already closed and therefore not claimed.
    unresolved = [record for record in context.steps.records if not has_no_outstanding_effect(record)]
    outcome = Outcome.INCOMPLETE if unresolved else Outcome.UNDONE
    if not unresolved and any(map(was_waived, context.steps.records)):
        outcome = Outcome.LEFT
    report = context.build_report(outcome, error=cause.message, unwound=True)
    context.set_headline(report.status.describe(report.grades))
    is_clean = outcome is Outcome.UNDONE
    context.set_state_attribute(StateAttributeValue.UNDONE if is_clean else StateAttributeValue.NOT_CLEAN)
    if unresolved:
        await open_reconciliation(
            context.saga, task_queue=context.task_queue, reference=None, min_version=context.min_version
        )
        raise UndoIncomplete(_format_incomplete_undo(unresolved), report)
    return report


def _format_incomplete_undo(unresolved: list[Record]) -> str:
    summary = "; ".join(
        f"{record.summary} is {record.state.value}: {record.error or 'reason unknown'}"
        for record in unresolved
    )
    return (
        f"The partial undo is NOT complete and needs an operator: {summary}. The other steps remain applied"
    )

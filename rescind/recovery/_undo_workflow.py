"""The workflow that undoes all or part of a saga from its ledger records."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from pydantic import JsonValue
from temporalio import workflow
from temporalio.client import Client, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ActivityError, ApplicationError

from rescind.approvals._decisions import Opinion
from rescind.contract._catalogue import Catalogue
from rescind.contract._errors import SagaTakenOver, StepFailed, UndoIncomplete, deepest, type_of_failure
from rescind.contract._models import Grade, Restoration
from rescind.contract._tool import Risk
from rescind.ledger import EffectOutline
from rescind.protocol._activity_spec import short
from rescind.protocol._formatting import in_markdown, in_words
from rescind.protocol._keys import approval_digest, key_of
from rescind.protocol._messages import UndoOrder
from rescind.protocol._operator_input import NOTE
from rescind.protocol._report import Compensation, Outcome, SagaReport
from rescind.protocol._saga_activities import GIVE_UP, TAKEN_OVER
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import STANDING, RecordState
from rescind.protocol._step_record import Record, is_clean
from rescind.protocol._system_workflows import (
    AFTER_THE_FACT,
    OPERATIONS_QUEUE,
    UNDO_SAGA,
    UndoSagaOrder,
    undo_id,
)
from rescind.reconciliation._messages import Verb, Word, WordOrder
from rescind.reconciliation._reconciler import TAKE_WORD
from rescind.recovery._messages import TAKE_OVER, TakenSaga, undo_refused
from rescind.saga._approvals import Gates
from rescind.saga._concurrency import undisturbed
from rescind.saga._failure_messages import raise_outcome
from rescind.saga._saga import QUERY
from rescind.saga._start_activity import start_errand
from rescind.saga._state import Stack
from rescind.saga._system_workflows import open_reconciliation
from rescind.saga._unwind import conclude, take_back

_STEP = "undo"
"""Must match the key suffix in the ledger's SQL function `undo_question`."""

_TOOL = "rescind.undo"

_PEOPLE = 2

_WITHIN = timedelta(days=1)

_NAMED = 30


def critical_steps(catalogue: Catalogue, effects: Iterable[EffectOutline]) -> list[str]:
    """Summarize the outstanding, undoable steps of critical tools, newest first."""
    # This text is hashed into the approval digest. Rewording it invalidates pending approvals.
    summaries = [
        f"{effect.key.rpartition('/')[2]}: {in_words(effect.tool, effect.request)}"
        for effect in effects
        if effect.state in STANDING and not effect.no_op and _is_critical(catalogue, effect.tool)
    ]
    summaries.reverse()
    more = len(summaries) - _NAMED
    return [*summaries[:_NAMED], f"and {more} more"] if more > 0 else summaries


def _is_critical(catalogue: Catalogue, name: str) -> bool:
    tool = catalogue.get(name)
    return tool is not None and tool.risk is Risk.CRITICAL and tool.compensate is not None


def digest(params: UndoSagaOrder, critical: list[str]) -> str:
    """Return the digest that binds an approval to this exact undo. The claim consumes the approval."""
    return approval_digest(_TOOL, _request(params, critical), key_of(params.saga, _STEP))


def _request(params: UndoSagaOrder, critical: list[str]) -> dict[str, JsonValue]:
    # Keys and values are hashed into the approval digest. Do not reword them.
    return {
        "saga": params.saga,
        "who": params.who,
        "why": params.why,
        "critical": "\n".join(critical),
        "steps": ", ".join(params.steps) if params.steps else "all of it",
    }


async def agree(stack: Stack, params: UndoSagaOrder, critical: list[str]) -> None:
    """Wait until an approver other than the requester sends the `approve` Update.

    Raises:
        ApplicationError: Type `UndoRefused` if the undo was rejected or not approved in a day. Nothing was changed.
        SagaTakenOver: Another workflow has claimed the saga.
        asyncio.CancelledError: The undo was cancelled. Nothing was changed.
    """
    approvals = Gates(stack, _WITHIN)
    approvals.listen()
    record = Record(
        step=_STEP,
        seq=(),
        tool=_TOOL,
        summary=f"undo {params.saga}",
        request=_request(params, critical),
        started=workflow.now(),
    )
    stack.records.append(record)
    asked_by = Opinion(step=_STEP, who=params.who, note=params.why[:NOTE].strip() or None)
    try:
        await approvals.wait(record, risk=Risk.CRITICAL, people=_PEOPLE, asked_by=asked_by)
    except StepFailed as failed:
        stack.show(f"not undone: {record.error}")
        raise undo_refused(str(record.error)) from failed


async def start_undo(
    client: Client, order: UndoSagaOrder, *, join: bool
) -> WorkflowHandle[object, SagaReport]:
    """Start the workflow that undoes a saga. Only one runs per saga at a time.

    Args:
        client: A client for the saga's namespace.
        order: The saga and steps to undo.
        join: If an undo is already running, return its handle, even if it has different input.

    Raises:
        temporalio.exceptions.WorkflowAlreadyStartedError: An undo is running and `join` is False.
        temporalio.service.RPCError: The server is unavailable.
    """
    scope = f", {len(order.steps)} of its steps" if order.steps is not None else ""
    conflict = WorkflowIDConflictPolicy.USE_EXISTING if join else WorkflowIDConflictPolicy.FAIL
    return await client.start_workflow(
        UNDO_SAGA,
        order,
        id=undo_id(order.saga),
        task_queue=OPERATIONS_QUEUE,
        result_type=SagaReport,
        id_conflict_policy=conflict,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        static_summary=short(in_markdown(f"undo {order.saga.rpartition('/')[0]}{scope}")),
        static_details=in_markdown(f"{order.who}: {order.why}"),
    )


@workflow.defn(name=UNDO_SAGA)
class UndoSaga:
    """Claims a saga and unwinds it the same way as the saga's own workflow would.

    The workflow returns the report once all requested steps are undone, even if they already were. It fails with
    `UndoIncomplete` if an effect remains, `UndoRefused` if the undo never started, and `SagaTakenOver` if another
    workflow claims the saga. Cancellation takes effect only while it waits for approval.
    """

    def __init__(self) -> None:
        self._stack: Stack | None = None

    @workflow.run
    async def run(self, params: UndoSagaOrder) -> SagaReport:
        """Undo one saga."""
        claim = await undisturbed(_taken(params))
        while claim.critical:
            await self._agreed(params, claim)
            claim = await undisturbed(_taken(params))
        outcome = await undisturbed(self._undo(params, claim))
        if isinstance(outcome, UndoSagaOrder):
            workflow.continue_as_new(outcome)
        return outcome

    @workflow.query(name=QUERY)
    def report(self) -> SagaReport:
        """Return the progress of the undo."""
        if self._stack is None:
            return SagaReport(saga="", outcome=Outcome.RUNNING)
        return self._stack.report(Outcome.RUNNING)

    async def _agreed(self, params: UndoSagaOrder, claim: TakenSaga) -> None:
        self._stack = Stack.taken_over(params.saga, claim.seen, [], whole=False, queue=params.task_queue)
        await agree(self._stack, params, claim.critical)

    async def _undo(self, params: UndoSagaOrder, claim: TakenSaga) -> SagaReport | UndoSagaOrder:
        whole = params.steps is None
        stack = Stack.taken_over(
            params.saga, claim.epoch or 0, claim.records, whole=whole, queue=params.task_queue
        )
        stack.beyond, stack.beside, stack.shown = claim.beyond, claim.beside, claim.shown
        self._stack = stack
        stack.show("being undone")
        to_undo = [record for record in stack.newest_first() if record.step in claim.take_back]
        to_waive = [
            candidate
            for candidate in to_undo
            if candidate.step in params.let_stand and candidate.state is RecordState.APPLIED
        ]
        if to_waive and not workflow.patched("rescind-lets-stand"):  # older histories did not waive
            to_waive = []
        await take_back(stack, [candidate for candidate in to_undo if candidate not in to_waive])
        for record in to_waive:
            await _let_stand(stack, params, record)
        if claim.more:
            return params.model_copy(update={"epoch": claim.epoch, "below": to_undo[-1].seq})
        return await _concluded(stack, params, claimed=claim.epoch is not None)


async def _taken(params: UndoSagaOrder) -> TakenSaga:
    try:
        return await start_errand(
            TAKE_OVER, params, "take-over", f"take over {params.saga}", queue=params.task_queue
        )
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        raise _as_it_is(error) from error


def _as_it_is(error: ActivityError) -> ApplicationError:
    return ApplicationError(deepest(error), type=type_of_failure(error), non_retryable=True)


async def _let_stand(stack: Stack, params: UndoSagaOrder, record: Record) -> None:
    """Waive an irreversible step on behalf of the requester. If that fails, leave it stuck for an operator."""
    effect, queue = stack.order(record).model_dump(), stack.task_queue
    decision = Word(step=record.step, who=params.who, note=params.why[:NOTE].strip() or None)
    summary = f"waived by {params.who}: {record.summary}"
    try:
        await start_errand(GIVE_UP, UndoOrder(**effect), f"{record.step}/give-up", summary, queue=queue)
        stack.turn(record, RecordState.STUCK, error="the step is irreversible")
        waived = WordOrder(**effect, verb=Verb.WAIVE, word=decision)
        await start_errand(TAKE_WORD, waived, f"{record.step}/waive", summary, queue=queue)
    except ActivityError as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        workflow.logger.error("%s needs an operator: %s", record.step, deepest(error))
        stack.turn(record, RecordState.STUCK, error=deepest(error))
        return
    # Same wording as the detail that the ledger's SQL function `resolve` stores.
    record.restoration = Restoration(
        grade=Grade.RESIDUE, detail=f"left standing, says {params.who}: {params.why}"
    )
    stack.turn(record, RecordState.RESOLVED)


async def _concluded(stack: Stack, params: UndoSagaOrder, *, claimed: bool) -> SagaReport:
    report = await _reported(stack, params, claimed=claimed)
    waived_steps = {
        record.step: record.summary
        for record in stack.records
        if record.step in params.let_stand and record.state is RecordState.RESOLVED
    }
    if not waived_steps:
        return report
    stack.list_as(Shown.NOT_CLEAN)
    summary = "; ".join(waived_steps.values())
    steps = [
        step.model_copy(update={"compensation": Compensation.FAILED}) if step.step in waived_steps else step
        for step in report.steps
    ]
    raise UndoIncomplete(
        f"{report.error}. All steps were undone except these irreversible ones, waived by {params.who}: {summary}",
        report.model_copy(update={"outcome": Outcome.LEFT, "steps": steps}),
    )


async def _reported(stack: Stack, params: UndoSagaOrder, *, claimed: bool) -> SagaReport:
    cause = ApplicationError(f"{AFTER_THE_FACT}{params.who}: {params.why}", non_retryable=True)
    if claimed and stack.whole:
        report = await conclude(stack, cause)
        if report.outcome is Outcome.INCOMPLETE:
            raise_outcome(report, cause, cause)
        return report
    unresolved = [record for record in stack.records if not is_clean(record)]
    report = stack.report(
        Outcome.INCOMPLETE if unresolved else Outcome.UNDONE, error=cause.message, unwound=True
    )
    stack.show("NOT clean: needs an operator" if unresolved else "undone")
    stack.list_as(Shown.NOT_CLEAN if unresolved else Shown.UNDONE)
    if unresolved:
        await open_reconciliation(stack.saga, task_queue=stack.task_queue, reference=None)
        raise UndoIncomplete(_left_in_words(unresolved), report)
    return report


def _left_in_words(unresolved: list[Record]) -> str:
    summary = "; ".join(
        f"{record.summary} is {record.state.value}: {record.error or 'reason unknown'}"
        for record in unresolved
    )
    return (
        f"The partial undo is NOT complete and needs an operator: {summary}. The other steps remain applied"
    )

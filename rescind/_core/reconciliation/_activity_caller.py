"""Starts a reconciliation's activities, and combines them into the retry of one step.

This is workflow code whose recorded histories must replay. Every activity's ID ends in a shared counter, so an added or
reordered activity changes the IDs of the later ones, and needs a new member of `Patch`.

An ID such as `charge#1/undo-7` is also parsed, with `STEP_ACTIVITY_ID`. Reports and repairs recognize a step's undo and
lookup by the words `undo` and `settle` in it.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio.exceptions import ActivityError
from temporalio.workflow import ActivityHandle

from rescind._core._timings import TIMINGS
from rescind._core.alerts._dispatch import SEND_ALERT_ACTIVITY, SendAlertInput
from rescind._core.alerts._models import Alert
from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE, get_cause_message, get_failure_type
from rescind._core.contract._models import Grade, Restoration
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._cases import UnresolvedReason
from rescind._core.protocol._operator_input import Action, format_decision_summary
from rescind._core.protocol._payloads import (
    LateLook,
    SagaRef,
    SettleInput,
    StepRef,
    StepResult,
    UndoInput,
    UndoSpec,
)
from rescind._core.protocol._saga_activities import MARK_STUCK_ACTIVITY
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import ReconcileInput
from rescind._core.reconciliation._payloads import (
    ACTIONS_CHECKED_BY_LOOKUP,
    ACTIONS_ON_ANY_STEP,
    CLOSE_RECONCILIATION_ACTIVITY,
    LIST_UNRESOLVED_ACTIVITY,
    OPERATOR_ACTION_ACTIVITY,
    HoldInput,
    OperatorActionInput,
    OperatorActionResult,
    OperatorInput,
    ReconciliationStatus,
    UnresolvedStep,
    is_bulk_retry,
)
from rescind._core.saga import _scheduling
from rescind._core.saga._patches import Patch
from rescind._core.saga._scheduling import StepQueues, start_internal_activity

RetryOutcome = tuple[RecordState, str]
"""A step's state after a retry, and a message that explains it."""


class ActivityCaller:
    """Starts the activities of one reconciliation on the task queues of the saga and its steps."""

    def __init__(self, params: ReconcileInput) -> None:
        self._saga = params.saga
        # The saga's task queue, or None for this workflow's own. `list_unresolved` may replace it.
        self._queue = params.task_queue
        self._activity_count = 0
        self._queues = StepQueues()

    @property
    def served_queue(self) -> str | None:
        """The saga's task queue, unless it has no workers."""
        return None if self._queues.is_unserved(self._queue) else self._queue

    async def list_unresolved(self) -> ReconciliationStatus:
        """Read the unresolved steps from the ledger."""
        params = SagaRef(saga=self._saga, epoch=0)

        def start(queue: str | None, wait: timedelta | None) -> ActivityHandle[ReconciliationStatus]:
            summary = "list unresolved steps"
            return self._start_activity(
                LIST_UNRESOLVED_ACTIVITY, params, "look", summary, queue=queue, schedule_to_start_timeout=wait
            )

        status = await self._queues.run_with_fallback(self._queue, start)
        if status.served_queue is None or not Patch.STEP_ORIGINS.is_active():
            return status
        # The saga's own queue has workers, which may know the tools that the first reader lacked.
        self._queue = status.served_queue
        self._queues.mark_served(self._queue)
        return await self._queues.run_with_fallback(self._queue, start)

    async def record_action(
        self, step: UnresolvedStep | None, action: Action, decision: OperatorInput, epoch: int
    ) -> OperatorActionResult:
        """Check an operator's decision against the lookup, on the step's task queue, and record it.

        `step` is None for a `hold` or `reopen`, whose step the reconciliation need not list.
        """
        unlisted = StepRef(saga=self._saga, epoch=epoch, step=decision.step, seq=(), tool="")
        step_ref = (self._build_step_ref(step, epoch) if step else unlisted).model_dump()
        undo = step.reversal if step else None
        summary = f"{format_decision_summary(action, decision.who, decision.proof)}: {decision.note or ''}"
        timeout = timedelta(seconds=10 + (undo.start_to_close if undo else 0))
        limit = None
        if action in (*ACTIONS_ON_ANY_STEP, Action.LOOK_UP):
            # The activity is retried without a limit, for example while the ledger is down. These actions must fail
            # instead, so that the operator gets an answer, and a hold does not begin long after it was requested.
            limit = timeout + 2 * TIMINGS.worker_wait
        # If this queue has no workers, `run_with_fallback` uses the workflow's, where the step's lookup must not run.
        own_queue = self._queue
        if undo and action in ACTIONS_CHECKED_BY_LOOKUP:
            own_queue = undo.queue or self._queue
            self._queues.mark_served(own_queue)  # a worker may have been started for this decision

        def start(queue: str | None, wait: timedelta | None) -> ActivityHandle[OperatorActionResult]:
            params = OperatorActionInput(
                **step_ref,
                verb=action,
                word=decision,
                seconds=decision.seconds if isinstance(decision, HoldInput) else None,
                is_fallback=queue != own_queue,
                is_unrepeated=step is not None and step.is_unrepeated,
                is_bulk=is_bulk_retry(decision),
            )
            return self._start_activity(
                OPERATOR_ACTION_ACTIVITY,
                params,
                f"{decision.step}/{action}",
                summary,
                schedule_to_close_timeout=limit,
                queue=queue,
                start_to_close=timeout,
                schedule_to_start_timeout=wait,
            )

        return await self._queues.run_with_fallback(own_queue, start)

    async def run_on_step_queue(
        self,
        step: UnresolvedStep,
        undo: UndoSpec,
        epoch: int,
        work: Callable[[UndoSpec], Awaitable[RetryOutcome]],
    ) -> RetryOutcome:
        """Run `work`, or leave the step unresolved if its task queue cannot process it."""
        undo = undo.model_copy(update={"queue": undo.queue or self._queue})
        outcome = await self._queues.run_or_escalate(self._build_step_ref(step, epoch), undo, work)
        return (outcome.state, str(outcome.why)) if isinstance(outcome, StepResult) else outcome

    def undo(
        self, step: UnresolvedStep, reversal: UndoSpec, epoch: int, *, attempts: int
    ) -> ActivityHandle[Restoration]:
        """Undo a step. After failed attempts, run the lookup first in case the effect is already gone.

        The lookup is skipped after a conflict, because it does not compare state the way a compensation does.
        """
        step_ref = self._build_step_ref(step, epoch).model_dump()
        params = UndoInput(
            **step_ref,
            last_try=step.undo_try + attempts,
            look_first=step.how is UnresolvedReason.FAILED,
            whole=False,  # this undoes no other step, so an open saga must stay open
            late_look=LateLook.WAIT,
        )
        activity_id = self._next_activity_id(f"{step.step}/undo")
        summary = reversal.format_label(step.summary)
        name = str(reversal.compensate)
        return _scheduling.start_activity_with_undo_options(
            name,
            params,
            Restoration,
            activity_id,
            summary,
            reversal=reversal,
            queue=self._queue,
            timeout_factor=2,
        )

    def settle(self, step: UnresolvedStep, reversal: UndoSpec, epoch: int) -> ActivityHandle[StepResult]:
        """Repeat the lookup for a step that is in doubt or pending."""
        ref = self._build_step_ref(step, epoch)
        activity_id = self._next_activity_id(f"{step.step}/settle")
        params = SettleInput(**dict(ref), recheck="once") if step.is_pending else ref
        return _scheduling.start_settle_activity(
            params, activity_id, step.summary, reversal=reversal, queue=self._queue
        )

    async def recheck(self, step: UnresolvedStep, epoch: int) -> RecordState | None:
        """Repeat the lookup of a pending step, and return its new state if it has become complete or absent."""
        if step.reversal is None:
            return None
        undo = step.reversal.model_copy(update={"queue": step.reversal.queue or self._queue})
        with suppress(ActivityError):  # the next refresh shows a takeover
            found = await self._queues.run_or_escalate(
                self._build_step_ref(step, epoch), undo, lambda spec: self.settle(step, spec, epoch)
            )
            if found.state is RecordState.ABSENT or found.result is not None:
                return found.state
        return None

    def mark_stuck(self, step: UnresolvedStep, epoch: int) -> ActivityHandle[None]:
        """Record that an applied step cannot be undone."""
        params = UndoInput(**self._build_step_ref(step, epoch).model_dump())
        return self._start_activity(
            MARK_STUCK_ACTIVITY, params, f"{step.step}/give-up", f"cannot be undone: {step.summary}"
        )

    def send_alert(self, channel: str, alert: Alert, limit: timedelta) -> ActivityHandle[None]:
        """Send an alert to one channel, retrying for up to `limit`. Cancellation waits for the current attempt."""
        params = SendAlertInput(channel=channel, alert=alert)
        summary = f"alert {channel}: {alert.headline}"
        return self._start_activity(
            SEND_ALERT_ACTIVITY, params, f"alert/{channel}", summary, schedule_to_close_timeout=limit
        )

    def store_report(self) -> ActivityHandle[None]:
        """Store the saga's current report in the ledger."""
        params = SagaRef(saga=self._saga, epoch=0)
        return self._start_activity(CLOSE_RECONCILIATION_ACTIVITY, params, "close", "store the final report")

    def _build_step_ref(self, step: UnresolvedStep, epoch: int) -> StepRef:
        return StepRef(saga=self._saga, epoch=epoch, step=step.step, seq=step.seq, tool=step.tool)

    def _start_activity[InputT, ResultT](
        self, spec: ActivitySpec[InputT, ResultT], params: InputT, name: str, summary: str, **options: Any
    ) -> ActivityHandle[ResultT]:
        options.setdefault("queue", self.served_queue)
        return start_internal_activity(spec, params, self._next_activity_id(name), summary, **options)

    def _next_activity_id(self, name: str) -> str:
        self._activity_count += 1
        return f"{name}-{self._activity_count}"


class EpochChangedError(Exception):
    """Another workflow has claimed the saga since the last refresh. Nothing was changed."""


async def retry_step_undo(
    activities: ActivityCaller,
    step: UnresolvedStep,
    epoch: int,
    *,
    attempts: int,
    confirmed: bool = False,
) -> RetryOutcome:
    """Settle a step if it is in doubt, then undo it if it was applied, trying at most `attempts` times.

    `confirmed` skips the lookup because an operator has confirmed the effect.

    Raises:
        EpochChangedError: Another workflow has claimed the saga.
    """
    if confirmed:
        # Even a repeated confirmation outweighs a lookup that finds nothing. With this reason, `undo` does not look
        # up the step first.
        step = step.model_copy(update={"how": UnresolvedReason.IN_DOUBT})

    async def settle_and_undo(undo: UndoSpec) -> RetryOutcome:
        if step.state is RecordState.IN_DOUBT and not confirmed:
            result = await activities.settle(step, undo, epoch)
            if result.state is not RecordState.APPLIED:
                return result.state, result.why or "determined by the lookup"
        if step.goes_forward:
            return RecordState.APPLIED, "found by the lookup"
        return await _undo_or_mark_stuck(activities, step, undo, epoch, attempts)

    if step.reversal is None:
        return step.state, step.known
    try:
        return await activities.run_on_step_queue(step, step.reversal, epoch, settle_and_undo)
    except ActivityError as error:
        if get_failure_type(error) == TAKEN_OVER_FAILURE_TYPE:
            raise EpochChangedError from error
        return RecordState.STUCK, get_cause_message(error)


async def _undo_or_mark_stuck(
    activities: ActivityCaller, step: UnresolvedStep, reversal: UndoSpec, epoch: int, attempts: int
) -> RetryOutcome:
    if reversal.compensate is None:
        await activities.mark_stuck(step, epoch)
        return RecordState.STUCK, "the step is irreversible and remains applied"
    restoration = await activities.undo(step, reversal, epoch, attempts=attempts)
    return RecordState.UNDONE, _format_undo_grade(restoration)


def _format_undo_grade(restoration: Restoration) -> str:
    if restoration.grade not in (Grade.RESIDUE, Grade.UNVERIFIED):
        return restoration.detail or ""
    return restoration.grade.value + (f" ({restoration.detail})" if restoration.detail else "")

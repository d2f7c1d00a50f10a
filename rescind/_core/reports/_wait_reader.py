"""Reads what a saga waits for from Temporal's pending work: the cause, the attempts and the time of the next.

`add_running_children` finds the open runs, `_RunReader` turns the pending work of each into `Wait`s, and
`add_ledger_facts` corrects those and masks their errors. Nothing here writes to Temporal or to the ledger.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple, cast

from google.protobuf.timestamp_pb2 import Timestamp
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import (
    EventType,
    PendingActivityState,
    PendingNexusOperationState,
    TimeoutType,
)
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflow.v1 import PendingActivityInfo, PendingNexusOperationInfo
from temporalio.api.workflowservice.v1 import GetWorkflowExecutionHistoryReverseRequest
from temporalio.client import Client, WorkflowExecutionDescription, WorkflowExecutionStatus
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.alerts._dispatch import SEND_ALERT_ACTIVITY
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._sensitive import find_secrets, mask_text
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.ledger._views import EffectView
from rescind._core.protocol import _keys
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._locks import CHECK_ONCE_ACTIVITY, WAIT_FOR_LOCKS_ACTIVITY
from rescind._core.protocol._remote_calls import CALL_NOT_ENDED_FAILURE_TYPE
from rescind._core.protocol._saga_activities import AWAIT_DECISION_ACTIVITY
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.protocol._system_workflows import reconciliation_id, undo_id
from rescind._core.reports._waits import (
    Wait,
    WaitKind,
    WaitState,
    count_seconds_since,
    has_lasted,
)
from rescind._core.saga._retry_notes import RETRY_MEMO_PREFIX, RetryNote
from rescind._core.temporal_reads._history_cache import HistoryCache
from rescind._core.temporal_reads._run_events import STEP_ACTIVITY_ID
from rescind._core.temporal_reads._saga_work import InputNames, SagaWork
from rescind._core.temporal_reads._workflow_status import (
    describe_owner_workflow,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._core.worker.runtime._existing_activities import unwrap_server_failure

_MAX_CHILDREN_CHECKED = 100

_HISTORY_PAGE_SIZE = 50
_MAX_HISTORY_PAGES = 10

_ENCODED_MESSAGE = "Encoded failure"
"""The SDK's placeholder for a failure's message that has not been decoded."""

_COMPARED_CHARS = 100
"""Temporal and the ledger truncate a long error at different lengths."""


class _Schedule(NamedTuple):
    """What the event that scheduled an activity shows.

    Attributes:
        names: What its input names, or None if the input is unknown. The input itself may be too large to cache.
        first_scheduled: When its first attempt was scheduled, or a later time if the history is too long to read.
    """

    names: InputNames | None = None
    first_scheduled: datetime | None = None


# The functions that fill these caches also return whether their value is conclusive, and may therefore be kept.
_schedules: HistoryCache[_Schedule] = HistoryCache()
_failed_tasks: HistoryCache[bytes | None] = HistoryCache()

_KINDS_BY_FAILURE_TYPE = {
    "LedgerUnavailable": WaitKind.LEDGER,
    "LedgerKeyUnavailable": WaitKind.LEDGER,
    "LedgerNotInstalled": WaitKind.LEDGER,
    "LedgerBehind": WaitKind.LEDGER,
    "WaitingForSaga": WaitKind.LOCK,
    CALL_NOT_ENDED_FAILURE_TYPE: WaitKind.REMOTE_CALL,
    "LookupFailed": WaitKind.LOOKUP,
    "EffectRemains": WaitKind.VERIFICATION,
}
"""`format_failure` also omits these types from an error's text, because the kind of the wait already explains it."""

_KINDS_BY_ACTIVITY = {WAIT_FOR_LOCKS_ACTIVITY.name: WaitKind.LOCK, CHECK_ONCE_ACTIVITY.name: WaitKind.LOCK}
_KINDS_BY_ID_SUFFIX = {None: WaitKind.CALL, "settle": WaitKind.LOOKUP, "undo": WaitKind.COMPENSATION}


async def fetch_waits(
    client: Client, saga: str, effects: Sequence[EffectView] = (), state: SagaState = SagaState.OPEN
) -> list[Wait]:
    """Return the delayed work of an unfinished saga, oldest first. It needs no worker, and adds no history event.

    Args:
        client: A client with the keys for the saga's failures.
        saga: The saga's ID without the namespace.
        effects: Its rows in the ledger, if that is reachable. See `add_ledger_facts`.
        state: Its state in the ledger. See `SagaWork`.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    owner, undo, reconciliation = await asyncio.gather(
        describe_owner_workflow(client, saga),
        describe_workflow_or_none(client, undo_id(saga)),
        describe_workflow_or_none(client, reconciliation_id(saga)),
    )
    work = SagaWork(client, saga, state)
    runs = await add_running_children(work, select_open_runs([owner.run, undo, reconciliation]))
    waits = await read_waits(work, runs)
    # Without an open run, nothing is retried, although a step's row may still look like a failing local activity.
    return [wait for wait in add_ledger_facts(waits, saga, effects if runs else ()) if wait.is_delayed]


async def fetch_run_waits(
    client: Client,
    saga: str,
    run: WorkflowExecutionDescription,
    read_effects: Callable[[str], Awaitable[Sequence[EffectView] | None]],
    running_steps: Iterable[str] = (),
) -> list[Wait]:
    """Return the delayed work of one run and its children.

    Args:
        client: A client with the keys for the run's failures.
        saga: The saga's ID without the namespace, or empty for the work of all sagas in the run.
        run: The run's description.
        read_effects: Supplies a saga's rows, which have the values to mask, or None without a ledger.
        running_steps: The steps in progress. One that Temporal does not list may be a failing local activity.
    """
    work = SagaWork(client, saga)
    runs = await add_running_children(work, select_open_runs([run]))
    pending = await read_waits(work, runs)
    waits = [wait for wait in pending if wait.is_delayed]
    # The ledger is read only to mask an error, or to explain a step that Temporal does not list.
    has_error = any(wait.last_error for wait in waits)
    listed_steps = {wait.step for wait in pending}
    if not has_error and listed_steps.issuperset(running_steps):
        return waits
    effects = await read_effects(saga)
    if effects is None:
        return [_hide_unmasked_error(wait) for wait in waits]
    return [wait for wait in add_ledger_facts(pending, saga, effects) if wait.is_delayed]


def _hide_unmasked_error(wait: Wait) -> Wait:
    """Hide an error that no step's wrapper has masked, unless its cause is known. Only the ledger has the secrets."""
    is_unmasked = wait.kind in (WaitKind.ACTIVITY, WaitKind.WORKFLOW_TASK)
    if wait.last_error and is_unmasked and not wait.specific_advice:
        return wait.model_copy(update={"last_error": "not shown without the ledger; see Temporal's Web UI"})
    return wait


def select_open_runs(
    runs: Iterable[WorkflowExecutionDescription | None],
) -> list[WorkflowExecutionDescription]:
    """Drop closed runs, for which Temporal still lists the work that was pending at their end."""
    return [run for run in runs if run and is_run_open(run)]


async def add_running_children(
    work: SagaWork, roots: Sequence[WorkflowExecutionDescription]
) -> list[WorkflowExecutionDescription]:
    """Add the saga's running descendants, which hold the activities of child sagas and long unwinds."""
    runs = {run.id: run for run in roots}
    children = [(run, child) for run in roots for child in run.raw_description.pending_children]
    while children and len(runs) < _MAX_CHILDREN_CHECKED:
        parent, child = children.pop()
        if child.workflow_id in runs:
            continue
        if work.is_shared(parent) and not await work.includes_child(child):
            continue
        run = await describe_workflow_or_none(work.client, child.workflow_id)
        if run and is_run_open(run):
            runs[run.id] = run
            children += [(run, each) for each in run.raw_description.pending_children]
    return list(runs.values())


async def read_waits(work: SagaWork, runs: Iterable[WorkflowExecutionDescription]) -> list[Wait]:
    """Return the saga's pending work in these runs, oldest first, whether or not it is delayed.

    The errors may contain secrets. Pass the result through `add_ledger_facts` before showing them.
    """
    waits = [wait for run in runs for wait in await _RunReader(work, run).read()]
    return sorted(waits, key=lambda wait: -count_seconds_since(wait.since))


def add_ledger_facts(waits: Sequence[Wait], saga: str, effects: Sequence[EffectView]) -> list[Wait]:
    """Complete the waits with what only the ledger knows.

    That is the step of a call with its own activity ID, an error that Temporal has dropped or replaced, the number of
    real calls, the retries of a local activity, and the sensitive values to mask in errors that no step's wrapper has
    seen.
    """
    by_step = {effect.key.removeprefix(f"{saga}/"): effect for effect in effects}
    steps_by_id: dict[str, str] = {}
    secrets = set[str]()
    for step, effect in by_step.items():
        origin = effect.origin or {}
        steps_by_id[_keys.provider_key(effect.key)] = step
        steps_by_id[str(origin.get("activity_id"))] = step
        undo = cast("dict[str, list[str]]", origin.get("undo", {}))
        secrets.update(find_secrets([effect.request, effect.result], undo.get("sensitive", ())))

    def complete(wait: Wait) -> Wait:
        step = steps_by_id.get(wait.activity_id, wait.step)
        kind = wait.kind
        if wait.step is None and step and kind is WaitKind.ACTIVITY:
            kind = WaitKind.CALL
        error = wait.last_error
        attempts = wait.attempts
        if effect := by_step.get(step or ""):
            error = _add_recorded_error(error, kind, effect)
            attempts = _count_real_attempts(wait, kind, effect)
        if error:
            error = mask_text(error, secrets)
        return wait.model_copy(update={"step": step, "kind": kind, "last_error": error, "attempts": attempts})

    busy = {wait.workflow_id for wait in waits if wait.kind is WaitKind.WORKFLOW_TASK}
    applied = {step for step, effect in by_step.items() if effect.state is RecordState.APPLIED}

    def is_stale_note(wait: Wait) -> bool:
        """A retry note outlasts its step's successful attempt until the next workflow task has run."""
        return bool(wait.noted_advice) and wait.step in applied and wait.workflow_id in busy

    completed = [complete(wait) for wait in waits if not is_stale_note(wait)]
    pending = {wait.step for wait in completed}
    local = (_to_local_wait(saga, step, effect) for step, effect in by_step.items() if step not in pending)
    return [*completed, *filter(None, local)]


def _add_recorded_error(error: str | None, kind: WaitKind, effect: EffectView) -> str | None:
    """Use the ledger's error if Temporal's is still encoded, and put it first if Temporal's is a different one."""
    if not (error and effect.error):
        return error
    recorded = _drop_activity_list(effect.error)
    if error.endswith(_ENCODED_MESSAGE):
        is_recorded = kind in (WaitKind.CALL, WaitKind.COMPENSATION, WaitKind.VERIFICATION)
        return recorded if is_recorded else error
    message = effect.error.split(": ", 1)[-1][:_COMPARED_CHARS]  # without the error's type
    if effect.state in (RecordState.INTENDED, RecordState.UNDOING) and message not in error:
        return f"{recorded}; {error}"
    return error


def _count_real_attempts(wait: Wait, kind: WaitKind, effect: EffectView) -> int:
    """Lower Temporal's count to the calls that the ledger has recorded and that have ended, but not below one."""
    if kind not in (WaitKind.CALL, WaitKind.COMPENSATION):
        return wait.attempts
    if is_remote_tool(effect.tool):  # the ledger has only one attempt for all retries of a remote call
        return wait.attempts
    if kind is WaitKind.CALL:
        ended = _count_forward_calls(effect)
        # The row is read after Temporal's list, so the call is still running only if both say so.
        if wait.state is WaitState.RUNNING and effect.attempt in effect.unproven:
            ended -= 1
    else:
        ended = count_calls(effect)
    return min(wait.attempts, max(ended, 1))


def count_calls(effect: EffectView) -> int:
    """Return the attempts of a step's call, or of its undo once that has begun, without those that only waited."""
    if effect.state is RecordState.INTENDED:
        return _count_forward_calls(effect)
    return effect.undo_try - (effect.unsent_undo_attempts or 0)


def _count_forward_calls(effect: EffectView) -> int:
    return effect.attempt - (effect.unsent_attempts or 0)


def _to_local_wait(saga: str, step: str, effect: EffectView) -> Wait | None:
    """Describe a failing local activity, which Temporal does not list."""
    is_local = effect.origin is not None and effect.origin.get("scheduled_at") is None
    if not (is_local and effect.error and effect.state in (RecordState.INTENDED, RecordState.UNDOING)):
        return None
    is_undoing = effect.state is RecordState.UNDOING
    return Wait(
        kind=WaitKind.COMPENSATION if is_undoing else WaitKind.CALL,
        state=WaitState.BACKING_OFF,
        workflow_id=_keys.parse_saga_id(saga).workflow_id,
        step=step,
        activity=effect.tool,
        attempts=max(count_calls(effect), 1),
        last_error=effect.error,
    )


class _RunReader:
    """Reads one run's pending work. It reads the end of the history only for work that is delayed."""

    def __init__(self, work: SagaWork, run: WorkflowExecutionDescription) -> None:
        self._work = work
        self._client = work.client
        self._run = run
        self._prefix = _keys.prefix_with_saga_key(work.saga, "")
        self._events: list[HistoryEvent] = []  # newest first
        self._next_page: bytes | None = b""  # None once there is nothing more to read
        self._cache_key = (run.run_id, run.history_length)
        self._is_readable = True  # False once a page has failed to load, so that "not found" is not cached

    async def read(self) -> list[Wait]:
        if self._run.status is not WorkflowExecutionStatus.RUNNING:  # it gets no tasks, whatever is pending
            return [Wait(kind=WaitKind.WORKFLOW_TASK, state=WaitState.PAUSED, workflow_id=self._run.id)]
        description = self._run.raw_description
        waits = [await self._read_workflow_task()] if description.HasField("pending_workflow_task") else []
        for pending in description.pending_activities:
            if pending.activity_type.name in (SEND_ALERT_ACTIVITY.name, AWAIT_DECISION_ACTIVITY.name):
                continue
            schedule = await self._get_schedule(pending)
            if not self._work.is_shared(self._run) or self._work.includes_activity(pending, schedule.names):
                waits.append(await self._read_activity(pending, schedule))
        if self._work.includes_unnamed or not self._work.is_shared(self._run):
            waits += [await self._read_operation(each) for each in description.pending_nexus_operations]
        return waits + await self._read_retry_notes()

    async def _read_retry_notes(self) -> list[Wait]:
        """Return the work that waits on one of Rescind's timers, unless a worker has accepted its latest attempt."""
        notes: list[RetryNote] = []
        for key in sorted(self._run.raw_info.memo.fields):
            if key.startswith(RETRY_MEMO_PREFIX):
                with suppress(Exception):  # a codec turns a removed note into None, and may raise anything
                    notes.append(RetryNote.model_validate(await self._run.memo_value(key)))
        if not notes:
            return []
        accepted = {
            each.activity_id
            for each in self._run.raw_description.pending_activities
            if each.attempt > 1 or has_lasted(_to_datetime(each.last_started_time))
        }
        return [
            Wait(
                kind=WaitKind.CALL if note.step else WaitKind.COMPENSATION,
                state=WaitState.BACKING_OFF,
                workflow_id=self._run.id,
                last_error=note.cause,
                noted_advice=note.advice,
                **note.model_dump(include={"step", "activity", "activity_id", "since"}),
            )
            for note in notes
            if note.activity_id not in accepted and self._is_own_note(note)
        ]

    def _is_own_note(self, note: RetryNote) -> bool:
        if note.workflow_id != self._run.id:  # an application may pass its memo on to a child
            return False
        return note.saga == self._work.saga or not self._work.is_shared(self._run)

    async def _get_schedule(self, pending: PendingActivityInfo) -> _Schedule:
        """Return how a delayed activity was scheduled. For any other, the history is not worth reading."""
        is_running = _get_activity_state(pending) is WaitState.RUNNING
        is_overdue = not is_running and has_lasted(_to_datetime(pending.scheduled_time))
        if pending.attempt <= 1 and not is_overdue:
            return _Schedule()
        key = (*self._cache_key, pending.activity_id)
        return await _schedules.get(key, lambda: self._read_schedule(pending.activity_id))

    async def _read_schedule(self, activity_id: str) -> tuple[_Schedule, bool]:
        """Find the event that scheduled an activity, because a description has only the time of the current attempt."""
        event = await self._find_event(
            lambda each: each.activity_task_scheduled_event_attributes.activity_id == activity_id
        )
        if event is None:
            oldest = _to_datetime(self._events[-1].event_time) if self._events else self._run.start_time
            return _Schedule(first_scheduled=oldest), self._is_readable
        names = await self._work.read_input(self._run, event)
        return _Schedule(names, _to_datetime(event.event_time)), names is not None

    async def _read_workflow_task(self) -> Wait:
        task = self._run.raw_description.pending_workflow_task
        scheduled = _to_datetime(task.scheduled_time)
        is_started = task.HasField("started_time")
        last_error = None
        since = scheduled
        stored = (
            await _failed_tasks.get(self._cache_key, self._read_failed_task) if task.attempt > 1 else None
        )
        if stored:
            event = HistoryEvent.FromString(stored)
            failure = event.workflow_task_failed_event_attributes.failure  # empty after a timeout
            last_error = await self._format_failure(failure) or "the workflow task timed out"
            since = _to_datetime(event.event_time)
        return Wait(
            kind=WaitKind.WORKFLOW_TASK,
            state=WaitState.RUNNING if is_started else WaitState.QUEUED,
            workflow_id=self._run.id,
            task_queue=self._run.task_queue,
            attempts=max(task.attempt - 1, 0),
            last_error=last_error,
            since=since,
            queued_since=None if is_started else scheduled,
        )

    async def _read_failed_task(self) -> tuple[bytes | None, bool]:
        """Return the last failed workflow task's event as bytes, so that decoding it cannot change the cache."""
        kinds = (EventType.EVENT_TYPE_WORKFLOW_TASK_FAILED, EventType.EVENT_TYPE_WORKFLOW_TASK_TIMED_OUT)
        event = await self._find_event(lambda each: each.event_type in kinds)
        stored = event.SerializeToString() if event else None
        return stored, self._is_readable

    async def _find_event(self, is_wanted: Callable[[HistoryEvent], bool]) -> HistoryEvent | None:
        while True:
            event = next(filter(is_wanted, self._events), None)
            if event or not await self._fetch_page():
                return event

    def _get_step_id(self, pending: PendingActivityInfo, names: InputNames | None) -> str:
        """Return the text to match with `STEP_ACTIVITY_ID`, which is empty if the activity belongs to no step.

        The input decides if it is known, because the application may have chosen the activity's ID.
        """
        if names is not None and not is_internal_activity(pending.activity_type.name):
            if not names.saga:  # the application's own call
                return ""
            if names.called_step:
                return names.called_step
        return pending.activity_id.removeprefix(self._prefix)

    async def _read_activity(self, pending: PendingActivityInfo, schedule: _Schedule) -> Wait:
        parts = STEP_ACTIVITY_ID.fullmatch(self._get_step_id(pending, schedule.names))
        state = _get_activity_state(pending)
        scheduled = _to_datetime(pending.scheduled_time)
        return Wait(
            kind=_get_activity_kind(pending, parts),
            state=state,
            workflow_id=self._run.id,
            step=parts["step"] if parts else None,
            activity=pending.activity_type.name,
            activity_id=pending.activity_id,
            task_queue=pending.activity_options.task_queue.name,
            attempts=max(pending.attempt - 1, 0),
            last_error=await self._format_failure(pending.last_failure),
            next_attempt=_to_datetime(pending.next_attempt_schedule_time),
            since=schedule.first_scheduled if pending.attempt > 1 else scheduled,
            queued_since=scheduled if state is WaitState.QUEUED else None,
        )

    async def _read_operation(self, pending: PendingNexusOperationInfo) -> Wait:
        is_started = pending.state == PendingNexusOperationState.PENDING_NEXUS_OPERATION_STATE_STARTED
        has_failed = not is_started and pending.HasField("last_attempt_failure")
        next_attempt = _to_datetime(pending.next_attempt_schedule_time) if has_failed else None
        return Wait(
            kind=WaitKind.CALL,
            state=WaitState.BACKING_OFF if next_attempt else WaitState.RUNNING,
            workflow_id=self._run.id,
            activity=f"{pending.service}.{pending.operation}",
            attempts=pending.attempt if has_failed else 0,
            last_error=await self._format_failure(pending.last_attempt_failure) if has_failed else None,
            next_attempt=next_attempt,
            since=_to_datetime(pending.scheduled_time),
        )

    async def _fetch_page(self) -> bool:
        """Read further back in the history. Return False at its start, at the limit, or if it cannot be read."""
        if self._next_page is None or len(self._events) >= _HISTORY_PAGE_SIZE * _MAX_HISTORY_PAGES:
            return False
        request = GetWorkflowExecutionHistoryReverseRequest(
            namespace=self._client.namespace,
            execution=WorkflowExecution(workflow_id=self._run.id, run_id=self._run.run_id),
            maximum_page_size=_HISTORY_PAGE_SIZE,
            next_page_token=self._next_page,
        )
        try:
            page = await self._client.workflow_service.get_workflow_execution_history_reverse(
                request, retry=True, timeout=TIMINGS.workflow_describe_timeout
            )
        except RPCError:  # the description alone still gives the attempts, and an activity's error
            self._next_page = None
            self._is_readable = False
            return False
        self._events += page.history.events
        self._next_page = page.next_page_token or None
        return True

    async def _format_failure(self, failure: Failure) -> str | None:
        await decode_failure_messages(failure, get_workflow_converter(self._client, self._run.id))
        return format_failure(failure)


def format_failure(failure: Failure) -> str | None:
    """Return a decoded failure's type and message, or None if it is empty."""
    failure = unwrap_server_failure(failure)
    if failure.HasField("timeout_failure_info"):
        name = TimeoutType.Name(failure.timeout_failure_info.timeout_type).removeprefix("TIMEOUT_TYPE_")
        return f"the attempt exceeded its {name.title().replace('_', '-')} timeout"
    kind = failure.application_failure_info.type
    message = _drop_activity_list(failure.message)
    is_self_explanatory = kind in (*_KINDS_BY_FAILURE_TYPE, "", "InFlight", "Overloaded")
    if message == _ENCODED_MESSAGE or not is_self_explanatory:
        distinct = (message,) if message == kind else (kind, message)
        message = ": ".join(filter(None, distinct))
    return truncate_and_escape(message) or None


def _drop_activity_list(message: str) -> str:
    """Remove the list of the worker's activities that the SDK appends to the error for an unknown activity."""
    return message.partition(", available activities")[0]


def _get_activity_kind(pending: PendingActivityInfo, id_parts: re.Match[str] | None) -> WaitKind:
    """Classify an activity by its last failure, or else by its type if this is its first attempt, or else by its ID."""
    failure_type = unwrap_server_failure(pending.last_failure).application_failure_info.type
    if failure_type in _KINDS_BY_FAILURE_TYPE:
        return _KINDS_BY_FAILURE_TYPE[failure_type]
    if pending.attempt <= 1 and pending.activity_type.name in _KINDS_BY_ACTIVITY:
        return _KINDS_BY_ACTIVITY[pending.activity_type.name]
    if id_parts:
        return _KINDS_BY_ID_SUFFIX.get(id_parts["action"], WaitKind.ACTIVITY)
    return WaitKind.ACTIVITY


def _get_activity_state(pending: PendingActivityInfo) -> WaitState:
    if pending.paused:
        return WaitState.PAUSED
    if pending.state != PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED:
        return WaitState.RUNNING
    return WaitState.BACKING_OFF if pending.HasField("next_attempt_schedule_time") else WaitState.QUEUED


def _to_datetime(moment: Timestamp) -> datetime | None:
    return moment.ToDatetime(UTC) if moment.seconds else None

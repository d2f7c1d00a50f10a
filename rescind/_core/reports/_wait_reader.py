"""Reads what a saga waits for from Temporal's pending work: the cause, the attempts and the time of the next."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, cast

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
from rescind._core.protocol._locks import CHECK_ONCE_ACTIVITY, WAIT_FOR_LOCKS_ACTIVITY
from rescind._core.protocol._payloads import is_internal_activity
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
from rescind._core.temporal_reads._saga_work import SagaWork
from rescind._core.temporal_reads._workflow_status import (
    describe_owner_workflow,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._core.worker._existing_activities import unwrap_server_failure

_MAX_CHILDREN_CHECKED = 100

_HISTORY_PAGE_SIZE = 50
_MAX_HISTORY_PAGES = 10

_ENCODED_MESSAGE = "Encoded failure"

_COMPARED_CHARS = 100
"""Temporal and the ledger truncate a long error at different lengths."""

_Schedule = tuple[dict[str, Any] | None, datetime | None]
"""What an activity's input says about its saga and step (see `SagaWork.read_input`), and when it was scheduled."""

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
    pending = await read_waits(work, await add_running_children(work, select_open_runs([run])))
    waits = [wait for wait in pending if wait.is_delayed]
    if not any(wait.last_error for wait in waits) and {wait.step for wait in pending}.issuperset(
        running_steps
    ):
        return waits
    if (effects := await read_effects(saga)) is not None:
        return [wait for wait in add_ledger_facts(pending, saga, effects) if wait.is_delayed]
    unmasked = (WaitKind.ACTIVITY, WaitKind.WORKFLOW_TASK)  # no step's wrapper has seen these errors
    hidden = {"last_error": "not shown without the ledger; see Temporal's Web UI"}
    return [
        wait.model_copy(update=hidden)
        if wait.last_error and wait.kind in unmasked and not wait.specific_advice
        else wait
        for wait in waits
    ]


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
        if child.workflow_id not in runs and (not work.is_shared(parent) or await work.includes_child(child)):
            for run in select_open_runs([await describe_workflow_or_none(work.client, child.workflow_id)]):
                runs[run.id] = run
                children += [(run, each) for each in run.raw_description.pending_children]
    return list(runs.values())


async def read_waits(work: SagaWork, runs: Iterable[WorkflowExecutionDescription]) -> list[Wait]:
    """Return the saga's pending work in these runs, oldest first."""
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
        steps_by_id |= dict.fromkeys((_keys.provider_key(effect.key), str(origin.get("activity_id"))), step)
        undo = cast("dict[str, list[str]]", origin.get("undo", {}))
        secrets.update(find_secrets([effect.request, effect.result], undo.get("sensitive", ())))

    def complete(wait: Wait) -> Wait:
        step = steps_by_id.get(wait.activity_id, wait.step)
        kind = wait.kind
        error = wait.last_error
        if wait.step is None and step and kind is WaitKind.ACTIVITY:
            kind = WaitKind.CALL
        effect = by_step.get(step or "")
        attempts = wait.attempts
        if effect and effect.error and error:
            is_recorded = kind in (WaitKind.CALL, WaitKind.COMPENSATION, WaitKind.VERIFICATION)
            message = effect.error.split(": ", 1)[-1][:_COMPARED_CHARS]
            if error.endswith(_ENCODED_MESSAGE):
                error = _drop_activity_list(effect.error) if is_recorded else error
            elif effect.state in (RecordState.INTENDED, RecordState.UNDOING) and message not in error:
                error = f"{_drop_activity_list(effect.error)}; {error}"
        # The ledger has only one attempt for all retries of a remote call.
        if effect and kind in (WaitKind.CALL, WaitKind.COMPENSATION) and not is_remote_tool(effect.tool):
            is_running = wait.state is WaitState.RUNNING and effect.attempt in effect.unproven
            # The row is read after Temporal's list, so the call may have ended meanwhile.
            ended = (
                _count_forward_calls(effect) - is_running if kind is WaitKind.CALL else count_calls(effect)
            )
            attempts = min(attempts, max(ended, 1))
        error = error and mask_text(error, secrets)
        return wait.model_copy(update={"step": step, "kind": kind, "last_error": error, "attempts": attempts})

    # A note outlasts its step's successful attempt until the next workflow task has run.
    busy = {wait.workflow_id for wait in waits if wait.kind is WaitKind.WORKFLOW_TASK}
    applied = {step for step, effect in by_step.items() if effect.state is RecordState.APPLIED}
    completed = [
        complete(wait)
        for wait in waits
        if not (wait.noted_advice and wait.step in applied and wait.workflow_id in busy)
    ]
    pending = {wait.step for wait in completed}
    local = (_to_local_wait(saga, step, effect) for step, effect in by_step.items() if step not in pending)
    return [*completed, *filter(None, local)]


def count_calls(effect: EffectView) -> int:
    """Return the attempts of a step's call, or of its undo once that has begun, without those that only waited."""
    return (
        _count_forward_calls(effect)
        if effect.state is RecordState.INTENDED
        else effect.undo_try - (effect.unsent_undo_attempts or 0)
    )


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
        self._next_page: bytes | None = b""
        self._state = (run.run_id, run.history_length)
        self._is_readable = True

    async def read(self) -> list[Wait]:
        if self._run.status is not WorkflowExecutionStatus.RUNNING:  # it gets no tasks, whatever is pending
            return [Wait(kind=WaitKind.WORKFLOW_TASK, state=WaitState.PAUSED, workflow_id=self._run.id)]
        description = self._run.raw_description
        waits = [await self._read_workflow_task()] if description.HasField("pending_workflow_task") else []
        for pending in description.pending_activities:
            if pending.activity_type.name not in (SEND_ALERT_ACTIVITY.name, AWAIT_DECISION_ACTIVITY.name):
                params, first = await self._get_schedule(pending)
                if not self._work.is_shared(self._run) or self._work.includes_activity(pending, params):
                    waits.append(await self._read_activity(pending, params, first))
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
        accepted = {
            each.activity_id
            for each in self._run.raw_description.pending_activities
            if notes and (each.attempt > 1 or has_lasted(_to_datetime(each.last_started_time)))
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
            if note.workflow_id == self._run.id  # an application may pass its memo on to a child
            and note.activity_id not in accepted
            and (note.saga == self._work.saga or not self._work.is_shared(self._run))
        ]

    async def _get_schedule(self, pending: PendingActivityInfo) -> _Schedule:
        is_running = _get_activity_state(pending) is WaitState.RUNNING
        is_delayed = pending.attempt > 1 or (
            not is_running and has_lasted(_to_datetime(pending.scheduled_time))
        )
        key = (*self._state, pending.activity_id)
        return (
            await _schedules.get(key, lambda: self._read_schedule(pending.activity_id))
            if is_delayed
            else (None, None)
        )

    async def _read_schedule(self, activity_id: str) -> tuple[_Schedule, bool]:
        """A description has only the time of the current attempt. The request is dropped, because it may be large."""
        event = await self._find_event(
            lambda each: each.activity_task_scheduled_event_attributes.activity_id == activity_id
        )
        params = await self._work.read_input(self._run, event) if event else None
        names = params and {
            "saga": params["saga"],
            **({"step": params.get("step", "")} if "request" in params else {}),
        }
        oldest = event or next(reversed(self._events), None)
        first = _to_datetime(oldest.event_time) if oldest else self._run.start_time
        return (names, first), params is not None if event else self._is_readable

    async def _read_workflow_task(self) -> Wait:
        task = self._run.raw_description.pending_workflow_task
        scheduled = _to_datetime(task.scheduled_time)
        is_started = task.HasField("started_time")
        stored = await _failed_tasks.get(self._state, self._read_failed_task) if task.attempt > 1 else None
        event = HistoryEvent.FromString(stored) if stored else None
        failure = event and event.workflow_task_failed_event_attributes.failure
        return Wait(
            kind=WaitKind.WORKFLOW_TASK,
            state=WaitState.RUNNING if is_started else WaitState.QUEUED,
            workflow_id=self._run.id,
            task_queue=self._run.task_queue,
            attempts=max(task.attempt - 1, 0),
            last_error=failure and (await self._format_failure(failure) or "the workflow task timed out"),
            since=_to_datetime(event.event_time) if event else scheduled,
            queued_since=None if is_started else scheduled,
        )

    async def _read_failed_task(self) -> tuple[bytes | None, bool]:
        kinds = (EventType.EVENT_TYPE_WORKFLOW_TASK_FAILED, EventType.EVENT_TYPE_WORKFLOW_TASK_TIMED_OUT)
        event = await self._find_event(lambda each: each.event_type in kinds)
        return event and event.SerializeToString(), self._is_readable

    async def _find_event(self, is_wanted: Callable[[HistoryEvent], bool]) -> HistoryEvent | None:
        while True:
            event = next(filter(is_wanted, self._events), None)
            if event or not await self._fetch_page():
                return event

    async def _read_activity(
        self, pending: PendingActivityInfo, params: dict[str, Any] | None, first: datetime | None
    ) -> Wait:
        step_id = pending.activity_id.removeprefix(self._prefix)
        is_internal = is_internal_activity(pending.activity_type.name)
        if params is not None and not is_internal and (not params or "step" in params):
            step_id = params.get("step", "")  # the application may have chosen the activity's ID
        parts = STEP_ACTIVITY_ID.fullmatch(step_id)
        failure_type = unwrap_server_failure(pending.last_failure).application_failure_info.type
        kind = (
            _KINDS_BY_FAILURE_TYPE.get(failure_type)
            or (_KINDS_BY_ACTIVITY.get(pending.activity_type.name) if pending.attempt <= 1 else None)
            or (_KINDS_BY_ID_SUFFIX.get(parts["action"]) if parts else None)
        )
        state = _get_activity_state(pending)
        scheduled = _to_datetime(pending.scheduled_time)
        return Wait(
            kind=kind or WaitKind.ACTIVITY,
            state=state,
            workflow_id=self._run.id,
            step=parts["step"] if parts else None,
            activity=pending.activity_type.name,
            activity_id=pending.activity_id,
            task_queue=pending.activity_options.task_queue.name,
            attempts=max(pending.attempt - 1, 0),
            last_error=await self._format_failure(pending.last_failure),
            next_attempt=_to_datetime(pending.next_attempt_schedule_time),
            since=first if pending.attempt > 1 else scheduled,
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
        message = ": ".join(filter(None, dict.fromkeys((kind, message))))
    return truncate_and_escape(message) or None


def _drop_activity_list(message: str) -> str:
    """After the name of an unknown activity, the SDK lists all that the worker has."""
    return message.partition(", available activities")[0]


def _get_activity_state(pending: PendingActivityInfo) -> WaitState:
    if pending.paused:
        return WaitState.PAUSED
    if pending.state != PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED:
        return WaitState.RUNNING
    return WaitState.BACKING_OFF if pending.HasField("next_attempt_schedule_time") else WaitState.QUEUED


def _to_datetime(moment: Timestamp) -> datetime | None:
    return moment.ToDatetime(UTC) if moment.seconds else None

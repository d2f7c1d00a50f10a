"""`get_saga_report`: tells a workflow's caller what became of its saga, from Temporal's history."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from pydantic import JsonValue
from temporalio.api.enums.v1 import ContinueAsNewInitiator, EventType
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowHandle, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.common import QueryRejectCondition
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.contract._models import Grade
from rescind._core.contract._sentences import KEEP_TERMINATION_REASON
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.encryption._keys import EncryptionError
from rescind._core.protocol import _saga_activities as activities
from rescind._core.protocol._checkpoint import SAGA_HEADER
from rescind._core.protocol._keys import SagaId, escape_saga_key, parse_saga_id, prefix_with_saga_key
from rescind._core.protocol._locks import CHECK_ONCE_ACTIVITY
from rescind._core.protocol._report import Outcome, SagaReport, list_grades, with_outcome, with_undo_status
from rescind._core.protocol._states import CLEARED_STATES
from rescind._core.protocol._status import SagaStatus
from rescind._core.protocol._system_workflows import RECONCILE_WORKFLOW, UNDO_SAGA_WORKFLOW
from rescind._core.reports._history_steps import (
    HistoryStep,
    RunHistory,
    SagaActivity,
    list_steps,
    parse_or_none,
    read_run,
    root_failure_message,
)
from rescind._core.saga._registry import QUERY
from rescind._core.saga._ui_details import read_grades
from rescind._core.temporal_reads._saga_history import SagaHistory
from rescind._core.temporal_reads._workflow_status import describe_workflow
from rescind._temporal_compat import get_handle_client

_ENTRY_CHECKS = (
    CHECK_ONCE_ACTIVITY.name,
    activities.IS_KEY_USED_ACTIVITY.name,
    activities.FIND_UNFINISHED_ACTIVITY.name,
)
"""These run before a saga opens, and may prevent it."""

_UNWIND_ACTIVITIES = (activities.BEGIN_UNWIND_ACTIVITY.name, activities.BEGIN_CHILD_UNWIND_ACTIVITY.name)
_REPORT_ACTIVITIES = (activities.STORE_REPORT_ACTIVITY.name, activities.STORE_REPORT_LOCALLY_ACTIVITY.name)

FAILURE_TYPES_WITH_REPORT = ("SagaUndone", "UndoIncomplete")
_ROLLBACK_OUTCOMES = (Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE)

_COMPLETED = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_COMPLETED
_CONTINUED = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CONTINUED_AS_NEW
_TERMINATED = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED
_FORCED_ENDS = {
    _TERMINATED: "the workflow was terminated",
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TIMED_OUT: "the workflow timed out",
}
_ENDS = {
    **_FORCED_ENDS,
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CANCELED: "the workflow was cancelled",
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_FAILED: "the workflow failed",
    _COMPLETED: "the workflow completed before its saga had ended",
}

_MAX_NAMED_SAGAS = 5


@dataclass(slots=True)
class _FoundSaga:
    """A saga's report, the time of its last event in nanoseconds, and whether a workflow retry committed its key."""

    time: int
    report: SagaReport
    was_retried: bool = False

    @property
    def is_superseded(self) -> bool:
        """Whether the retry's saga takes the place of this one, which is known to have left nothing."""
        is_clean = self.report.status is SagaStatus.UNDONE and Grade.RESIDUE not in self.report.grades
        return self.was_retried and is_clean


async def get_saga_report(handle: WorkflowHandle[Any, Any], *, key: str | None = None) -> SagaReport | None:
    """Return the report of a workflow's saga as the workflow left it, however the workflow ended.

    ```python
    try:
        await handle.result()
    except WorkflowFailureError:
        report = await get_saga_report(handle)
    ```

    The report comes from Temporal's history, so the caller needs neither the ledger nor a running worker. Unless the
    history proves that the saga was undone or finally committed, the outcome is `INCOMPLETE`: after a termination, a
    timeout or a failure after the block, for example, which the sweeper has yet to undo. If the report has a `pivot`,
    an operator must finish the saga instead. `rescind show` has what happened later.

    Several sagas, including those of earlier runs and of child workflows, are `UNDONE` or `CANCELED` only if all were
    undone, and `COMPLETED` only if all committed. If one is `INCOMPLETE` or `RUNNING`, the report is of that one. If
    some committed and the others were undone, the outcome is `INCOMPLETE`, and `error` names them. A saga that was
    undone without residue does not count if a workflow retry has committed the same key under the same workflow ID,
    but its `grades` and untracked calls stay in the report.

    A completed child saga is `RUNNING`, because its root decides; pass the root's handle. A saga is `INCOMPLETE` if its
    workflow was reset and the new run did not end it. The history lacks the report after quick steps, in a child saga
    and for a saga without steps, and it may lack calls without an undo. In those cases the function asks a
    worker, for up to three seconds.

    Args:
        handle: The workflow. This function does not wait for it to close. With encryption, its client needs the keys.
        key: Report only the workflow's saga with this key. Runs before that saga's may have expired if you get the
            handle by workflow ID. Of them, only the failed attempts that its run retries are read.

    Returns:
        The report, or None if the workflow is known to have opened no such saga.

    Raises:
        temporalio.service.RPCError: The workflow does not exist, or the server is unavailable.
    """
    found = await _read_reports(handle, key and escape_saga_key(key))
    # The key may be written as saga IDs show it, like the generated `+2`.
    if key and key != escape_saga_key(key) and not any(each.report.steps for each in found):
        found = [each for each in await _read_reports(handle, key) if each.report.steps] or found
    return _combine_reports(found)


async def get_refreshed_report(
    handle: WorkflowHandle[Any, Any], refresh: Callable[[SagaReport], Awaitable[SagaReport]]
) -> SagaReport | None:
    """Like `get_saga_report`, but first pass each saga's report through `refresh`. Others without steps are ignored."""
    sagas = [replace(saga, report=await refresh(saga.report)) for saga in await _read_reports(handle, None)]
    relevant = [saga for saga in sagas if saga.report.steps or _get_name(saga.report) == handle.id]
    return _combine_reports(relevant or sagas)


async def _read_reports(handle: WorkflowHandle[Any, Any], key: str | None) -> list[_FoundSaga]:
    client = get_handle_client(handle)
    run_id = handle.result_run_id or handle.run_id or (await describe_workflow(client, handle.id)).run_id
    reports = await _list_reports(client, handle.id, run_id, key, is_child=False)
    return sorted(reports, key=lambda saga: saga.time)


def _combine_reports(sagas: Sequence[_FoundSaga]) -> SagaReport | None:
    """Reduce sagas, in the order in which they ended, to one report that is clean only if all have the same end."""
    reports = [saga.report for saga in sagas if not saga.is_superseded]
    for outcome in (Outcome.INCOMPLETE, Outcome.RUNNING, Outcome.LEFT):
        if unfinished := [report for report in reports if report.outcome is outcome]:
            return unfinished[-1]
    committed = [report for report in reports if report.outcome is Outcome.COMPLETED]
    undone = [report for report in reports if report.outcome is not Outcome.COMPLETED]
    grades = sorted({grade for saga in sagas for grade in saga.report.grades})
    beside = [
        call for saga in sagas if saga.report.outcome is not Outcome.COMPLETED for call in saga.report.beside
    ]
    if not reports:
        return None
    last = (undone or committed)[-1].model_copy(update={"beside": beside, "grades": grades})
    if not (committed and undone):
        return last
    error = f"{_name_sagas(committed)} committed, but {_name_sagas(undone)} rolled back: {last.error}"
    steps = [
        with_undo_status(step).model_copy(update={"step": prefix_with_saga_key(report.saga, step.step)})
        for report in reports
        for step in report.steps
    ]
    return with_outcome(last, Outcome.INCOMPLETE, error=error, steps=steps, counts=None)


def _get_name(report: SagaReport) -> str:
    return parse_saga_id(report.saga).short_name


def _name_sagas(reports: Sequence[SagaReport]) -> str:
    names = ", ".join(map(_get_name, reports[-_MAX_NAMED_SAGAS:]))
    return f"{names} and {len(reports) - _MAX_NAMED_SAGAS} more" if len(reports) > _MAX_NAMED_SAGAS else names


async def _list_reports(
    client: Client, workflow_id: str, run_id: str, key: str | None, *, is_child: bool
) -> list[_FoundSaga]:
    """Return the sagas of a workflow and its descendants, or only the workflow's sagas with the escaped `key`."""
    # A missing workflow is the caller's mistake, unlike a missing earlier run or child.
    previous = "" if is_child else await _fetch_previous_run(client, workflow_id, run_id)
    reports: list[_FoundSaga] = []
    attempts: list[_FoundSaga] = []  # the sagas of the executions that the current one retries
    try:
        while previous and not (key and await _has_saga(client, workflow_id, run_id, key)):
            run_id, previous = previous, await _fetch_previous_run(client, workflow_id, previous)
        run_id = await _find_first_attempt(client, workflow_id, run_id) if previous else run_id
        async for execution in _read_executions(client, workflow_id, run_id):
            found = await execution.build_reports(key, is_child=is_child)
            for child_run_id, child_id in () if key else execution.children.items():
                found += await _list_reports(client, child_id, child_run_id, None, is_child=True)
            # Tonight's cron run uses the keys of last night's, but does other work.
            attempts = attempts if execution.is_retry else []
            committed = {_get_name(saga.report) for saga in found if saga.report.outcome is Outcome.COMPLETED}
            for saga in attempts:
                saga.was_retried |= _get_name(saga.report) in committed
            attempts, reports = attempts + found, reports + found
    except (RPCError, EncryptionError) as error:
        if isinstance(error, RPCError) and error.status is not RPCStatusCode.NOT_FOUND:
            raise
        reason = f"the outcome is unknown, because the history is unreadable: {error}; `rescind show` has it"
        saga_id = str(SagaId(workflow_id, run_id, key=key or ""))
        reports.append(_FoundSaga(0, SagaReport(saga=saga_id, outcome=Outcome.INCOMPLETE, error=reason)))
    return reports


async def _has_saga(client: Client, workflow_id: str, run_id: str, key: str) -> bool:
    return key in _Execution(client, [await read_run(client, workflow_id, run_id)]).traces


async def _find_first_attempt(client: Client, workflow_id: str, run_id: str) -> str:
    """Go back over workflow retries while their runs exist, because a failed attempt may have left effects."""
    first = await _fetch_first_event(client, workflow_id, run_id)
    try:
        while _is_retry(first):
            previous = _get_previous_run(first)
            first = await _fetch_first_event(client, workflow_id, previous)
            run_id = previous
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
    return run_id


async def _fetch_previous_run(client: Client, workflow_id: str, run_id: str) -> str:
    return _get_previous_run(await _fetch_first_event(client, workflow_id, run_id))


async def _fetch_first_event(client: Client, workflow_id: str, run_id: str) -> HistoryEvent:
    return await anext(
        client.get_workflow_handle(workflow_id, run_id=run_id).fetch_history_events(page_size=1)
    )


def _is_retry(first: HistoryEvent) -> bool:
    initiator = first.workflow_execution_started_event_attributes.initiator
    return initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_RETRY


def _get_previous_run(first: HistoryEvent) -> str:
    started = first.workflow_execution_started_event_attributes
    is_cron = started.initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE
    return "" if is_cron else started.continued_execution_run_id


async def _read_executions(client: Client, workflow_id: str, run_id: str) -> AsyncIterator[_Execution]:
    """Follow the runs as `WorkflowHandle.result` does, and from a run that a reset terminated to its replacement."""
    runs: list[RunHistory] = []
    while run_id:
        run = await read_run(client, workflow_id, run_id)
        last = run.last_event
        if last.event_type == _TERMINATED:
            description = await describe_workflow(client, workflow_id, run_id)
            if run_id := description.raw_description.workflow_extended_info.reset_run_id:
                continue
        runs.append(run)
        run_id = getattr(getattr(last, last.WhichOneof("attributes") or ""), "new_execution_run_id", "")
        if last.event_type != _CONTINUED:
            yield _Execution(client, runs)
            runs = []


@dataclass(slots=True)
class _SagaTrace:
    """What a history proves about one saga. `time` is that of its last event, in nanoseconds."""

    saga: str
    time: int = 0
    is_sealed: bool = False
    is_final: bool = False
    is_unwinding: bool = False
    report: SagaReport | None = None
    pivot: str | None = None
    grades: set[Grade] = field(default_factory=set[Grade])

    @property
    def status(self) -> SagaStatus:
        """The last status of a saga whose end is not in the history."""
        return SagaStatus.BEING_UNDONE if self.is_unwinding and not self.pivot else SagaStatus.RUNNING


class _Execution:
    """The runs that continue one another. A workflow retry or a cron run begins a new execution, with new sagas."""

    def __init__(self, client: Client, runs: Sequence[RunHistory]) -> None:
        self._client = client
        self._runs = runs
        self._last_run = runs[-1]
        self._handle = client.get_workflow_handle(runs[-1].workflow_id, run_id=runs[-1].run_id)
        self._end = runs[-1].last_event.event_type
        termination = runs[-1].last_event.workflow_execution_terminated_event_attributes
        self._was_kept = termination.reason == KEEP_TERMINATION_REASON
        first = runs[0].first_event
        has_saga_header = SAGA_HEADER in first.workflow_execution_started_event_attributes.header.fields
        self._is_child_saga = has_saga_header and not _get_previous_run(first)
        self.is_retry = _is_retry(first)
        self._activities = [activity for run in runs for activity in run.activities]
        self._steps: list[HistoryStep] = []
        self.traces: dict[str, _SagaTrace] = {}
        self.children: dict[str, str] = {}  # workflow IDs by run ID
        for activity in self._activities:
            self._trace_activity(activity)
        for event in (event for run in runs for event in run.child_starts):
            self._trace_child(event)

    def _trace_activity(self, activity: SagaActivity) -> None:
        name = activity.name
        is_seal = activity.name == activities.SEAL_ACTIVITY_NAME
        if name in _ENTRY_CHECKS or not (activity.has_succeeded or activity.scheduled_at):
            return
        if activity.saga and "epoch" in activity.params:
            trace = self._trace_saga(activity.saga)
        elif is_seal or name in _UNWIND_ACTIVITIES:  # a local seal, or an unknown codec
            trace = self._trace_key(activity.scheduled.activity_id.rpartition("~")[0])
        else:
            return
        trace.time = activity.event.event_time.ToNanoseconds()
        trace.is_unwinding |= name in _UNWIND_ACTIVITIES
        if activity.has_succeeded and name == activities.DECLARE_PIVOT_ACTIVITY.name:
            trace.pivot = activity.params["step"]
        elif activity.has_succeeded and name in _UNWIND_ACTIVITIES and activity.result:
            trace.pivot = activity.result.get("pivot")  # only if the ledger has rejected the unwind
        elif activity.has_succeeded and is_seal:
            trace.is_sealed, trace.is_final = True, bool(activity.params.get("final"))
            trace.grades.update(read_grades(activity.result))
        elif activity.has_succeeded and name in _REPORT_ACTIVITIES:
            trace.report = _parse_rollback_report(activity.params.get("report"))

    def _trace_child(self, event: HistoryEvent) -> None:
        child = event.child_workflow_execution_started_event_attributes
        if SAGA_HEADER in child.header.fields:  # its steps belong to a saga of this workflow
            with suppress(ValueError, KeyError):  # a codec may cover headers
                self._trace_saga(json.loads(child.header.fields[SAGA_HEADER].data)["under"]["saga"])
        elif child.workflow_type.name not in (UNDO_SAGA_WORKFLOW, RECONCILE_WORKFLOW):
            self.children[child.workflow_execution.run_id] = child.workflow_execution.workflow_id

    def _trace_key(self, key: str) -> _SagaTrace:
        return self.traces.setdefault(key, self._make_trace(key))

    def _make_trace(self, key: str) -> _SagaTrace:
        return _SagaTrace(str(SagaId(self._handle.id, self._last_run.first_run_id, key=key)))

    def _trace_saga(self, saga: str) -> _SagaTrace:
        trace = self._trace_key(parse_saga_id(saga).key)
        trace.saga = saga
        return trace

    async def _add_discarded_run(self, run_id: str) -> None:
        """Add the sagas and children of a run that a reset replaced. Their effects outlive the reset."""
        discarded = _Execution(self._client, [await read_run(self._client, self._handle.id, run_id)])
        sagas = {trace.saga for key, trace in discarded.traces.items() if key not in self.traces}
        for saga in sagas:
            self._trace_saga(saga)
        # A reset does not undo the pivot.
        for key, earlier in discarded.traces.items():
            if (trace := self.traces.get(key)) and not trace.is_unwinding:
                trace.pivot = trace.pivot or earlier.pivot
        self._steps += [step for step in await list_steps(discarded._activities) if step.saga in sagas]
        self.children |= discarded.children
        self._was_kept |= discarded._was_kept
        for earlier_run_id in discarded._last_run.reset_run_ids:
            await self._add_discarded_run(earlier_run_id)

    async def build_reports(self, key: str | None, *, is_child: bool) -> list[_FoundSaga]:
        self._steps = await list_steps(self._activities)
        reset_run_ids = [run_id for run in self._runs for run_id in run.reset_run_ids]
        for run_id in reset_run_ids:
            await self._add_discarded_run(run_id)
        traces = [trace for name, trace in self.traces.items() if not key or name == key]
        reports = [_FoundSaga(trace.time, await self._build_report(trace)) for trace in traces]
        # An interrupted workflow task may have run quick steps.
        is_interrupted = self._last_run.has_open_task and self._end in _FORCED_ENDS
        if reports and (key or not is_interrupted):
            return reports
        if is_interrupted or reset_run_ids or (not is_child and await self._may_have_untraced_saga()):
            reports.append(_FoundSaga(0, await self._build_unfinished_report(self._make_trace(key or ""))))
        return reports

    async def _build_report(self, trace: _SagaTrace) -> SagaReport:
        if self._is_kept(trace):
            return await self._build_unfinished_report(trace)
        if trace.is_unwinding:
            report = trace.report or await self._read_failure_report(trace) or await self._query_report(trace)
            return report or await self._build_unfinished_report(trace)
        if trace.is_final or (trace.is_sealed and self._has_completed and not parse_saga_id(trace.saga).key):
            return self._build_step_list(trace, Outcome.COMPLETED)
        return await self._build_unfinished_report(trace)

    def _is_kept(self, trace: _SagaTrace) -> bool:
        """Return whether an operator closed the saga with its effects, which only one without a key allows."""
        return self._was_kept and not parse_saga_id(trace.saga).key

    @property
    def _has_completed(self) -> bool:
        return self._end == _COMPLETED

    @property
    def _failure(self) -> Failure:
        return self._last_run.last_event.workflow_execution_failed_event_attributes.failure

    def _build_step_list(self, trace: _SagaTrace, outcome: Outcome) -> SagaReport:
        steps = [step.report for step in self._steps if step.saga == trace.saga]
        grades = sorted(trace.grades.union(list_grades(steps)))
        return SagaReport(saga=trace.saga, outcome=outcome, steps=steps, grades=grades)

    async def _build_unfinished_report(self, trace: _SagaTrace) -> SagaReport:
        is_kept = self._is_kept(trace)
        end = KEEP_TERMINATION_REASON if is_kept else _ENDS.get(self._end)
        report = self._build_step_list(trace, Outcome.INCOMPLETE)
        if is_kept or any(step.step == trace.pivot and step.state in CLEARED_STATES for step in report.steps):
            trace.pivot = None
        report.pivot = trace.pivot
        if end is None or (self._is_child_saga and self._has_completed):
            awaits = (
                each
                for each in self._activities
                if each.name == activities.AWAIT_DECISION_ACTIVITY.name and each.saga == trace.saga
            )
            is_waiting = any(each.closed_at is None for each in list(awaits)[-1:])
            return with_outcome(
                report, Outcome.RUNNING, status=SagaStatus.NEEDS_A_PERSON if is_waiting else trace.status
            )
        history = SagaHistory(self._client, trace.saga, TIMINGS.caller_query_timeout)
        await history.read(() if self._is_child_saga else [self._last_run.run_id])
        report.beside = history.untracked_calls
        # The sweeper continues any other saga from here, so no operator is needed yet.
        report.status = SagaStatus.NOT_CLEAN if is_kept else trace.status
        await decode_failure_messages(self._failure, get_workflow_converter(self._client, self._handle.id))
        report.error = root_failure_message(self._failure) or end
        if report.pivot:
            is_in_doubt = any(step.state.is_unresolved for step in report.steps)
            report.status = SagaStatus.NEEDS_A_PERSON if is_in_doubt else SagaStatus.STALLED
        else:
            report.steps = [with_undo_status(step) for step in report.steps]
        return report

    async def _read_failure_report(self, trace: _SagaTrace) -> SagaReport | None:
        """Find the report in the workflow's failure. One below a child's failure covers only that child."""
        failure = self._failure
        while failure.ByteSize() and not failure.HasField("child_workflow_execution_failure_info"):
            info = failure.application_failure_info
            if info.type in FAILURE_TYPES_WITH_REPORT:
                report = _parse_rollback_report(await self._last_run.decode(info.details.payloads))
                if report and report.saga == trace.saga:
                    return report
            failure = failure.cause
        return None

    async def _query_report(self, trace: _SagaTrace) -> SagaReport | None:
        """Ask a worker for a report that the history lacks, as it does after quick steps and in a child saga."""
        if self._end in _FORCED_ENDS:
            return None
        key = None if self._is_child_saga else parse_saga_id(trace.saga).key or None
        with suppress(RPCError, WorkflowQueryFailedError, WorkflowQueryRejectedError):
            report = _parse_rollback_report(await self._query(key))
            return report if report and report.saga == trace.saga else None
        return None

    async def _query(self, *args: str | None) -> Any:
        """Query the report, even if the client's default rejects queries to closed workflows."""
        return await self._handle.query(
            QUERY,
            args=args,
            reject_condition=QueryRejectCondition.NONE,
            rpc_timeout=TIMINGS.caller_query_timeout,
        )

    async def _may_have_untraced_saga(self) -> bool:
        """Return whether a saga without steps may be open. It leaves a trace only when the workflow itself ends.

        A worker can rule it out by confirming that the run has no report query, which every saga registers.
        """
        if self._end in _ENDS.keys() - _FORCED_ENDS or not any(run.has_started for run in self._runs):
            return False
        try:
            await self._query()
        except WorkflowQueryFailedError as error:
            return "expected but not found" not in error.message
        except (RPCError, WorkflowQueryRejectedError):
            pass
        return True


def _parse_rollback_report(value: JsonValue) -> SagaReport | None:
    report = parse_or_none(value, SagaReport)
    return report if report and report.outcome in _ROLLBACK_OUTCOMES else None

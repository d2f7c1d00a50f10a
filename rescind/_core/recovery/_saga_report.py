"""`get_saga_report`: tells a workflow's caller what became of its saga, from Temporal's history."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pydantic import JsonValue, ValidationError
from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import ContinueAsNewInitiator, EventType
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowHandle, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.encryption._keys import EncryptionError
from rescind._core.protocol import _saga_activities as activities
from rescind._core.protocol._checkpoint import SAGA_HEADER
from rescind._core.protocol._keys import SagaId, parse_saga_id
from rescind._core.protocol._locks import CHECK_ONCE_ACTIVITY
from rescind._core.protocol._report import Outcome, SagaReport, with_undo_status
from rescind._core.protocol._system_workflows import RECONCILE_WORKFLOW, UNDO_SAGA_WORKFLOW
from rescind._core.recovery._history import HistoryParser, root_failure_message
from rescind._core.saga._registry import QUERY
from rescind._core.worker._workflow_status import LOCAL_ACTIVITY_MARKER
from rescind._temporal_compat import get_handle_client

_ENTRY_CHECKS = (CHECK_ONCE_ACTIVITY.name, activities.IS_KEY_USED_ACTIVITY.name)
"""These run before a saga opens, and may prevent it."""

_UNWIND_ACTIVITIES = (activities.BEGIN_UNWIND_ACTIVITY.name, activities.BEGIN_CHILD_UNWIND_ACTIVITY.name)
_REPORT_ACTIVITIES = (activities.STORE_REPORT_ACTIVITY.name, activities.STORE_REPORT_LOCALLY_ACTIVITY.name)

_ROLLBACK_OUTCOMES = (Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE)

_COMPLETED = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_COMPLETED
_CONTINUED = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CONTINUED_AS_NEW
_FORCED_ENDS = {
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED: "the workflow was terminated",
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TIMED_OUT: "the workflow timed out",
}
_ENDS = {
    **_FORCED_ENDS,
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CANCELED: "the workflow was cancelled",
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_FAILED: "the workflow failed",
    _COMPLETED: "the workflow completed before its saga had ended",
}


async def get_saga_report(handle: WorkflowHandle[Any, Any]) -> SagaReport | None:
    """Return the report of a workflow's saga as the workflow left it, however the workflow ended.

    ```python
    try:
        await handle.result()
    except WorkflowFailureError:
        report = await get_saga_report(handle)
    ```

    The report comes from Temporal's history, so the caller needs neither the ledger nor a running worker. Unless the
    history proves that the saga was undone or finally committed, the outcome is `INCOMPLETE`: after a termination, a
    timeout or a failure after the block, for example, which the sweeper has yet to undo. `rescind show` has what
    happened later.

    Of several sagas, including those of earlier runs and of child workflows, the report is of one that is `INCOMPLETE`
    or `RUNNING` if there is one, and otherwise of the last to end.

    Args:
        handle: The workflow. This function does not wait for it to close. With encryption, its client needs the keys.

    Returns:
        The report, or None if the workflow is known to have opened no saga.

    Raises:
        temporalio.service.RPCError: The workflow does not exist, or the server is unavailable.
    """
    run_id = handle.result_run_id or handle.run_id or (await handle.describe()).run_id
    reports = await _list_reports(get_handle_client(handle), handle.id, run_id, is_child=False)
    if not reports:
        return None
    _, report = max(
        reports,
        key=lambda item: (item[1].outcome is Outcome.INCOMPLETE, item[1].outcome is Outcome.RUNNING, item[0]),
    )
    return report


async def _list_reports(
    client: Client, workflow_id: str, run_id: str, *, is_child: bool
) -> list[tuple[int, SagaReport]]:
    """Return the sagas of a workflow and its descendants, each with the time of its last event."""
    # A missing workflow is the caller's mistake, unlike a missing earlier run or child.
    previous = "" if is_child else await _fetch_previous_run(client, workflow_id, run_id)
    reports: list[tuple[int, SagaReport]] = []
    try:
        while previous:
            run_id, previous = previous, await _fetch_previous_run(client, workflow_id, previous)
        async for execution in _read_executions(client, workflow_id, run_id):
            reports += await execution.build_reports(is_child=is_child)
            for child_id, child_run_id in execution.children:
                reports += await _list_reports(client, child_id, child_run_id, is_child=True)
    except (RPCError, EncryptionError) as error:
        if isinstance(error, RPCError) and error.status is not RPCStatusCode.NOT_FOUND:
            raise
        reason = f"the outcome is unknown, because the history is unreadable: {error}; `rescind show` has it"
        saga = str(SagaId(workflow_id, run_id))
        reports.append((0, SagaReport(saga=saga, outcome=Outcome.INCOMPLETE, error=reason)))
    return reports


async def _fetch_previous_run(client: Client, workflow_id: str, run_id: str) -> str:
    handle = client.get_workflow_handle(workflow_id, run_id=run_id)
    return _get_previous_run(await anext(handle.fetch_history_events(page_size=1)))


def _get_previous_run(first: HistoryEvent) -> str:
    started = first.workflow_execution_started_event_attributes
    is_cron = started.initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE
    return "" if is_cron else started.continued_execution_run_id


async def _read_executions(client: Client, workflow_id: str, run_id: str) -> AsyncIterator[_Execution]:
    """Follow the runs as `WorkflowHandle.result` does."""
    execution = _Execution(client, workflow_id)
    while run_id:
        await execution.read_run(run_id)
        last = execution.last_event
        run_id = getattr(getattr(last, last.WhichOneof("attributes") or ""), "new_execution_run_id", "")
        if last.event_type != _CONTINUED:
            yield execution
            execution = _Execution(client, workflow_id)


@dataclass(slots=True)
class _SagaTrace:
    """What a history proves about one saga. `time` is that of its last event, in nanoseconds."""

    saga: str
    time: int = 0
    is_sealed: bool = False
    is_final: bool = False
    is_unwinding: bool = False
    report: SagaReport | None = None


class _Execution:
    """The runs that continue one another. A workflow retry or a cron run begins a new execution, with new sagas."""

    def __init__(self, client: Client, workflow_id: str) -> None:
        self._client, self._handle = client, client.get_workflow_handle(workflow_id)
        self._converter = get_workflow_converter(client, workflow_id)
        self._parser = HistoryParser(self._converter)
        self._traces: dict[str, _SagaTrace] = {}
        self._scheduled: dict[int, tuple[str, _SagaTrace, dict[str, JsonValue]]] = {}
        self._first_run_id = ""
        self._has_started = self._has_open_task = self._is_child_saga = False
        self.children: list[tuple[str, str]] = []
        self.last_event = HistoryEvent()

    async def read_run(self, run_id: str) -> None:
        self._handle = self._client.get_workflow_handle(self._handle.id, run_id=run_id)
        self._scheduled.clear()
        async for event in self._handle.fetch_history_events():
            self.last_event = event
            await self._parser.process_event(event)
            await self._process_event(event)

    async def _process_event(self, event: HistoryEvent) -> None:
        match event.WhichOneof("attributes"):
            case "workflow_execution_started_event_attributes":
                started = event.workflow_execution_started_event_attributes
                self._first_run_id = started.first_execution_run_id
                self._is_child_saga |= SAGA_HEADER in started.header.fields and not _get_previous_run(event)
            case "workflow_task_started_event_attributes":
                self._has_started = self._has_open_task = True
            case "workflow_task_completed_event_attributes":
                self._has_open_task = False
            case "activity_task_scheduled_event_attributes":
                await self._on_scheduled(event)
            case "activity_task_completed_event_attributes":
                if scheduled := self._scheduled.get(
                    event.activity_task_completed_event_attributes.scheduled_event_id
                ):
                    self._on_completed(*scheduled)
            case "marker_recorded_event_attributes":
                await self._on_marker(event)
            case "child_workflow_execution_started_event_attributes":
                self._on_child_started(event)
            case _:
                return

    async def _on_scheduled(self, event: HistoryEvent) -> None:
        scheduled = event.activity_task_scheduled_event_attributes
        name = scheduled.activity_type.name
        if not name.startswith("rescind.") or name in _ENTRY_CHECKS:
            return
        params = await self._decode_object(scheduled.input.payloads)
        if {"saga", "epoch"} <= params.keys():
            trace = self._trace_saga(str(params["saga"]))
        elif name in _UNWIND_ACTIVITIES or name == activities.SEAL_ACTIVITY_NAME:  # an unknown codec
            trace = self._trace_key(scheduled.activity_id.rpartition("~")[0])
        else:
            return
        trace.is_unwinding |= name in _UNWIND_ACTIVITIES
        self._scheduled[event.event_id] = (name, trace, params)

    async def _on_marker(self, event: HistoryEvent) -> None:
        marker = event.marker_recorded_event_attributes
        if marker.marker_name != LOCAL_ACTIVITY_MARKER or "result" not in marker.details:
            return
        data = json.loads(marker.details["data"].payloads[0].data)
        if (name := data["activity_type"]) in (activities.SEAL_ACTIVITY_NAME, *_REPORT_ACTIVITIES):
            trace = self._trace_key(data["activity_id"].rpartition("~")[0])
            self._on_completed(name, trace, await self._decode_object(marker.details["result"].payloads))

    def _on_completed(self, name: str, trace: _SagaTrace, params: dict[str, JsonValue]) -> None:
        trace.time = self.last_event.event_time.ToNanoseconds()
        if name == activities.SEAL_ACTIVITY_NAME:
            trace.is_sealed, trace.is_final = True, bool(params.get("final"))
        elif name in _REPORT_ACTIVITIES:
            trace.report = _parse_rollback_report(params.get("report"))

    def _on_child_started(self, event: HistoryEvent) -> None:
        child = event.child_workflow_execution_started_event_attributes
        if SAGA_HEADER in child.header.fields:  # its steps belong to a saga of this workflow
            with suppress(ValueError, KeyError):  # a codec may cover headers
                self._trace_saga(json.loads(child.header.fields[SAGA_HEADER].data)["under"]["saga"])
        elif child.workflow_type.name not in (UNDO_SAGA_WORKFLOW, RECONCILE_WORKFLOW):
            self.children.append((child.workflow_execution.workflow_id, child.workflow_execution.run_id))

    async def _decode_object(self, payloads: Sequence[Payload]) -> dict[str, JsonValue]:
        value = await self._parser.decode_json(payloads)
        return value if isinstance(value, dict) else {}

    def _trace_key(self, key: str) -> _SagaTrace:
        saga = str(SagaId(self._handle.id, self._first_run_id, key=key))
        return self._traces.setdefault(key, _SagaTrace(saga, self.last_event.event_time.ToNanoseconds()))

    def _trace_saga(self, saga: str) -> _SagaTrace:
        trace = self._trace_key(parse_saga_id(saga).key)
        trace.saga = saga
        return trace

    async def build_reports(self, *, is_child: bool) -> list[tuple[int, SagaReport]]:
        for step in self._parser.steps.values():
            if step.params.saga:
                self._trace_saga(step.params.saga)
        reports = [(trace.time, await self._build_report(trace)) for trace in self._traces.values()]
        end = self.last_event.event_type
        if end in _ENDS and end not in _FORCED_ENDS:  # the workflow's own end leaves a trace of every saga
            return reports
        # An interrupted workflow task may have run quick steps, and a saga without steps leaves no trace.
        is_interrupted = self._has_open_task and end in _FORCED_ENDS
        if is_interrupted or (
            not (reports or is_child) and self._has_started and await self._may_have_saga()
        ):
            unknown = _SagaTrace(str(SagaId(self._handle.id, self._first_run_id)))
            reports.append((0, await self._build_unfinished_report(unknown)))
        return reports

    async def _build_report(self, trace: _SagaTrace) -> SagaReport:
        if trace.is_unwinding:
            report = trace.report or await self._read_failure_report(trace) or await self._query_report(trace)
            return report or await self._build_unfinished_report(trace)
        if trace.is_final or (trace.is_sealed and self._has_completed and not parse_saga_id(trace.saga).key):
            return self._build_step_list(trace, Outcome.COMPLETED)
        return await self._build_unfinished_report(trace)

    @property
    def _has_completed(self) -> bool:
        return self.last_event.event_type == _COMPLETED

    @property
    def _failure(self) -> Failure:
        return self.last_event.workflow_execution_failed_event_attributes.failure

    def _build_step_list(self, trace: _SagaTrace, outcome: Outcome) -> SagaReport:
        steps = [step.report for step in self._parser.steps.values() if step.params.saga == trace.saga]
        return SagaReport(saga=trace.saga, outcome=outcome, steps=steps)

    async def _build_unfinished_report(self, trace: _SagaTrace) -> SagaReport:
        end = _ENDS.get(self.last_event.event_type)
        if end is None or (self._is_child_saga and self._has_completed):
            return self._build_step_list(trace, Outcome.RUNNING)
        report = self._build_step_list(trace, Outcome.INCOMPLETE)
        await decode_failure_messages(self._failure, self._converter)
        report.error = root_failure_message(self._failure) or end
        report.steps = [with_undo_status(step) for step in report.steps]
        return report

    async def _read_failure_report(self, trace: _SagaTrace) -> SagaReport | None:
        """Find the report in the workflow's failure. One below a child's failure covers only that child."""
        failure = self._failure
        while failure.ByteSize() and not failure.HasField("child_workflow_execution_failure_info"):
            info = failure.application_failure_info
            if info.type in ("SagaUndone", "UndoIncomplete"):
                report = _parse_rollback_report(await self._parser.decode_json(info.details.payloads))
                if report and report.saga == trace.saga:
                    return report
            failure = failure.cause
        return None

    async def _query_report(self, trace: _SagaTrace) -> SagaReport | None:
        """Ask a worker for a report that the history lacks, as it does after quick steps and in a child saga."""
        if self.last_event.event_type in _FORCED_ENDS:
            return None
        key = None if self._is_child_saga else parse_saga_id(trace.saga).key or None
        with suppress(RPCError, WorkflowQueryFailedError, WorkflowQueryRejectedError):
            report = _parse_rollback_report(
                await self._handle.query(QUERY, key, rpc_timeout=TIMINGS.caller_query_timeout)
            )
            return report if report and report.saga == trace.saga else None
        return None

    async def _may_have_saga(self) -> bool:
        """Return False only if a worker confirms that the run has no report query, which every saga registers."""
        try:
            await self._handle.query(QUERY, rpc_timeout=TIMINGS.caller_query_timeout)
        except WorkflowQueryFailedError as error:
            return "expected but not found" not in error.message
        except (RPCError, WorkflowQueryRejectedError):
            pass
        return True


def _parse_rollback_report(value: JsonValue) -> SagaReport | None:
    try:
        report = SagaReport.model_validate(value)
    except ValidationError:
        return None
    return report if report.outcome in _ROLLBACK_OUTCOMES else None

"""`get_saga_report`: tells a workflow's caller what became of its saga, from Temporal's history and the ledger.

1. `_list_reports` visits the workflow's executions, which `_run_chain.py` finds, and their children.
2. `_saga_traces.py` collects what each execution's history proves, including the runs that resets discarded.
3. `_ReportBuilder` turns those facts into one report for each saga.
4. If the caller has passed the ledger, `_read_current_reports` brings each report up to date.
5. `_combine_reports` reduces the reports to one.

Missing evidence must never give a clean result. A history that has expired or lacks its key, and a saga that may have
left no trace, therefore each add a report that is `INCOMPLETE` or `RUNNING`, and such a report wins in step 5.

In this module, a saga is *unfinished* if the history does not show its end, whether or not it is past its pivot.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from temporalio.api.enums.v1 import EventType
from temporalio.client import Client, WorkflowHandle, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.common import QueryRejectCondition
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.contract._models import Grade
from rescind._core.contract._sentences import KEEP_TERMINATION_REASON
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.encryption._keys import EncryptionError
from rescind._core.ledger._client import Ledger
from rescind._core.protocol._keys import SagaId, escape_saga_key, parse_saga_id, prefix_with_saga_key
from rescind._core.protocol._report import Outcome, SagaReport, list_grades, with_outcome, with_undo_status
from rescind._core.protocol._saga_activities import AWAIT_DECISION_ACTIVITY
from rescind._core.protocol._states import CLEARED_STATES
from rescind._core.protocol._status import SagaStatus
from rescind._core.reports._current_reports import CurrentReports
from rescind._core.reports._run_chain import fetch_previous_run, find_first_attempt, read_executions
from rescind._core.reports._saga_traces import Execution, SagaTrace, parse_rollback_report
from rescind._core.saga._registry import QUERY
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._run_events import root_failure_message
from rescind._core.temporal_reads._run_history import read_run
from rescind._core.temporal_reads._saga_history import SagaHistory
from rescind._core.temporal_reads._workflow_status import describe_workflow
from rescind._temporal_compat import get_handle_client

FAILURE_TYPES_WITH_REPORT = ("SagaUndone", "UndoIncomplete")

_COMPLETED = EventType.EVENT_TYPE_WORKFLOW_EXECUTION_COMPLETED

_FORCED_ENDS = {
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TERMINATED: "the workflow was terminated",
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_TIMED_OUT: "the workflow timed out",
}
"""The last events after which no workflow code runs, each with the error of a saga that it leaves unfinished."""

_OWN_ENDS = {
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_CANCELED: "the workflow was cancelled",
    EventType.EVENT_TYPE_WORKFLOW_EXECUTION_FAILED: "the workflow failed",
    _COMPLETED: "the workflow completed before its saga had ended",
}
"""The same for the last events that the workflow's code causes."""

_ENDS = _FORCED_ENDS | _OWN_ENDS

_MAX_NAMED_SAGAS = 5


@dataclass(slots=True)
class _FoundSaga:
    """One saga of the workflow or of a descendant.

    Attributes:
        time: The time of its last event in nanoseconds, or 0 if the history has none.
        report: Its own report.
        was_retried: Whether a workflow retry has committed a saga with the same workflow ID and key.
        is_unreadable: Whether the report only stands for a workflow whose history has expired or lacks its key.
    """

    time: int
    report: SagaReport
    was_retried: bool = False
    is_unreadable: bool = False

    @property
    def is_superseded(self) -> bool:
        """Whether the retry's saga takes the place of this one, which is known to have left nothing."""
        is_clean = self.report.status is SagaStatus.UNDONE and Grade.RESIDUE not in self.report.grades
        return self.was_retried and is_clean


async def get_saga_report(
    handle: WorkflowHandle[Any, Any], *, key: str | None = None, ledger: Ledger | str | None = None
) -> SagaReport | None:
    """Return the report of a workflow's saga: as the workflow left it, or with `ledger`, as it is now.

    ```python
    try:
        await handle.result()
    except WorkflowFailureError:
        report = await get_saga_report(handle)
    ```

    Without `ledger`, the report comes from Temporal's history alone. Unless the history proves that the saga was undone
    or finally committed, the outcome is `INCOMPLETE`: after a termination, a timeout or a failure after the block, for
    example, which the sweeper has yet to undo. If the report has a `pivot`, an operator must finish the saga instead.

    With `ledger`, the report is that of `rescind show`. It includes the work of the sweeper, an operator's decisions
    and a later undo, and it lists every step. Once Temporal has deleted the history, it covers the sagas of the
    workflow's last retry or cron run, but not the separate sagas of its child workflows.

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
        ledger: An open `rescind.ledger.Ledger`, or its DSN, for which this call opens a connection. The login needs
            the workers' role.

    Returns:
        The report, or None if the workflow is known to have opened no such saga.

    Raises:
        temporalio.service.RPCError: Neither Temporal nor the ledger knows the workflow, or the server is unavailable.
        rescind.ledger.SagaPurged: The saga was purged from the ledger.
        rescind.ledger.LedgerError: The ledger cannot be read.
    """
    if isinstance(ledger, str):
        async with Ledger(ledger, connections=1) as opened:
            return await get_saga_report(handle, key=key, ledger=opened)

    escaped = key and escape_saga_key(key)
    # The key may be written as saga IDs show it, like the generated `+2`.
    keys = [*dict.fromkeys((escaped, key))]
    found = await (_read_current_reports(handle, keys, ledger) if ledger else _read_by_key(handle, keys))
    return _combine_reports(found)


async def get_refreshed_report(
    handle: WorkflowHandle[Any, Any], refresh: Callable[[SagaReport], Awaitable[SagaReport]]
) -> SagaReport | None:
    """Like `get_saga_report`, but first pass each saga's report through `refresh`.

    A saga without steps counts only if it is the workflow's own saga without a key, or if no other saga counts.
    """
    sagas = [replace(saga, report=await refresh(saga.report)) for saga in await _read_reports(handle, None)]
    relevant = [saga for saga in sagas if saga.report.steps or _get_name(saga.report) == handle.id]
    return _combine_reports(relevant or sagas)


async def _read_by_key(handle: WorkflowHandle[Any, Any], keys: Sequence[str | None]) -> list[_FoundSaga]:
    """Return the sagas with the first spelling of a key, unless only another spelling finds steps."""
    first, *others = keys
    found = await _read_reports(handle, first)
    for key in others:
        if not any(saga.report.steps for saga in found):
            found = [saga for saga in await _read_reports(handle, key) if saga.report.steps] or found
    return found


async def _read_current_reports(
    handle: WorkflowHandle[Any, Any], keys: Sequence[str | None], ledger: Ledger
) -> list[_FoundSaga]:
    """Like `_read_by_key`, with the ledger's reports. The ledger also stands in for each unreadable history."""
    client = get_handle_client(handle)
    current = CurrentReports(ledger, await fetch_namespace_id(client))

    async def list_stored(workflow_id: str, first_run_id: str | None) -> list[_FoundSaga]:
        for key in keys:
            if reports := await current.list_reports(workflow_id, first_run_id, key or None):
                return [_FoundSaga(0, report) for report in reports]
        return []

    run_id = handle.result_run_id or handle.run_id
    try:
        run = await describe_workflow(client, handle.id, run_id)
    except RPCError as error:
        is_deleted = error.status is RPCStatusCode.NOT_FOUND
        if is_deleted and (stored := await list_stored(handle.id, handle.first_execution_run_id or run_id)):
            return stored
        raise

    sagas: list[_FoundSaga] = []
    for saga in await _read_by_key(handle, keys):
        name = parse_saga_id(saga.report.saga)
        if not saga.is_unreadable:
            sagas.append(replace(saga, report=await current.refresh(saga.report)))
        elif name.workflow_id == handle.id:
            sagas += await list_stored(handle.id, run.raw_description.workflow_execution_info.first_run_id)
        else:
            sagas += await list_stored(name.workflow_id, name.first_run_id)
    return sagas


async def _read_reports(handle: WorkflowHandle[Any, Any], key: str | None) -> list[_FoundSaga]:
    client = get_handle_client(handle)
    run_id = handle.result_run_id or handle.run_id or (await describe_workflow(client, handle.id)).run_id
    reports = await _list_reports(client, handle.id, run_id, key, is_child=False)
    return sorted(reports, key=lambda saga: saga.time)


def _combine_reports(sagas: Sequence[_FoundSaga]) -> SagaReport | None:
    """Reduce sagas, in the order in which they ended, to one report that is clean only if all have the same end."""
    reports = [saga.report for saga in sagas if not saga.is_superseded]
    if not reports:
        return None
    for outcome in (Outcome.INCOMPLETE, Outcome.RUNNING, Outcome.LEFT):
        if unfinished := [report for report in reports if report.outcome is outcome]:
            return unfinished[-1]

    committed = [report for report in reports if report.outcome is Outcome.COMPLETED]
    undone = [report for report in reports if report.outcome is not Outcome.COMPLETED]
    # The grades and the untracked calls of superseded sagas still count.
    grades = sorted({grade for saga in sagas for grade in saga.report.grades})
    beside = [
        call for saga in sagas if saga.report.outcome is not Outcome.COMPLETED for call in saga.report.beside
    ]
    last = undone[-1] if undone else committed[-1]
    last = last.model_copy(update={"beside": beside if undone else [*beside, *last.beside], "grades": grades})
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
    # This is outside the `try`: a missing workflow is the caller's mistake, unlike a missing earlier run or child.
    previous = "" if is_child else await fetch_previous_run(client, workflow_id, run_id)
    sagas: list[_FoundSaga] = []
    try:
        # Go back to the first run, or with a key only to the first attempt of the run that has that saga.
        while previous:
            if key and await _has_saga(client, workflow_id, run_id, key):
                run_id = await find_first_attempt(client, workflow_id, run_id)
                break
            before_previous = await fetch_previous_run(client, workflow_id, previous)
            run_id = previous
            previous = before_previous

        attempts: list[_FoundSaga] = []  # the sagas of the executions that the current one retries
        async for runs in read_executions(client, workflow_id, run_id):
            execution = Execution(client, runs)
            found = await _list_execution_reports(client, execution, key, is_child=is_child)
            if execution.is_retry:
                _mark_retried(attempts, found)
            else:
                attempts = []  # a cron run uses the keys of the previous one, but does other work
            attempts += found
            sagas += found
    except (RPCError, EncryptionError) as error:
        if isinstance(error, RPCError) and error.status is not RPCStatusCode.NOT_FOUND:
            raise
        reason = f"the outcome is unknown, because the history is unreadable: {error}; `rescind show` has it"
        saga_id = str(SagaId(workflow_id, run_id, key=key or ""))
        report = SagaReport(saga=saga_id, outcome=Outcome.INCOMPLETE, error=reason)
        sagas.append(_FoundSaga(0, report, is_unreadable=True))
    return sagas


async def _has_saga(client: Client, workflow_id: str, run_id: str, key: str) -> bool:
    return key in Execution(client, [await read_run(client, workflow_id, run_id)]).traces


async def _list_execution_reports(
    client: Client, execution: Execution, key: str | None, *, is_child: bool
) -> list[_FoundSaga]:
    """Return the sagas of one execution and, unless a key is given, those of its descendants."""
    await execution.load()
    found = await _ReportBuilder(client, execution).build_reports(key, is_child=is_child)
    if not key:
        for child_run_id, child_id in execution.children.items():
            found += await _list_reports(client, child_id, child_run_id, key=None, is_child=True)
    return found


def _mark_retried(attempts: Sequence[_FoundSaga], retry: Sequence[_FoundSaga]) -> None:
    """Mark the sagas of earlier attempts whose workflow ID and key a workflow retry has committed."""
    committed = {_get_name(saga.report) for saga in retry if saga.report.outcome is Outcome.COMPLETED}
    for saga in attempts:
        if _get_name(saga.report) in committed:
            saga.was_retried = True


class _ReportBuilder:
    """Builds the reports of the sagas in one loaded execution."""

    def __init__(self, client: Client, execution: Execution) -> None:
        self._client = client
        self._execution = execution
        self._last_run = execution.last_run
        self._handle = client.get_workflow_handle(self._last_run.workflow_id, run_id=self._last_run.run_id)
        self._end = self._last_run.last_event.event_type  # not in `_ENDS` while the workflow is running
        self._failure = self._last_run.last_event.workflow_execution_failed_event_attributes.failure

    async def build_reports(self, key: str | None, *, is_child: bool) -> list[_FoundSaga]:
        """Report each traced saga, and add an unfinished one if the history may have missed a saga."""
        traces = [trace for name, trace in self._execution.traces.items() if not key or name == key]
        found = [_FoundSaga(trace.time, await self._build_report(trace)) for trace in traces]
        if await self._may_have_missed_saga(key, has_found=bool(found), is_child=is_child):
            untraced = self._execution.make_trace(key or "")
            found.append(_FoundSaga(0, await self._build_unfinished_report(untraced)))
        return found

    async def _may_have_missed_saga(self, key: str | None, *, has_found: bool, is_child: bool) -> bool:
        """Return whether a saga may exist that has no trace. `has_found` means that at least one trace matches `key`.

        A workflow task that was cut off may have run quick steps, of which the history then has no event.
        """
        is_interrupted = self._last_run.has_open_task and self._end in _FORCED_ENDS
        if has_found:
            return is_interrupted and not key  # a key names only one saga, and that one was found
        if is_interrupted or self._execution.reset_run_ids:
            return True
        return not is_child and await self._may_have_empty_saga()

    async def _may_have_empty_saga(self) -> bool:
        """Return whether a saga without steps may be open. It leaves a trace only when the workflow itself ends.

        A worker can rule it out by confirming that the run has no report query, which every saga registers.
        """
        if self._end in _OWN_ENDS or not any(run.has_started for run in self._execution.runs):
            return False
        try:
            await self._query()
        except WorkflowQueryFailedError as error:
            return "expected but not found" not in error.message  # the SDK's words for an unknown query
        except RPCError, WorkflowQueryRejectedError:
            pass
        return True

    async def _build_report(self, trace: SagaTrace) -> SagaReport:
        if self._is_kept(trace):
            return await self._build_unfinished_report(trace)
        if trace.is_unwinding:
            report = trace.report or await self._read_failure_report(trace) or await self._query_report(trace)
            return report or await self._build_unfinished_report(trace)
        if self._is_committed(trace):
            return self._build_step_list(trace, Outcome.COMPLETED)
        return await self._build_unfinished_report(trace)

    def _is_kept(self, trace: SagaTrace) -> bool:
        """Return whether an operator closed the saga with its effects, which only one without a key allows."""
        return self._execution.was_kept and not parse_saga_id(trace.saga).key

    def _is_committed(self, trace: SagaTrace) -> bool:
        """Return whether the commit is final. A sealed saga without a key also commits when its workflow completes."""
        if trace.is_final:
            return True
        return trace.is_sealed and self._end == _COMPLETED and not parse_saga_id(trace.saga).key

    def _build_step_list(self, trace: SagaTrace, outcome: Outcome) -> SagaReport:
        steps = [step.report for step in self._execution.steps if step.saga == trace.saga]
        grades = sorted(trace.grades.union(list_grades(steps)))
        beside = [*dict.fromkeys(trace.requests)]
        return SagaReport(saga=trace.saga, outcome=outcome, steps=steps, grades=grades, beside=beside)

    async def _build_unfinished_report(self, trace: SagaTrace) -> SagaReport:
        """Report a saga whose end is not in the history. It is `RUNNING` if its workflow or root may still end it."""
        is_kept = self._is_kept(trace)
        report = self._build_step_list(trace, Outcome.INCOMPLETE)
        is_pivot_cleared = any(
            step.step == trace.pivot and step.state in CLEARED_STATES for step in report.steps
        )
        if is_kept or is_pivot_cleared:
            trace.pivot = None  # `trace.status` depends on this
        report.pivot = trace.pivot

        end_reason = KEEP_TERMINATION_REASON if is_kept else _ENDS.get(self._end)
        waits_for_root = self._execution.is_child_saga and self._end == _COMPLETED
        if end_reason is None or waits_for_root:
            status = SagaStatus.NEEDS_A_PERSON if self._awaits_decision(trace) else trace.status
            return with_outcome(report, Outcome.RUNNING, status=status)

        history = SagaHistory(self._client, trace.saga, TIMINGS.caller_query_timeout)
        # For a child saga, the list of calls without an undo stays empty.
        await history.read(() if self._execution.is_child_saga else [self._last_run.run_id])
        report.beside = history.untracked_calls
        await decode_failure_messages(self._failure, get_workflow_converter(self._client, self._handle.id))
        report.error = root_failure_message(self._failure) or end_reason
        if report.pivot:
            is_in_doubt = any(step.state.is_unresolved for step in report.steps)
            report.status = SagaStatus.NEEDS_A_PERSON if is_in_doubt else SagaStatus.STALLED
        else:
            # Unless the saga was kept, the sweeper continues it from here, so no operator is needed yet.
            report.status = SagaStatus.NOT_CLEAN if is_kept else trace.status
            report.steps = [with_undo_status(step) for step in report.steps]
        return report

    def _awaits_decision(self, trace: SagaTrace) -> bool:
        """Return whether the saga's latest wait for an operator's decision has not ended."""
        for activity in reversed(self._execution.activities):
            if activity.has_type(AWAIT_DECISION_ACTIVITY) and activity.saga == trace.saga:
                return activity.closed_at is None
        return False

    async def _read_failure_report(self, trace: SagaTrace) -> SagaReport | None:
        """Find the report among the causes of the workflow's failure.

        The search stops at a child workflow's failure, because a report below it covers only that child.
        """
        failure = self._failure
        while failure.ByteSize() and not failure.HasField("child_workflow_execution_failure_info"):
            info = failure.application_failure_info
            if info.type in FAILURE_TYPES_WITH_REPORT:
                report = parse_rollback_report(await self._last_run.decode(info.details.payloads))
                if report and report.saga == trace.saga:
                    return report
            failure = failure.cause
        return None

    async def _query_report(self, trace: SagaTrace) -> SagaReport | None:
        """Ask a worker for a report that the history lacks, as it does after quick steps and in a child saga."""
        if self._end in _FORCED_ENDS:
            return None
        key = "" if self._execution.is_child_saga else parse_saga_id(trace.saga).key
        with suppress(RPCError, WorkflowQueryFailedError, WorkflowQueryRejectedError):
            report = parse_rollback_report(await self._query(key or None))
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

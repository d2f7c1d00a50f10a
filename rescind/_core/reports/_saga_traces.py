"""Collects what the history of one execution proves about its sagas. `_saga_report.py` judges these facts."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client

from rescind._core.contract._models import Grade
from rescind._core.contract._sentences import KEEP_TERMINATION_REASON
from rescind._core.contract._stored_texts import read_grades
from rescind._core.protocol import _saga_activities
from rescind._core.protocol._checkpoint import SAGA_HEADER
from rescind._core.protocol._keys import SagaId, parse_saga_id
from rescind._core.protocol._locks import CHECK_ONCE_ACTIVITY
from rescind._core.protocol._report import Outcome, SagaReport
from rescind._core.protocol._status import SagaStatus
from rescind._core.protocol._system_workflows import RECONCILE_WORKFLOW, UNDO_SAGA_WORKFLOW
from rescind._core.reports._history_steps import HistoryStep, list_steps
from rescind._core.reports._run_chain import get_previous_run, is_retry
from rescind._core.temporal_reads._history_call import (
    REPORT_ACTIVITIES,
    UNWIND_ACTIVITIES,
    HistoryCall,
    parse_or_none,
)
from rescind._core.temporal_reads._run_events import read_parent_saga
from rescind._core.temporal_reads._run_history import RunHistory, read_run

_ENTRY_CHECKS = (
    CHECK_ONCE_ACTIVITY,
    _saga_activities.IS_KEY_USED_ACTIVITY,
    _saga_activities.FIND_UNFINISHED_ACTIVITY,
)
"""These run before a saga opens, and may prevent it."""

_ROLLBACK_OUTCOMES = (Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE)


@dataclass(slots=True)
class SagaTrace:
    """What a history proves about one saga.

    Attributes:
        saga: The saga's ID without the namespace.
        time: When its last activity was scheduled or recorded, in nanoseconds.
        is_sealed: Whether its seal has succeeded.
        is_final: Whether that seal was a final commit. It is False if the seal's input cannot be read.
        is_unwinding: Whether the workflow has asked for a rollback, even if the ledger then rejected it.
        report: The report that a rollback stored.
        pivot: The step from which the saga has to go forward, if it is past its pivot.
        grades: The grades that the seal's result lists.
        requests: The doubtful requests that its steps' results name.
    """

    saga: str
    time: int = 0
    is_sealed: bool = False
    is_final: bool = False
    is_unwinding: bool = False
    report: SagaReport | None = None
    pivot: str | None = None
    grades: set[Grade] = field(default_factory=set[Grade])
    requests: list[str] = field(default_factory=list[str])

    @property
    def status(self) -> SagaStatus:
        """The last status of a saga whose end is not in the history."""
        return SagaStatus.BEING_UNDONE if self.is_unwinding and not self.pivot else SagaStatus.RUNNING


class Execution:
    """The facts in the runs that continue one another as new.

    The constructor looks only at the given runs. Call `load` once to add the steps, and the runs that resets discarded.

    Attributes:
        runs: The runs, oldest first.
        activities: Rescind's activities in those runs.
        reset_run_ids: The runs from which those were reset.
        is_retry: Whether the workflow's retry policy started the execution.
        is_child_saga: Whether its steps belong to a saga of its parent.
        was_kept: Whether `rescind keep` terminated it.
        traces: Its sagas by their escaped key, which is empty for a saga without one.
        steps: The steps of those sagas. Empty until `load` has run.
        children: The workflow IDs, by run ID, of the children that may have sagas of their own.
    """

    def __init__(self, client: Client, runs: Sequence[RunHistory]) -> None:
        self._client = client
        self.runs = runs
        self.last_run = runs[-1]
        self.activities = [activity for run in runs for activity in run.calls]
        self.reset_run_ids = [run_id for run in runs for run_id in run.reset_run_ids]

        first = runs[0].first_event
        self.is_retry = is_retry(first)
        has_saga_header = SAGA_HEADER in first.workflow_execution_started_event_attributes.header.fields
        self.is_child_saga = has_saga_header and not get_previous_run(first)
        termination = self.last_run.last_event.workflow_execution_terminated_event_attributes
        self.was_kept = termination.reason == KEEP_TERMINATION_REASON

        self.traces: dict[str, SagaTrace] = {}
        self.steps: list[HistoryStep] = []
        self.children: dict[str, str] = {}
        for activity in self.activities:
            self._trace_activity(activity)
        for run in runs:
            for event in run.child_starts:
                self._trace_child(event)

    async def load(self) -> None:
        """List the steps, and add the facts of the runs that resets discarded."""
        self.steps = await list_steps(self.runs)
        for run_id in self.reset_run_ids:
            await self._add_discarded_run(run_id)

    def make_trace(self, key: str) -> SagaTrace:
        """Return an empty trace for this execution's saga with a key, without adding it to `traces`."""
        return SagaTrace(str(SagaId(self.last_run.workflow_id, self.last_run.first_run_id, key=key)))

    def _trace_activity(self, activity: HistoryCall) -> None:
        """Add what an activity proves to the trace of its saga, if the history shows which saga that is."""
        is_failed_local = activity.is_local and not activity.has_succeeded
        if activity.has_type(*_ENTRY_CHECKS) or is_failed_local:
            return
        if activity.saga and activity.saga_ref:
            trace = self._trace_saga(activity.saga)
        elif activity.has_type(_saga_activities.SEAL_ACTIVITY, *UNWIND_ACTIVITIES):
            trace = self._trace_key(
                activity.saga_key
            )  # the input is unknown for a local seal, or with an unknown codec
        else:
            return
        trace.time = activity.event.event_time.ToNanoseconds()
        if activity.has_type(*UNWIND_ACTIVITIES):
            trace.is_unwinding = True
        if activity.has_succeeded:
            _trace_success(trace, activity)

    def _trace_child(self, event: HistoryEvent) -> None:
        child = event.child_workflow_execution_started_event_attributes
        if SAGA_HEADER in child.header.fields:  # its steps belong to a saga of this workflow
            if saga := read_parent_saga(child.header.fields):
                self._trace_saga(saga)
        elif child.workflow_type.name not in (UNDO_SAGA_WORKFLOW, RECONCILE_WORKFLOW):
            self.children[child.workflow_execution.run_id] = child.workflow_execution.workflow_id

    def _trace_key(self, key: str) -> SagaTrace:
        return self.traces.setdefault(key, self.make_trace(key))

    def _trace_saga(self, saga: str) -> SagaTrace:
        """Return a saga's trace, and replace the ID that `make_trace` derived with this recorded one."""
        trace = self._trace_key(parse_saga_id(saga).key)
        trace.saga = saga
        return trace

    async def _add_discarded_run(self, run_id: str) -> None:
        """Add the sagas and children of a run that a reset replaced. Their effects outlive the reset.

        A saga that only the discarded run has gets its steps and pivot, but not its end, so it counts as unfinished.
        """
        discarded = Execution(self._client, [await read_run(self._client, self.last_run.workflow_id, run_id)])
        forgotten = {trace.saga for key, trace in discarded.traces.items() if key not in self.traces}
        for saga in forgotten:
            self._trace_saga(saga)
        # A reset does not undo the pivot.
        for key, earlier in discarded.traces.items():
            trace = self.traces.get(key)
            if trace and not trace.is_unwinding:
                trace.pivot = trace.pivot or earlier.pivot
        self.steps += [step for step in await list_steps(discarded.runs) if step.saga in forgotten]
        self.children |= discarded.children
        self.was_kept |= discarded.was_kept
        for earlier_run_id in discarded.reset_run_ids:
            await self._add_discarded_run(earlier_run_id)


def _trace_success(trace: SagaTrace, activity: HistoryCall) -> None:
    if activity.has_type(_saga_activities.DECLARE_PIVOT_ACTIVITY):
        trace.pivot = activity.step_name
    elif unwind := activity.read_result(*UNWIND_ACTIVITIES):
        trace.pivot = unwind.pivot  # None unless the ledger has rejected the unwind
    elif activity.has_type(_saga_activities.SEAL_ACTIVITY):
        table = activity.read_result(_saga_activities.SEAL_ACTIVITY)
        trace.is_sealed = True
        trace.is_final = activity.is_final_seal
        trace.grades.update(read_grades([*table.root] if table else []))
    elif stored := activity.read_input(*REPORT_ACTIVITIES):
        trace.report = parse_rollback_report(stored.report)
    elif activity.role and (result := activity.step_result):
        trace.requests += result.requests


def parse_rollback_report(value: object) -> SagaReport | None:
    """Return the value as a report, or None unless it is the report of a rollback that has ended."""
    report = parse_or_none(value, SagaReport)
    return report if report and report.outcome in _ROLLBACK_OUTCOMES else None

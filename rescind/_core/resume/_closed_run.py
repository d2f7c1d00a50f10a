"""Reads the workflow tasks, calls and timers of a closed run, among which `_reset_point.py` chooses.

`ClosedRun.read` makes two passes. The first reads the events. The second decodes each call's input and result to find
its saga and step. It must visit the calls in order, because a remote call and a compensation are recognized by the
calls before them.
"""

import json
import math
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import ParentClosePolicy
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client
from temporalio.converter import WorkflowSerializationContext

from rescind._core.approvals._decisions import Verdict
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._models import UndoReason
from rescind._core.contract._stored_texts import is_decision_timer
from rescind._core.ledger._forward_sagas import StepProgress
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._keys import parse_saga_id, prefix_with_saga_key, shorten_activity_id, shorten_id
from rescind._core.protocol._payloads import ForwardInput, UndoInput
from rescind._core.protocol._saga_activities import DECLARE_PIVOT_ACTIVITY, RECORD_EXPLICIT_UNDO_ACTIVITY
from rescind._core.protocol._states import GateState
from rescind._core.protocol._system_workflows import REFRESH_SIGNAL
from rescind._core.saga._agent_frameworks import get_recorded_name
from rescind._core.saga._patches import MAX_MARKER_NAME_BYTES, Marker
from rescind._core.temporal_reads._call_decoder import decode_input_and_result
from rescind._core.temporal_reads._history_call import (
    APPROVAL_REQUESTS,
    REPORT_ACTIVITIES,
    HistoryCall,
    ReportSummary,
    summarize_report,
)
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents
from rescind._core.temporal_reads._workflow_status import PATCH_MARKER

_TIMER_MARGIN = timedelta(minutes=10)
"""A timer with less time left would expire while the reset workflow catches up."""


@dataclass
class RunCall:
    """An activity, a child workflow, a Nexus operation or a signal to another workflow.

    Attributes:
        name: The type of the activity or child, `<service>/<operation>`, or "the signal <name>".
        task: The event that ended the workflow task in which the call began.
        end: The event that ended the call, or infinity if the run has not seen its end. A signal ends where it begins.
        saga: The saga to which the call belongs, or an empty string.
        step: The step to which the call belongs, or an empty string.
        child: The workflow ID, if the call is a child workflow.
        ends_with_parent: Whether that child is terminated when the run closes.
        is_open_request: Whether the call asked for an approval or a decision, and the run then had to wait for it.
        is_forward: Whether the call carries a step's arguments to the ledger, unlike its approval or announcement.
        listed_name: The call's name in reports and in `read_only_calls`, or None for an agent framework's own read.
    """

    name: str
    task: int
    end: float = math.inf
    has_failed: bool = False
    saga: str = ""
    step: str = ""
    child: str = ""
    child_run_id: str = ""
    ends_with_parent: bool = False
    is_open_request: bool = False
    is_forward: bool = False
    activity: ActivityEvents | None = None
    listed_name: str | None = None

    @property
    def is_undeclared(self) -> bool:
        """Whether the application made this call, and not as a step."""
        return not (self.saga or is_internal_activity(self.name))


@dataclass
class Timer:
    """A timer that the workflow task `task` started, and that fired or was cancelled in the event `end`.

    A reset keeps a timer's deadline, so one that `is_overdue` fires at once if it is still open at the reset point.
    """

    task: int
    is_overdue: bool
    end: float = math.inf
    has_fired: bool = False


def describe_stop(event: HistoryEvent) -> str | None:
    """Say who terminated or cancelled a workflow with this event, and why. Return None for any other event."""
    if event.HasField("workflow_execution_terminated_event_attributes"):
        ended = event.workflow_execution_terminated_event_attributes
        verb = "terminated"
        who = ended.identity
        why = ended.reason
    elif event.HasField("workflow_execution_cancel_requested_event_attributes"):
        asked = event.workflow_execution_cancel_requested_event_attributes
        verb = "cancelled"
        who = asked.external_workflow_execution.workflow_id or asked.identity
        why = asked.cause
    else:
        return None
    return truncate_and_escape(f"{verb} by {who or 'an unnamed client'} (reason: {why or 'none given'})")


def _is_message(kind: str, fields: Any) -> bool:
    """Return whether an event is a signal, or an Update other than a decision about a step."""
    if kind == "workflow_execution_update_accepted":
        return fields.accepted_request.input.name not in tuple(Verdict)
    return kind == "workflow_execution_signaled"


class ClosedRun(RunEvents):
    """The run to reset. Every number is an event ID.

    Attributes:
        steps: What the ledger knows of the saga's pivot and later steps, by name.
        calls: All calls of the run, in the order in which they began.
        stopped_by: Who cancelled or terminated the run and why, if anybody did.
        cancelled_at: The first request to cancel the run, or infinity.
        by_step: The saga's own calls by step. Those that concern the whole saga are under the empty name. This is a
            `defaultdict`, so reading a step without calls adds an empty list, which a loop over it must skip.
        undo_tasks: For each step, the last task that scheduled its compensation.
        rolled_back_at: The last of those tasks that a failure caused, unlike an undo for which the workflow asked.
        rolled_back_by: The step whose failure caused that rollback, if it was a step.
        tasks: The points to which Temporal can reset the run.
        timers: The application's timers, by the event that started each.
        last_message: The last signal or Update, apart from decisions about steps.
        message_count: The number of those signals and Updates.
        forked_at: The point to which the last reset took the run's predecessor, or 0.
        report: The saga's report, which is empty unless its block has ended.
        remote_calls: The activities that allowed a remote step's call, each with the step's tool.
        read_only_calls: What the saga had declared at its pivot, or None if its release did not record that.
    """

    def __init__(self, client: Client, saga: str, run_id: str, steps: Sequence[StepProgress]) -> None:
        super().__init__(client.namespace, parse_saga_id(saga).workflow_id, run_id)
        self._client = client
        self.saga = saga
        self.steps = {each.step: each for each in steps}
        # The name of each step, by the ID that its activity has if it runs as a local one.
        self._quick_ids = {shorten_activity_id(prefix_with_saga_key(saga, name)): name for name in self.steps}
        self.calls: list[RunCall] = []
        self._timer_summaries: dict[int, Payload] = {}
        self.stopped_by: str | None = None
        self.by_step: defaultdict[str, list[RunCall]] = defaultdict(list)
        self.undo_tasks: dict[str, int] = {}
        self.rolled_back_at = 0
        self._is_rolling_back = False
        self.rolled_back_by: str | None = None
        self.tasks = list[int]()
        self.timers = dict[int, Timer]()
        self.cancelled_at = math.inf
        self.last_message = 0
        self.message_count = 0
        self.forked_at = 0
        self.report = ReportSummary()
        self.remote_calls: list[tuple[RunCall, str]] = []
        self.read_only_calls: tuple[str, ...] | None = None
        self._markers = set[str]()

    def was_called_in_block(self, name: str) -> bool:
        """Return whether a saga's block has called this activity other than as a step."""
        return Marker.UNTRACKED.value + shorten_id(name, MAX_MARKER_NAME_BYTES) in self._markers

    async def read(self) -> None:
        """Read the history."""
        begun: dict[int, RunCall] = {}
        async for event in self._client.get_workflow_handle(
            self.workflow_id, run_id=self.run_id
        ).fetch_history_events():
            self._read_event(event, begun)
        self.calls = [*begun.values()]
        for call in self.calls:
            await self._identify(call)
            if call.saga == self.saga:
                self.by_step[call.step].append(call)
        await self._drop_internal_timers()

    async def _drop_internal_timers(self) -> None:
        """Forget the timers with which Rescind waits for an operator or an approval. Their summaries identify them."""
        context = WorkflowSerializationContext(namespace=self._client.namespace, workflow_id=self.workflow_id)
        for at, payload in self._timer_summaries.items():
            with suppress(Exception):  # the timer has no summary, or the application's codec has failed
                [summary] = await self._client.data_converter.with_context(context).decode([payload])
                if is_decision_timer(summary):
                    del self.timers[at]

    def _read_event(self, event: HistoryEvent, begun: dict[int, RunCall]) -> None:
        """Note the start or the end of a call. `begun` has the calls so far, by the event that began each."""
        kind = str(event.WhichOneof("attributes"))
        at = event.event_id
        fields: Any = getattr(event, kind, None)
        task = getattr(fields, "workflow_task_completed_event_id", 0)
        kind = kind.removesuffix("_event_attributes")
        # The call that this event continues or ends, if any.
        call = begun.get(getattr(fields, "scheduled_event_id", 0) or getattr(fields, "initiated_event_id", 0))
        self.stopped_by = describe_stop(event) or self.stopped_by
        if activity := self.add_event(event):
            name = activity.scheduled.activity_type.name
            end = at if activity.context.is_local else math.inf
            begun[at] = RunCall(name, task, end=end, activity=activity)
        elif kind == "start_child_workflow_execution_initiated":
            name = fields.workflow_type.name
            ends = fields.parent_close_policy == ParentClosePolicy.PARENT_CLOSE_POLICY_TERMINATE
            begun[at] = RunCall(name, task, child=fields.workflow_id, ends_with_parent=ends, listed_name=name)
        elif call and kind == "child_workflow_execution_started":
            call.child_run_id = fields.workflow_execution.run_id
        elif kind == "nexus_operation_scheduled":
            name = f"{fields.service}/{fields.operation}"
            begun[at] = RunCall(name, task, listed_name=f"{fields.endpoint}/{name}")
        elif kind == "signal_external_workflow_execution_initiated" and fields.signal_name != REFRESH_SIGNAL:
            name = f"the signal {fields.signal_name}"
            begun[at] = RunCall(name, task, end=at, listed_name=name)
        elif kind == "marker_recorded" and fields.marker_name == PATCH_MARKER:
            for payload in fields.details["patch-data"].payloads:  # the ID ends in the number of the call
                self._markers.add(json.loads(payload.data)["id"].rpartition("-")[0])
        elif call and kind.endswith(("completed", "failed", "timed_out", "canceled", "terminated")):
            call.end = at
            call.has_failed = not kind.endswith("completed")
        else:
            self._read_workflow_event(kind, fields, event)

    def _read_workflow_event(self, kind: str, fields: Any, event: HistoryEvent) -> None:
        """Note a workflow task, a timer, a cancellation or a message."""
        at = event.event_id
        # A reset names the event that ends a task, which follows the task's start. Temporal can also reset to a task
        # that never started or ended.
        if kind == "workflow_task_scheduled":
            self.tasks.append(at + 1)
        elif kind == "workflow_task_started":
            self.tasks[-1] = at + 1
        elif kind == "workflow_task_failed" and fields.base_run_id:
            self.forked_at = at
        elif kind == "timer_started":
            left = (
                event.event_time.ToDatetime(UTC)
                - datetime.now(UTC)
                + fields.start_to_fire_timeout.ToTimedelta()
            )
            self.timers[at] = Timer(fields.workflow_task_completed_event_id, is_overdue=left < _TIMER_MARGIN)
            self._timer_summaries[at] = event.user_metadata.summary
        elif kind in ("timer_fired", "timer_canceled"):
            timer = self.timers[fields.started_event_id]
            timer.end = at
            timer.has_fired = kind == "timer_fired"
        elif kind == "workflow_execution_cancel_requested":
            self.cancelled_at = min(self.cancelled_at, at)
        elif _is_message(kind, fields):
            self.last_message = at
            self.message_count += 1

    async def _identify(self, call: RunCall) -> None:
        """Find out to which saga and step a call belongs, if any, and note what it shows about the saga."""
        if call.activity:
            decoded = await decode_input_and_result(self._client.data_converter, call.activity)
            self._describe_activity(call, decoded)
            if call.saga == self.saga:
                self._note_own_activity(call, decoded)
            self._note_quick_undo(call, decoded)
        if not call.saga and (begin := self._find_remote_begin(call)):
            call.saga = begin.saga
            call.step = begin.step

    def _describe_activity(self, call: RunCall, decoded: HistoryCall) -> None:
        # A quick step that has failed has no result, so only its ID names it.
        quick_step = self._quick_ids.get(decoded.scheduled.activity_id) if decoded.is_local else None
        call.saga = decoded.saga
        # The record of a workflow's own call to a compensation counts as a call of the whole saga.
        if decoded.step and not decoded.has_type(RECORD_EXPLICIT_UNDO_ACTIVITY):
            call.step = decoded.step.step
        elif quick_step:
            call.saga = self.saga
            call.step = quick_step
        call.listed_name = get_recorded_name(decoded.scheduled, decoded.input_json)
        call.is_forward = isinstance(decoded.tool_input, ForwardInput) or quick_step is not None
        request = decoded.read_result(*APPROVAL_REQUESTS)
        call.is_open_request = request is not None and request.state is GateState.WAITING
        begin = decoded.remote_begin
        if decoded.step and begin and begin.began_at:
            self.remote_calls.append((call, decoded.step.tool))

    def _note_own_activity(self, call: RunCall, decoded: HistoryCall) -> None:
        """Note the saga's report, the announcement of its pivot, or a regular activity that undoes a step."""
        if stored := decoded.read_input(*REPORT_ACTIVITIES):
            self.report = summarize_report(stored.report)
        elif announcement := decoded.read_input(DECLARE_PIVOT_ACTIVITY):
            self.read_only_calls = announcement.read_only_calls
        elif isinstance(decoded.tool_input, UndoInput):
            self._note_undo_reason(decoded.tool_input.why)
            self._note_undo(call.step, call.task)

    def _note_quick_undo(self, call: RunCall, decoded: HistoryCall) -> None:
        """Note a local activity that undoes one of the ledger's steps. Only its ID names that step."""
        step = self._quick_ids.get(decoded.scheduled.activity_id.rpartition("/undo")[0])
        if step and decoded.is_local:
            self._note_undo(step, call.task)

    def _note_undo(self, step: str, task: int) -> None:
        self.undo_tasks[step] = task
        if self._is_rolling_back:
            self.rolled_back_at = task

    def _note_undo_reason(self, why: UndoReason | str | None) -> None:
        """Note whether a failure has caused this undo, or the workflow has asked for it."""
        if isinstance(why, str):
            return  # only the first compensation of a rollback has its reason, and the others name that step
        self._is_rolling_back = why is not None and why.kind != "rolled_back"
        if why and self._is_rolling_back:
            self.rolled_back_by = why.step

    def _find_remote_begin(self, call: RunCall) -> RunCall | None:
        """Return the activity that recorded the start of this call, if it is the call of a remote step."""
        name = call.name.rpartition("/")[2]
        for begin, tool in self.remote_calls:
            if begin.end >= call.task or not tool.endswith(name):
                continue
            if self.by_step[begin.step][-1:] == [begin]:  # no other call has been assigned to that step since
                return begin
        return None

"""Finds out why a saga whose workflow, undo or reconciliation is running makes no progress."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from google.protobuf.timestamp_pb2 import Timestamp
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.workflow.v1 import PendingActivityInfo
from temporalio.client import Client, WorkflowExecutionDescription, WorkflowExecutionStatus

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.ledger._recovery import Unfinished
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._keys import get_application_queue, parse_saga_id, prefix_with_saga_key
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUES, undo_id
from rescind._core.reconciliation._alerts import SweepFinding
from rescind._core.recovery import _sweep_alerts
from rescind._core.recovery._sweep_workflow import Sweeping
from rescind._core.worker._workflow_status import describe_workflow_or_none

_MAX_CHILDREN_CHECKED = 10

_SCHEDULED = PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED

_UNRUNNABLE_ALERT_ATTEMPTS = 5
"""Fewer rejected attempts than this can be caused by a rolling upgrade."""

# Matched against the Temporal SDK's error messages.
_UNRUNNABLE_ERROR_FRAGMENTS = ("is not registered on this worker", "Failed decoding arguments")

_FAILURE_ALERT_ATTEMPTS = 100
"""Failures of one activity before operators are alerted. About an hour with most retry policies."""

_INFRASTRUCTURE_FAILURE_TYPES = frozenset({"LedgerUnavailable", "InFlight", "Overloaded", "WaitingForSaga"})
"""Failures caused by Rescind's own infrastructure, which operators learn about in other ways."""


@dataclass(frozen=True)
class ProgressCheck:
    """Compares one saga's ledger row with the pending tasks of the workflow that is responsible for it."""

    client: Client
    sweeping: Sweeping
    saga: Unfinished

    async def find_stall(self, run: WorkflowExecutionDescription | None) -> SweepFinding | None:
        """Return the most specific reason why the saga makes no progress, or None if it does or need not."""
        runs = await self._add_children(run) if run and run.status is WorkflowExecutionStatus.RUNNING else []
        for each in runs:
            for pending in self._list_activities(each):
                await decode_failure_messages(
                    pending.last_failure, get_workflow_converter(self.client, each.id)
                )
        if finding := next(filter(None, map(self._check_run, runs)), None):
            return finding
        return self._check_undo(runs) or self._check_locks()

    def _check_locks(self) -> SweepFinding | None:
        """Report an old lock after half the limit, because by default its waiters give up at the full limit."""
        age = self.saga.contended_lock_age
        return _sweep_alerts.old_lock_finding(self._name, age) if age >= self._limit / 2 else None

    def _check_undo(self, runs: Sequence[WorkflowExecutionDescription]) -> SweepFinding | None:
        seconds = self.saga.since_progress
        is_unclaimed = bool(runs) and runs[0].id == undo_id(self._name) and not self._is_undoing
        if is_unclaimed:
            seconds = min(seconds, (datetime.now(UTC) - runs[0].start_time).total_seconds())
        if not (self._is_undoing or is_unclaimed) or seconds < self._limit:
            return None
        failures = (pending.last_failure.message for run in runs for pending in self._list_activities(run))
        last_error = truncate_and_escape(next(filter(None, failures), ""))
        return _sweep_alerts.stalled_undo_finding(self._name, seconds, last_error)

    @property
    def _name(self) -> str:
        return strip_namespace(self.saga.saga)

    @property
    def _limit(self) -> float:
        return self.sweeping.no_progress_after.total_seconds()

    @property
    def _is_undoing(self) -> bool:
        return self.saga.undoable > 0 and self.saga.state in (SagaState.UNWINDING, SagaState.COMMITTED)

    async def _add_children(self, root: WorkflowExecutionDescription) -> list[WorkflowExecutionDescription]:
        """Add the running descendants, which hold the activities of child sagas and long unwinds."""
        runs, children = [root], list(root.raw_description.pending_children)
        if self.saga.since_progress < min(self._limit, TIMINGS.max_undo_queue_seconds):
            return runs
        for _ in range(_MAX_CHILDREN_CHECKED):
            child = (
                await describe_workflow_or_none(self.client, children.pop().workflow_id) if children else None
            )
            if child and child.status is WorkflowExecutionStatus.RUNNING:
                runs.append(child)
                children += child.raw_description.pending_children
        return runs

    def _list_activities(self, run: WorkflowExecutionDescription) -> list[PendingActivityInfo]:
        """Return the pending activities, without those of other sagas in the same workflow."""
        is_root = run.id == parse_saga_id(self._name).workflow_id
        prefix = prefix_with_saga_key(self._name, "") if is_root else ""
        return [
            pending
            for pending in run.raw_description.pending_activities
            if pending.activity_id.startswith(prefix)
        ]

    def _check_run(self, run: WorkflowExecutionDescription) -> SweepFinding | None:
        failures = run.raw_description.pending_workflow_task.attempt - 1
        activities = self._list_activities(run)
        is_system = run.task_queue in OPERATIONS_QUEUES
        if failures >= self.sweeping.stalled_after:
            if is_system:
                return _sweep_alerts.failing_recovery_finding(self._name, run.id, failures)
            return _sweep_alerts.stalled_workflow_finding(self._name, failures)
        if reason := _describe_failing_activity(activities):
            return _sweep_alerts.blocked_activity_finding(self._name, reason)
        limit = (
            min(self._limit, TIMINGS.max_undo_queue_seconds) if is_system or self._is_undoing else self._limit
        )
        if task := _describe_unstarted_task(run, activities, limit):
            return _sweep_alerts.unserved_queue_finding(self._name, task)
        waiting = (
            pending
            for pending in activities
            if pending.last_failure.application_failure_info.type == "InFlight"
        )
        is_long = self.saga.in_flight > 0 and self.saga.quiet + self.saga.in_flight >= self._limit
        if is_long and (pending := next(waiting, None)) and not _has_resumed(pending):
            return _sweep_alerts.in_flight_finding(self._name, pending.activity_id, self.saga.in_flight)
        return None


def _has_resumed(pending: PendingActivityInfo) -> bool:
    """Return whether the current attempt has run too long to be another poll of the ledger."""
    return (
        pending.state != _SCHEDULED
        and _seconds_since(pending.last_started_time) > TIMINGS.progress_poll_seconds
    )


def _seconds_since(moment: Timestamp) -> float:
    return (datetime.now(UTC) - moment.ToDatetime(UTC)).total_seconds() if moment.seconds else 0


def _describe_unstarted_task(
    run: WorkflowExecutionDescription, activities: Sequence[PendingActivityInfo], limit: float
) -> str | None:
    task = run.raw_description.pending_workflow_task
    if not task.HasField("started_time") and _seconds_since(task.scheduled_time) >= limit:
        return f"the workflow task of {run.id} on the task queue {run.task_queue!r}"
    for pending in activities:
        is_due = pending.state == _SCHEDULED and not pending.HasField("next_attempt_schedule_time")
        if is_due and _seconds_since(pending.scheduled_time) >= limit:
            # Older servers do not report the queue.
            queue = get_application_queue(pending.activity_options.task_queue.name)
            return f"the activity {pending.activity_type.name!r}{queue and f' on the task queue {queue!r}'}"
    return None


def _describe_failing_activity(activities: Sequence[PendingActivityInfo]) -> str | None:
    for pending in activities:
        name, failure, failures = pending.activity_type.name, pending.last_failure, pending.attempt - 1
        if failures >= _UNRUNNABLE_ALERT_ATTEMPTS and any(
            fragment in failure.message for fragment in _UNRUNNABLE_ERROR_FRAGMENTS
        ):
            reason = failure.message.partition(", available")[0]
            return f"no worker on its task queue can run the activity {name!r} ({reason})"
        failure_type = failure.application_failure_info.type
        if failures >= _FAILURE_ALERT_ATTEMPTS and failure_type not in _INFRASTRUCTURE_FAILURE_TYPES:
            last_error = truncate_and_escape(failure.message)
            return f"the activity {name!r} has failed {failures} times, the last with: {last_error}"
    return None

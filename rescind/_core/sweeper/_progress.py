"""Finds the sagas that make no progress: those that have waited `no_progress_after` for one piece of work."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from temporalio.client import Client, WorkflowExecutionDescription

from rescind._core._timings import TIMINGS
from rescind._core.alerts._models import SweepFinding
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import LedgerKeyUnavailable
from rescind._core.ledger._recovery import Unfinished
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUES, reconciliation_id, undo_id
from rescind._core.reports._wait_reader import (
    add_ledger_facts,
    add_running_children,
    read_waits,
    select_open_runs,
)
from rescind._core.reports._waits import Wait, WaitKind, WaitState, count_seconds_since
from rescind._core.sweeper import _findings
from rescind._core.sweeper._workflow import Sweeping
from rescind._core.temporal_reads._presence import TaskType, has_workers
from rescind._core.temporal_reads._saga_work import SagaWork
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none


def _add_advice(finding: SweepFinding, cause: Wait | None) -> SweepFinding:
    """Append the remedy for the wait's cause to the finding's action, if that cause is known."""
    advice = cause.specific_advice if cause else None
    return finding.model_copy(update={"to_do": f"{finding.to_do}. {advice}"}) if advice else finding


@dataclass(frozen=True)
class ProgressCheck:
    """Compares one saga's ledger row with the pending work of the workflows that are responsible for it.

    Work that has waited for `no_progress_after` is reported, whatever the reason. Only what needs a deployment is
    reported sooner: a workflow task that keeps failing, and a recovery without a worker.

    A saga gets at most one finding, so the order of the checks in `find_stall` decides which advice an operator sees.

    `saga.quiet` counts from the last ledger activity, and `saga.since_progress` from the last change of state. A call
    that is retried therefore resets only `quiet`. An `epoch` above 0 means that the saga was claimed.
    """

    client: Client
    ledger: Ledger
    sweeping: Sweeping
    saga: Unfinished

    async def find_stall(self, *known: WorkflowExecutionDescription | None) -> SweepFinding | None:
        """Return why the saga makes no progress, or None if it does or need not. `known` are its described runs."""
        runs = await self._list_runs(known)
        waits = await read_waits(self._work, runs)
        # Only the ledger shows the attempts of a local activity, whose backoff may be longer than the limit.
        may_be_local = self.saga.has_quick_step or self.saga.quiet < self._limit
        may_be_retrying_locally = may_be_local and self.saga.since_progress >= self._limit
        undo_seconds = self._measure_undo(runs)
        # The ledger is read only for a saga that may be reported, because a sweep checks thousands of healthy ones.
        if may_be_retrying_locally or undo_seconds >= self._limit or any(map(self._needs_attention, waits)):
            waits = await self._add_ledger_facts(waits)
        is_recovery = self._is_undoing or any(each.task_queue in OPERATIONS_QUEUES for each in runs)
        for wait in waits:
            if self._is_failing_task(wait):
                return self._describe_failing_task(wait)
            if await self._lacks_worker(wait, is_recovery=is_recovery):
                return _findings.unserved_queue_finding(self._name, wait)
        if self._is_waiting_for_lookup:
            return self._check_unresolved()
        return self._find_overdue_work(waits, undo_seconds)

    def _describe_failing_task(self, task: Wait) -> SweepFinding:
        if task.task_queue in OPERATIONS_QUEUES:  # it is one of Rescind's own workflows
            return _findings.failing_recovery_finding(self._name, task)
        return _add_advice(_findings.stalled_workflow_finding(self._name, task, self.saga.pivot), task)

    def _find_overdue_work(self, waits: Sequence[Wait], undo_seconds: float) -> SweepFinding | None:
        """Return the first of these that applies: a remote call, a slow undo, a slow step, unresolved steps, a lock."""
        overdue = next(filter(self._is_overdue, waits), None)
        is_undo_overdue = undo_seconds >= self._limit
        if overdue or is_undo_overdue:
            # The wait for a remote call's end comes first. The call itself is older, and may be overdue too, but the
            # advice for it is to cancel the workflow.
            for wait in waits:
                if wait.kind is WaitKind.REMOTE_CALL:
                    return _findings.running_call_finding(self._name, wait)
        if is_undo_overdue:
            cause = overdue or next(iter(waits), None)
            return _add_advice(_findings.stalled_undo_finding(self._name, undo_seconds, cause), cause)
        if overdue:
            finding = _findings.stalled_step_finding(
                self._name, self._measure(overdue), overdue, self.saga.pivot
            )
            return _add_advice(finding, overdue)
        return self._check_unresolved() or self._check_locks()

    @property
    def _name(self) -> str:
        return strip_namespace(self.saga.saga)

    @property
    def _work(self) -> SagaWork:
        return SagaWork(self.client, self._name, self.saga.state)

    @property
    def _limit(self) -> float:
        return self.sweeping.no_progress_after.total_seconds()

    @property
    def _recovery_limit(self) -> float:
        """The seconds after which a recovery without a worker, or an unresolved step without an alert, is reported."""
        return min(self._limit, TIMINGS.max_undo_queue_seconds)

    @property
    def _is_undoing(self) -> bool:
        return self.saga.undoable > 0 and self.saga.state in (SagaState.UNWINDING, SagaState.COMMITTED)

    @property
    def _is_waiting_for_lookup(self) -> bool:
        """Whether a step waits for a failing lookup. That wait always ends, with progress or with its own alert.

        By default it is as long as `no_progress_after`, so both would page for one outage. The sweeper therefore keeps
        quiet for one and a half times the wait, where the extra half covers a compensation's attempts afterwards.
        """
        outage_seconds = self.saga.lookup_outage_age
        if outage_seconds is None:
            return False
        if self.saga.is_stalled:  # a reported stall is not withdrawn
            return False
        if self._limit < TIMINGS.lookup_retry_seconds:  # the application wants to be told sooner
            return False
        return outage_seconds < 1.5 * TIMINGS.lookup_retry_seconds

    def _measure(self, wait: Wait) -> float:
        """Return the wait's age in seconds, or the time since the saga's last progress if its start is unknown."""
        return count_seconds_since(wait.since) if wait.since else self.saga.since_progress

    def _is_overdue(self, wait: Wait) -> bool:
        """Return whether a wait has lasted for `no_progress_after`.

        A call's first attempt counts as progress while it runs, because Temporal ends it at its timeout.
        """
        is_first_call = wait.kind in (WaitKind.CALL, WaitKind.ACTIVITY) and not wait.attempts
        return self._measure(wait) >= self._limit and not (is_first_call and wait.state is WaitState.RUNNING)

    def _is_failing_task(self, wait: Wait) -> bool:
        return wait.kind is WaitKind.WORKFLOW_TASK and wait.attempts >= self.sweeping.stalled_after

    def _needs_attention(self, wait: Wait) -> bool:
        """Return whether a wait may lead to a finding, which then needs the ledger's facts.

        Each term stands for a check of a wait in `find_stall`, the first for `_lacks_worker`. Add one for a new check.
        """
        is_unstarted = count_seconds_since(wait.queued_since) >= self._recovery_limit
        return is_unstarted or self._is_overdue(wait) or self._is_failing_task(wait)

    async def _lacks_worker(self, wait: Wait, *, is_recovery: bool) -> bool:
        """Return whether a task has been queued for too long on a task queue that no worker serves."""
        seconds = count_seconds_since(wait.queued_since)
        limit = self._recovery_limit if is_recovery else self._limit
        if not wait.task_queue or seconds < limit:
            return False
        # A worker with a free slot would have taken the task, so an earlier poll proves nothing.
        within = min(timedelta(seconds=seconds), TIMINGS.max_worker_poll_interval)
        task_type: TaskType = "workflow" if wait.kind is WaitKind.WORKFLOW_TASK else "activity"
        return not await has_workers(
            self.client, self.ledger, wait.task_queue, task_type, within=within, with_companion=False
        )

    def _measure_undo(self, runs: Sequence[WorkflowExecutionDescription]) -> float:
        """Return for how long an undo has changed no state. That also covers activities that it schedules again."""
        if self._is_undoing:
            return self.saga.since_progress
        if runs and runs[0].id == undo_id(self._name):  # it has not claimed the saga yet
            return min(self.saga.since_progress, count_seconds_since(runs[0].start_time))
        return 0

    def _check_unresolved(self) -> SweepFinding | None:
        """Report unresolved steps of an open saga, which has no reconciliation to send alerts before a pivot."""
        saga = self.saga
        is_unreported = saga.state is SagaState.OPEN and saga.needs_person and not saga.pivot
        if is_unreported and saga.since_progress >= self._recovery_limit:
            return _findings.stopped_saga_finding(self._name, saga.needs_person)
        return None

    def _check_locks(self) -> SweepFinding | None:
        """Report an old lock after half the limit, because by default its waiters give up at the full limit."""
        age = self.saga.contended_lock_age
        if age >= self._limit / 2:
            return _findings.old_lock_finding(self._name, age, self.saga.pivot)
        return None

    async def _list_runs(
        self, known: Sequence[WorkflowExecutionDescription | None]
    ) -> list[WorkflowExecutionDescription]:
        """Return the open runs that work on the saga. Children are included only once it has been idle for a while."""
        others: list[str] = []
        if self.saga.epoch:
            others.append(undo_id(self._name))
        if self.saga.needs_person or self.saga.epoch:
            others.append(reconciliation_id(self._name))
        described = [
            await describe_workflow_or_none(self.client, other)
            for other in others
            if not any(run and run.id == other for run in known)
        ]
        runs = select_open_runs([*known, *described])
        is_recent = self.saga.since_progress < self._recovery_limit
        return runs if is_recent else await add_running_children(self._work, runs)

    async def _add_ledger_facts(self, waits: list[Wait]) -> list[Wait]:
        try:
            view = await self.ledger.show(self.saga.saga)
        except LedgerKeyUnavailable:  # the stall matters more than its details
            return waits
        return add_ledger_facts(waits, self._name, view.effects if view else ())

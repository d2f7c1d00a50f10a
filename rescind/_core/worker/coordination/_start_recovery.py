"""Decides whether a saga whose workflow has ended is committed, undone or reconciled, and starts that recovery.

The sweeper calls `SagaRecovery` directly. A saga that waits for a lock, and the failover watcher, call it through
`request_recovery`.

The ledger's row of a saga is an `Unfinished`. Its `saga` is the ledger ID, which starts with the namespace ID, whereas
workflow IDs and inputs use the saga ID without it. Its `undoable` and `needs_person` are numbers of steps, and its
`epoch` is above zero once the saga has been claimed.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import timedelta
from enum import Enum, auto
from typing import Any

from temporalio.client import Client, WorkflowExecutionDescription, WorkflowHandle
from temporalio.common import WorkflowIDConflictPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.contract._sentences import SWEEPER_NAME
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import TakenOver
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._recovery import Claimed, Unfinished
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol import _system_workflows
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._payloads import Notice
from rescind._core.protocol._report import SagaReport
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import (
    REFRESH_SIGNAL,
    RETRY_NOW_SIGNAL,
    UNDO_SAGA_WORKFLOW,
    ReconcileInput,
    UndoSagaInput,
    choose_operations_queue,
    reconciliation_id,
    undo_id,
)
from rescind._core.temporal_reads import _workflow_status
from rescind._core.temporal_reads._known_owners import KnownOwners
from rescind._core.temporal_reads._paused_commits import has_unrecorded_commit
from rescind._core.temporal_reads._saga_history import read_saga_history
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    SagaWorkflowState,
    describe_workflow_or_none,
    is_run_open,
)
from rescind._core.worker.runtime._runtime import WorkerRuntime

_LOG = logging.getLogger(__name__)

DEFAULT_GRACE = timedelta(minutes=10)


def choose_application_queue(workflow_queue: str | None, step_queues: Sequence[str]) -> str | None:
    """Return the queue for a recovery's ledger activities and alerts. The workflow may be gone."""
    return workflow_queue or next(iter(step_queues), None)


async def start_undo(
    client: Client, order: UndoSagaInput, *, join: bool
) -> WorkflowHandle[object, SagaReport]:
    """Start the workflow that undoes a saga. Only one runs per saga at a time.

    Check `is_fully_undone` of the workflow's result, because a step that an operator has closed may remain.

    Args:
        client: A client for the saga's namespace.
        order: The saga and steps to undo.
        join: If an undo is already running, return its handle, even if it has different input.

    Raises:
        temporalio.exceptions.WorkflowAlreadyStartedError: An undo is running and `join` is False.
        temporalio.service.RPCError: The server is unavailable.
    """
    scope = f", {len(order.steps)} of its steps" if order.steps is not None else ""
    conflict = WorkflowIDConflictPolicy.USE_EXISTING if join else WorkflowIDConflictPolicy.FAIL
    return await client.start_workflow(
        UNDO_SAGA_WORKFLOW,
        order,
        id=undo_id(order.saga),
        task_queue=choose_operations_queue(order.min_version),
        result_type=SagaReport,
        id_conflict_policy=conflict,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        static_summary=truncate_summary(
            escape_markdown(f"undo {parse_saga_id(order.saga).short_name}{scope}")
        ),
        static_details=escape_markdown(order.why if order.proof else f"{order.who}: {order.why}"),
    )


async def start_reconciliation(
    client: Client, params: ReconcileInput, min_version: int
) -> WorkflowHandle[object, _system_workflows.Reconciled]:
    """Start a saga's reconciliation, or signal the running one to reload its unresolved steps."""
    return await client.start_workflow(
        _system_workflows.RECONCILE_WORKFLOW,
        params,
        id=reconciliation_id(params.saga),
        task_queue=choose_operations_queue(min_version),
        result_type=_system_workflows.Reconciled,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        id_reuse_policy=WorkflowIDReusePolicy.ALLOW_DUPLICATE,
        start_signal=REFRESH_SIGNAL,
        static_summary=_system_workflows.format_reconciliation_summary(params),
        static_details=_system_workflows.format_static_reconciliation_details(params.saga),
    )


async def send_notice(client: Client, notice: Notice | None) -> None:
    """Start the workflow that alerts operators to a notice, or tell it to stop waiting. It runs only once."""
    if notice is None:
        return
    with suppress(WorkflowAlreadyStartedError):
        await start_notice(
            client, notice, start_signal=None if notice.can_grow else _system_workflows.SEND_NOW_SIGNAL
        )


async def start_notice(
    client: Client, notice: Notice, *, start_signal: str | None
) -> WorkflowHandle[Any, Any]:
    """Start a notice's workflow, or raise `WorkflowAlreadyStartedError`. With a signal, a running one is joined."""
    return await client.start_workflow(
        _system_workflows.NOTIFY_WORKFLOW,
        notice,
        id=_system_workflows.notice_id(notice),
        task_queue=_system_workflows.OPERATIONS_QUEUE,
        id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
        start_signal=start_signal,
        static_summary=truncate_summary(
            escape_markdown(f"alert about {parse_saga_id(notice.saga).short_name}")
        ),
    )


class RecoveryOutcome(Enum):
    """What `SagaRecovery.recover` did.

    Three outcomes change nothing, because only an operator can decide. With `SEAL_LOST`, the history of a completed
    workflow shows a seal that the ledger lacks. With `SEALED_AND_GONE`, the saga is sealed, but Temporal no longer
    knows whether its workflow completed. With `PAUSED_AFTER_COMMIT`, the workflow ended while a bug kept it from
    sealing a saga that it had committed.
    """

    UNCHANGED = auto()
    PROMOTED = auto()
    CLOSED = auto()
    UNDOING = auto()
    RECONCILING = auto()
    SEAL_LOST = auto()
    SEALED_AND_GONE = auto()
    PAUSED_AFTER_COMMIT = auto()


async def request_recovery(client: Client, runtime: WorkerRuntime, saga: str) -> None:
    """Do now what the next sweep would do for one saga, without waiting for the result. Safe to repeat.

    Pending automatic retries run now as well. `saga` has no namespace prefix. If Temporal is unavailable,
    the error is only logged.
    """
    ledger = runtime.ledger
    saga_ids = [runtime.ledger_saga_id(saga)]
    recovery = SagaRecovery(client, ledger, DEFAULT_GRACE)
    try:
        for row in await ledger.look_again(saga_ids):
            # A lock's first waiter gets here every two seconds, and must not send the holder a Query each time.
            reader = await KnownOwners.load(client, ledger, saga_ids if _may_have_note(row, saga) else [])
            owner = await recovery.describe_owner(row, reader)
            if owner.is_unconfirmed:
                owner = await recovery.confirm_owner(row, reader)
            if owner.state is SagaWorkflowState.RUNNING:
                await reader.remember(saga, owner)
                return
            # The workflow may have advanced before it closed.
            for current in await ledger.look_again(saga_ids):
                # A higher epoch means that an undo has claimed the saga, so `owner` is out of date.
                outcome = await recovery.recover(current, owner) if current.epoch == row.epoch else None
                # If only unresolved steps remain and no undo has just taken them over, the reconciliation has them.
                # `recover` does not bring its next retry forward.
                if current.needs_person and not current.undoable and outcome is not RecoveryOutcome.UNDOING:
                    await client.get_workflow_handle(reconciliation_id(saga)).signal(RETRY_NOW_SIGNAL)
    except RPCError as error:
        _LOG.warning("could not start the recovery of saga %s: %s", saga, error.message)


def _may_have_note(row: Unfinished, saga: str) -> bool:
    """Return whether to read the saga's note, which keeps its workflow's last answer to a Query.

    A running workflow may have lost a quick step with a discarded workflow task, left its block past the pivot, yet to
    release its locks, or ended a keyed saga. `describe_saga_owner` needs a Query in each of these cases.
    """
    if row.has_quick_step or row.pivot or row.keeps_locks:
        return True
    return bool(parse_saga_id(saga).key)


async def retry_cleared_conflicts(client: Client, runtime: WorkerRuntime, undone_saga: str) -> None:
    """Wake the reconciliations that waited for this saga's undo. The sweeper covers any that this misses."""
    for ledger_id in await runtime.ledger.cleared_conflicts(runtime.ledger_saga_id(undone_saga)):
        with suppress(RPCError):
            await client.get_workflow_handle(reconciliation_id(strip_namespace(ledger_id))).signal(
                REFRESH_SIGNAL
            )


def _was_handled(saga: Unfinished, owner: OwnerWorkflowStatus) -> bool:
    """Return whether an earlier sweep has recorded the saga as stalled, or has handled it in its present state."""
    return saga.is_stalled or owner.is_unchanged


@dataclass(frozen=True)
class SagaRecovery:
    """Decides and starts the recovery of a saga. `grace` is `Sweeping.grace`.

    `reconciliations` has the runs that were found open, by ledger ID, so that a sweep need not describe them again.
    """

    client: Client
    ledger: Ledger
    grace: timedelta
    reconciliations: dict[str, WorkflowExecutionDescription | None] = field(
        default_factory=dict[str, WorkflowExecutionDescription | None]
    )

    async def describe_owner(self, saga: Unfinished, reader: KnownOwners) -> OwnerWorkflowStatus:
        """Describe the saga's own workflow or, once the saga has been claimed, its undo workflow."""
        name = strip_namespace(saga.saga)
        if not saga.epoch:
            return await _workflow_status.describe_saga_owner(
                self.client, name, saga, grace=self.grace, reader=reader
            )
        undo = await describe_workflow_or_none(self.client, undo_id(name))
        if is_run_open(undo):
            return OwnerWorkflowStatus(SagaWorkflowState.RUNNING, "being undone", run=undo)
        previous = await _workflow_status.describe_owner_workflow(self.client, name)
        status = "closed, and an earlier undo did not finish"
        return replace(previous, state=SagaWorkflowState.CLOSED, status_text=status)

    async def confirm_owner(self, saga: Unfinished, reader: KnownOwners) -> OwnerWorkflowStatus:
        """Ask a workflow that `describe_owner` has left unconfirmed."""
        await reader.ask(strip_namespace(saga.saga))
        return await self.describe_owner(saga, reader)

    async def recover(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> RecoveryOutcome:
        """Commit, undo, reconcile or close a saga. `saga` must have been read after `owner` was found not running."""
        if outcome := await self._keep_if_possibly_committed(saga, owner):
            return outcome
        if saga.pivot:
            return await self._recover_past_pivot(saga, owner)
        if outcome := await self._keep_if_paused_after_commit(saga, owner):
            return outcome
        if saga.keeps_locks:  # the workflow ended between its final commit and the end of the block
            await self.ledger.promote(saga.saga)
        if await self._is_retried_by_reconciliation(saga):
            return RecoveryOutcome.UNCHANGED
        # An open saga is shown as running until an undo claims it, even if all that it needs is an operator. But the
        # saga of a completed workflow may be open only because its seal was lost.
        is_abandoned = saga.state is SagaState.OPEN and owner.state is not SagaWorkflowState.COMPLETED
        if saga.undoable or (saga.needs_person and is_abandoned):
            return await self._start_undo(saga, owner)
        if saga.needs_person:
            return await self.ensure_reconciliation(saga, owner)
        # A committed saga can get here, such as one whose locks were just released. Only the ledger's `claim`, which
        # rejects it for the extent `unfinished`, keeps `_close` from unwinding it.
        return await self._close(saga, owner)

    async def _is_retried_by_reconciliation(self, saga: Unfinished) -> bool:
        """Return whether all that an undo could process is being retried, while the saga's reconciliation runs.

        An undo would interrupt that retry, and replace the saga's error with its own reason. A retry that has gone
        quiet is taken over, because it may belong to an undo that was terminated.
        """
        if not saga.retried or saga.retried < saga.undoable:
            return False
        if saga.in_flight <= 0 and saga.quiet >= TIMINGS.quiet_retry_seconds:
            return False
        name = strip_namespace(saga.saga)
        return is_run_open(await describe_workflow_or_none(self.client, reconciliation_id(name)))

    async def _recover_past_pivot(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> RecoveryOutcome:
        """Leave the saga unclaimed, so that a reset can continue it. A later sweep undoes it if its pivot is absent."""
        # The workflow may have been terminated after it scheduled its final commit. If so, finish that commit.
        # A read that times out is not repeated while nothing changes, and the saga is then reported as unfinished.
        if saga.state is SagaState.OPEN and not owner.is_unchanged:
            with suppress(TimeoutError):
                history = await read_saga_history(self.client, strip_namespace(saga.saga), None, None)
                if history.final_seal:
                    await self.ledger.seal(saga.saga, saga.epoch, history.final_seal.digest)
        if await self.ledger.promote(saga.saga) is SagaState.COMMITTED:
            return RecoveryOutcome.PROMOTED
        closed_run = owner.run.run_id if owner.run else ""
        if await ForwardSagas(self.ledger).stop_after_run(saga.saga, closed_run) or saga.needs_person:
            return await self.ensure_reconciliation(saga, owner)
        return RecoveryOutcome.UNCHANGED

    async def ensure_reconciliation(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> RecoveryOutcome:
        """Start the saga's reconciliation, or wake the running one after a cleared conflict or a stop."""
        name = strip_namespace(saga.saga)
        existing = await describe_workflow_or_none(self.client, reconciliation_id(name))
        has_stopped = bool(saga.pivot) and owner.state is not SagaWorkflowState.RUNNING
        has_just_stopped = has_stopped and not _was_handled(saga, owner)
        if is_run_open(existing) and not (saga.has_cleared_conflict or has_just_stopped):
            self.reconciliations[saga.saga] = existing
            return RecoveryOutcome.UNCHANGED
        # The undo workflow has no application queue.
        if saga.epoch and owner.state is SagaWorkflowState.RUNNING:
            owner = await _workflow_status.describe_owner_workflow(self.client, name)
        params = ReconcileInput(
            saga=name, task_queue=choose_application_queue(owner.task_queue, saga.task_queues)
        )
        await start_reconciliation(self.client, params, saga.min_version)
        return RecoveryOutcome.RECONCILING

    async def _keep_if_possibly_committed(
        self, saga: Unfinished, owner: OwnerWorkflowStatus
    ) -> RecoveryOutcome | None:
        """Return the outcome for a saga whose workflow has or may have completed, or None if recovery may go on.

        A workflow's completion commits only the saga without a key. A workflow that Temporal does not know gets the
        grace period first.
        """
        is_sealed = saga.state is SagaState.SEALED and not parse_saga_id(saga.saga).key
        if owner.state is SagaWorkflowState.GONE:
            if saga.quiet < self.grace.total_seconds():
                return RecoveryOutcome.UNCHANGED
            return RecoveryOutcome.SEALED_AND_GONE if is_sealed else None
        if owner.run is None or owner.state is not SagaWorkflowState.COMPLETED:
            return None
        if is_sealed:
            await self.ledger.promote(saga.saga)
            return RecoveryOutcome.PROMOTED
        would_be_undone = saga.state is SagaState.OPEN and saga.undoable > 0
        if would_be_undone and await _workflow_status.has_sealed_saga(self.client, owner.run):
            return RecoveryOutcome.SEAL_LOST
        return None

    async def _keep_if_paused_after_commit(
        self, saga: Unfinished, owner: OwnerWorkflowStatus
    ) -> RecoveryOutcome | None:
        """Return the outcome for a saga whose final commit a bug has kept from the ledger, or None for any other.

        An open saga is not committed, because only a seal checks that the workflow and the ledger have the same steps.
        """
        if not await has_unrecorded_commit(self.client, self.ledger, saga, owner):
            return None
        if saga.state is SagaState.SEALED:
            await self.ledger.promote(saga.saga)
            return RecoveryOutcome.PROMOTED
        return RecoveryOutcome.PAUSED_AFTER_COMMIT

    async def _start_undo(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> RecoveryOutcome:
        name = strip_namespace(saga.saga)
        step_ids = tuple(key.removeprefix(f"{name}/") for key in saga.part)
        params = UndoSagaInput(
            saga=name,
            who=SWEEPER_NAME,
            why=f"its workflow is {owner.status_text}",
            steps=step_ids if saga.state is SagaState.COMMITTED else None,
            task_queue=choose_application_queue(owner.task_queue, saga.task_queues),
            min_version=saga.min_version,
        )
        await start_undo(self.client, params, join=True)
        return RecoveryOutcome.UNDOING

    async def _close(self, saga: Unfinished, owner: OwnerWorkflowStatus) -> RecoveryOutcome:
        """Close a saga that has no outstanding step. An undo workflow is started only if the history requires one."""
        reason = f"{SWEEPER_NAME}: its workflow is {owner.status_text}, and no step is outstanding"
        if saga.state in (SagaState.OPEN, SagaState.SEALED) and await self._has_more_in_history(saga):
            return await self._start_undo(saga, owner)
        try:
            claim = await self.ledger.claim(
                saga.saga, saga.epoch, undo_id(strip_namespace(saga.saga)), why=reason
            )
            if not isinstance(claim, Claimed):
                return RecoveryOutcome.UNCHANGED
            await self.ledger.unwind(saga.saga, claim.epoch)
        except TakenOver:  # claimed after the row was read
            return RecoveryOutcome.UNCHANGED
        return RecoveryOutcome.CLOSED

    async def _has_more_in_history(self, saga: Unfinished) -> bool:
        """Return whether an undo may have a final commit to finish, or undeclared calls or completions to report."""
        name = strip_namespace(saga.saga)
        with suppress(TimeoutError):
            history = await read_saga_history(self.client, name, None, TIMINGS.caller_query_timeout)
            return any((history.untracked_calls, history.final_seal, history.pivots, history.completions))
        return True

"""Resynchronizes a ledger with Temporal after a restore from an older backup."""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta

from temporalio.client import Client, WorkflowExecutionStatus

from rescind.ledger import EffectAddress, Ledger
from rescind.protocol._states import CLEARED_STATES, RecordState
from rescind.recovery._history import HistoryStep, read_steps_from_history
from rescind.worker._workflow_status import SagaWorkflowState, describe_owner_workflow

_MAX_CLOCK_SKEW = timedelta(minutes=10)
"""Assumed upper bound on the skew between Temporal's clock and the ledger's."""

_RESTORED_LEDGER_MESSAGE = (
    "the ledger was restored from an older backup; this step may have run after the backup was taken"
)


async def reconcile_restored_ledger(
    client: Client, ledger: Ledger, namespace_id: str
) -> dict[str, RecordState]:
    """Mark the steps whose attempts may be missing from a restored ledger. Safe to run repeatedly.

    A step is marked if a workflow scheduled it and the ledger has no record, no outcome, or only attempts without
    effect. The scan covers running workflows and those that closed after the ledger's newest saga started. It skips
    completed workflows, whose effects are wanted, and steps that the history shows as undone or without effect.

    The client needs the application's data converter.

    Returns:
        The new state by effect key: `in_doubt` needs an operator, and `intended` is settled like a lost response.

    Raises:
        temporalio.service.RPCError: The server is unavailable. Steps marked so far stay marked.
        rescind.ledger.LedgerError: The ledger is unavailable. Steps marked so far stay marked.
    """
    marked: dict[str, RecordState] = {}
    cutoff = await _find_restore_cutoff(ledger, namespace_id)
    async for history_step in _iter_possibly_lost_steps(client, cutoff):
        step_ref = history_step.params
        address = EffectAddress(f"{namespace_id}/{step_ref.saga}", step_ref.epoch, step_ref.key, step_ref.seq)
        state = await ledger.mistrust(address, late=history_step.start_to_close, why=_RESTORED_LEDGER_MESSAGE)
        if state is not None:
            marked[step_ref.key] = state
    return marked


async def _find_restore_cutoff(ledger: Ledger, namespace_id: str) -> datetime:
    """Return a time, by Temporal's clock, up to which the ledger is complete."""
    newest = await ledger.sagas(f"{namespace_id}/", limit=1)
    return newest[0].started - _MAX_CLOCK_SKEW if newest else datetime.fromtimestamp(0, UTC)


async def _iter_possibly_lost_steps(client: Client, since: datetime) -> AsyncIterator[HistoryStep]:
    timestamp = since.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    query = f"ExecutionStatus = 'Running' or (ExecutionStatus != 'Completed' and CloseTime >= '{timestamp}')"
    async for run in client.list_workflows(query):
        handle = client.get_workflow_handle(run.id, run_id=run.run_id)
        history_steps = await read_steps_from_history(handle, client.data_converter)
        # All steps belong to the workflow's single saga.
        steps = [step for step in history_steps if step.report.state not in CLEARED_STATES]
        running = run.status is WorkflowExecutionStatus.RUNNING
        if running or (
            steps
            and (await describe_owner_workflow(client, steps[0].params.saga)).state
            is not SagaWorkflowState.COMPLETED
        ):
            for history_step in steps:
                yield history_step

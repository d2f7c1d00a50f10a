"""Resynchronizes a ledger with Temporal after a restore from an older backup."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta

from temporalio.client import Client

from rescind.ledger import Ledger, SagaPurged
from rescind.protocol._locks import WAIT_FOR_LOCKS_ACTIVITY
from rescind.protocol._saga_activities import SEAL_ACTIVITY_NAME
from rescind.protocol._states import CLEARED_STATES, RecordState
from rescind.recovery._history_scan import scan_histories
from rescind.recovery._ledger_rebuild import LedgerRebuilder

_MAX_CLOCK_SKEW = timedelta(minutes=10)
"""Assumed upper bound on the skew between Temporal's clock and the ledger's."""

_RESTORED_LEDGER_MESSAGE = (
    "the ledger was restored from an older backup; this step may have run after the backup was taken"
)


async def reconcile_restored_ledger(
    client: Client, ledger: Ledger, namespace_id: str, *, skip_unreadable: bool = False
) -> dict[str, RecordState]:
    """Mark the steps whose attempts may be missing from a restored ledger. Safe to run repeatedly.

    A step is marked if a workflow scheduled it and the ledger has no record, no outcome, or only attempts without
    effect. The scan covers running workflows and those that closed after the ledger's newest saga started. It skips
    steps that the history shows as undone or without effect. Sagas that reached their commit, and declared locks, are
    restored from the history.

    The client needs the application's data converter.

    Returns:
        The new state by effect key: `in_doubt` needs an operator, and `intended` is settled like a lost response.

    Raises:
        RescindError: A history cannot be decoded and `skip_unreadable` is not set. Nothing was changed.
        temporalio.service.RPCError: The server is unavailable. Steps marked so far stay marked.
        rescind.ledger.LedgerError: The ledger is unavailable. Steps marked so far stay marked.
    """
    marked: dict[str, RecordState] = {}
    cutoff = await _find_restore_cutoff(ledger, namespace_id)
    activities = await scan_histories(client, cutoff, skip_unreadable=skip_unreadable)
    sealed = {item.saga for item in activities if item.name == SEAL_ACTIVITY_NAME and item.has_succeeded}
    rebuilder = LedgerRebuilder(ledger, namespace_id)
    await rebuilder.apply(
        [item for item in activities if item.saga in sealed or item.name == WAIT_FOR_LOCKS_ACTIVITY.name]
    )
    steps = rebuilder.collect_steps([item for item in activities if item.saga not in sealed])
    for address, step in steps.items():
        if step.state in CLEARED_STATES:
            continue
        with suppress(SagaPurged):
            if state := await ledger.mistrust(address, late=step.in_flight, why=_RESTORED_LEDGER_MESSAGE):
                marked[address.key] = state
    return marked


async def _find_restore_cutoff(ledger: Ledger, namespace_id: str) -> datetime:
    """Return a time, by Temporal's clock, up to which the ledger is complete."""
    newest = await ledger.sagas(f"{namespace_id}/", limit=1)
    return newest[0].started - _MAX_CLOCK_SKEW if newest else datetime.fromtimestamp(0, UTC)

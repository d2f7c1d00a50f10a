"""Detects a ledger that was restored from an older backup, by comparing its sweeps with those in Temporal.

Both count the sweeps, and the ledger is behind if its count is lower. Temporal's count has three sources:

1. The last sweep that the sweeper's schedule lists (`read_scheduled_count`). This is the normal case.
2. The last sweep in the visibility store, which may lag (`_read_visible_count`). It is used while the schedule cannot
   be read, for example because the server is overloaded.
3. The start time of the last completed sweep, which needs no payload (`derive_expected_count`). It is used if the count
   cannot be decoded after a change of the codec, or if the client may not describe the schedule. Only this source
   compares clocks.

A count that is too high stops all sagas until an operator acts, so every source must err towards a lower one.

A starting worker pauses the sagas if the ledger lacks Temporal's latest sweep. A backup that was taken after that sweep
passes the check, which is why an operator must always run `rescind restored` after a restore. If neither the schedule
nor the visibility store can be read, the worker's sagas wait, and an alert is sent after a minute.
"""

import asyncio
import logging
import uuid
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from temporalio.client import Client, ScheduleActionExecutionStartWorkflow
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.encryption._keys import EncryptionError, KeysMissing
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import LedgerBehind
from rescind._core.recovery._task_queues import MARKER_QUEUE
from rescind._core.sweeper._workflow import (
    SWEEP_WORKFLOW,
    read_count_of_sweep,
    read_sweep_count,
)
from rescind._core.temporal_reads._workflow_status import describe_workflow, list_runs

_LOG = logging.getLogger(__name__)

_CLOCK_TOLERANCE = timedelta(seconds=0.5)
"""Allows for drift since the last sweep. The clocks' present difference is measured."""


async def check_for_restore(
    client: Client, ledger: Ledger, namespace_id: str, *, dry_run: bool = False
) -> None:
    """Check that the ledger has every sweep that Temporal recorded, even if the client's codec has changed since.

    Raises:
        rescind.ledger.LedgerBehind: The ledger lacks a sweep. Unless `dry_run` is set, it now rejects all attempts
            until it is in sync again.
        rescind.encryption.EncryptionError: The sweeps are encrypted, and the client has no keys at all.
        temporalio.service.RPCError: The server is unavailable, or neither the schedule nor a visible sweep shows
            whether a ledger that has been swept is complete.
    """
    expected = await _fetch_expected_count(client, ledger, namespace_id)
    count = await ledger.compare(namespace_id, None if dry_run else expected, is_look=False)
    if dry_run and count < (expected or 0):
        raise LedgerBehind


async def _fetch_expected_count(client: Client, ledger: Ledger, namespace_id: str) -> int | None:
    """Return a sweep count that a complete ledger has reached, or None if Temporal has no evidence of one."""
    try:
        return await _read_last_count(client, ledger, namespace_id)
    except (EncryptionError, RPCError) as error:
        if not _rules_out_source(error):
            raise
    try:
        return await derive_expected_count(client, ledger, namespace_id)
    except (EncryptionError, RPCError) as error:
        if not _rules_out_source(error):
            raise
    return None  # a denial is permanent, so waiting for evidence would stop the sagas indefinitely


def _rules_out_source(error: EncryptionError | RPCError) -> bool:
    """Return whether the check goes on without the source that failed.

    It does after a denial, or a payload that this codec cannot decode. An outage, or a client without any keys, is an
    error for the caller.
    """
    if isinstance(error, RPCError):
        return error.status is RPCStatusCode.PERMISSION_DENIED
    return not isinstance(error, KeysMissing)


async def read_scheduled_count(client: Client) -> int | None:
    """Like `read_sweep_count`, but also raise `RPCError` after a few seconds. An overloaded server may not respond."""
    with suppress(TimeoutError):
        async with asyncio.timeout(TIMINGS.workflow_describe_timeout.total_seconds()):
            return await read_sweep_count(client)
    raise RPCError("Temporal did not respond in time", RPCStatusCode.DEADLINE_EXCEEDED, b"")


async def _read_last_count(client: Client, ledger: Ledger, namespace_id: str) -> int | None:
    """Return the count of the schedule's last sweep or, during an outage of the schedule, of the last visible one."""
    try:
        return await read_scheduled_count(client)
    except RPCError as error:
        if error.status is RPCStatusCode.PERMISSION_DENIED:
            raise
        with suppress(RPCError):  # a failed search shows nothing, so the schedule's error is raised
            count = await _read_visible_count(client)
            # Finding no sweep is an answer only if the ledger has had none either, because the store may lag.
            if count or not (await ledger.read_sweeps(namespace_id)).n:
                _LOG.warning(
                    "The sweeper's schedule cannot be read (DescribeSchedule): %s. The check for a restored ledger "
                    "uses the last visible sweep instead. If this lasts, check Temporal's worker service.",
                    error.message,
                )
                return count
        raise


async def _read_visible_count(client: Client) -> int | None:
    """Return the count of the first sweep in the visibility store that has one, or None.

    A running sweep counts too, because it may have deleted the one before it, whose count it carries.
    """
    async for run in list_runs(client, f"WorkflowType = '{SWEEP_WORKFLOW}'"):
        sweep = ScheduleActionExecutionStartWorkflow(run.execution.workflow_id, run.execution.run_id)
        if count := await read_count_of_sweep(client, sweep):
            return count
    return None


async def derive_expected_count(client: Client, ledger: Ledger, namespace_id: str) -> int | None:
    """Return a count above the ledger's if it knows nothing of the last completed sweep, and otherwise None."""
    query = f"WorkflowType = '{SWEEP_WORKFLOW}' AND ExecutionStatus = 'Completed'"
    last = await anext(list_runs(client, query), None)
    if last is None:
        return None
    started_at = last.start_time.ToDatetime(UTC)
    sweeps = await ledger.read_sweeps(namespace_id)
    if not sweeps.n:
        return 1  # Temporal has completed a sweep, and the ledger has had none
    if sweeps.behind is not None:
        return None  # the ledger already knows that it is behind
    if sweeps.synced_at >= started_at:
        return None
    # The ledger seems older than that sweep. But `synced_at` is by the database's clock and `started_at` by Temporal's,
    # so correct for their difference. Temporal's clock is read last, so a slow call only makes the ledger seem newer.
    clock_difference = await _read_temporal_clock(client) - sweeps.now
    if sweeps.synced_at + clock_difference < started_at - _CLOCK_TOLERANCE:
        return sweeps.n + 1
    return None


async def _read_temporal_clock(client: Client) -> datetime:
    """Return the start time of a workflow that no worker runs. The API has no call for the server's time."""
    marker = await client.start_workflow(
        "rescind.ClockMarker",
        id=f"rescind-clock/{uuid.uuid4()}",
        task_queue=MARKER_QUEUE,
        execution_timeout=timedelta(seconds=1),
    )
    return (await describe_workflow(client, marker.id)).start_time

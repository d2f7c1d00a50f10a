"""Finds the activities in a namespace's histories whose ledger writes a failover or a restore may have lost.

The scan can read only the workflows that Temporal lists. It therefore misses a deleted workflow, and can miss one that
started moments ago, because Temporal updates that list with a delay.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime

from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.protocol._keys import get_foreign_namespace_id
from rescind._core.protocol._saga_activities import RECORD_OVERLAPPING_CALL_ACTIVITY
from rescind._core.reports._history_steps import (
    Role,
    RunHistory,
    SagaActivity,
    UnreadableHistoryError,
    read_run,
)
from rescind._core.sweeper._workflow import SWEEP_WORKFLOW
from rescind._core.temporal_reads._workflow_status import OPEN_RUNS_QUERY, describe_workflow, list_runs

_MAX_CONCURRENT_READS = 10

_READ_ATTEMPTS = 4

_RUNS_PER_SAVE = 20

_MAX_QUEUES_IN_QUERY = 100

_PLAIN_NAME = re.compile(r"[\w .:/@-]+", re.ASCII)
"""Visibility stores differ in how they escape other characters, and a mismatch would hide a workflow."""


@dataclass
class HistoryScan:
    """One pass over the runs that are open, or that closed after `since`.

    Attributes:
        client: A client with the application's data converter.
        since: No write before this time is missing.
        skip_unreadable: Ignore the histories for which the client lacks a codec or key.
        task_queues: The only task queues that can have sagas, or None for all.
        scanned: The IDs of the runs that an earlier pass found to have nothing to restore. They are not read.
        save: Stores the IDs of more such runs. It raises if the repair's pause is over, which ends the scan.
        interrupted: After `run`, the runs that closed during a workflow task, whose local activities no history shows.
    """

    client: Client
    since: datetime
    skip_unreadable: bool = False
    task_queues: Collection[str] | None = None
    scanned: Collection[str] = ()
    save: Callable[[Sequence[str]], Awaitable[None]] | None = None
    interrupted: list[RunHistory] = field(default_factory=list[RunHistory], init=False)
    _unsaved: list[str] = field(default_factory=list[str], init=False)

    async def run(self) -> list[SagaActivity]:
        """Return the activities of the steps and sagas that were active after `since`, ordered by their end.

        Raises:
            UnreadableHistoryError: The client lacks a codec or key, and `skip_unreadable` is not set.
            temporalio.service.RPCError: The server is unavailable.
        """
        runs = await self._list_runs()
        found: list[SagaActivity] = []

        async def read_runs() -> None:
            """Take runs from `runs`, which all readers share, until none is left."""
            try:
                while runs:
                    found.extend(await self._scan_run(runs.pop()))
            finally:
                runs.clear()  # after a failure, the other readers only finish their run

        try:
            readers = (read_runs() for _ in range(_MAX_CONCURRENT_READS))
            for error in await asyncio.gather(*readers, return_exceptions=True):
                if error:
                    raise error
        finally:
            await self._save()
        return sorted(found, key=lambda activity: activity.last_active)

    async def _list_runs(self) -> list[WorkflowExecutionInfo]:
        """Return the runs to read. The query names the task queues only to save time, since each run is checked."""
        queues = self.task_queues
        condition = ""
        if queues and len(queues) <= _MAX_QUEUES_IN_QUERY and all(map(_PLAIN_NAME.fullmatch, queues)):
            condition = f" AND TaskQueue IN ({', '.join(map(repr, sorted(queues)))})"
        runs: dict[str, WorkflowExecutionInfo] = {}
        # In this order, a workflow that closes between the queries is still listed.
        for query in (OPEN_RUNS_QUERY, f"CloseTime >= '{self.since.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}'"):
            runs |= {
                run.execution.run_id: run
                async for run in list_runs(self.client, query + condition)
                if run.type.name != SWEEP_WORKFLOW and (queues is None or run.task_queue in queues)
            }
        return [run for run_id, run in runs.items() if run_id not in self.scanned]

    async def _scan_run(self, listed: WorkflowExecutionInfo) -> list[SagaActivity]:
        """Return a run's recent activities. If it has none, remember that no later pass needs to read it."""
        try:
            run, activities = await self._read_with_retries(listed)
        except UnreadableHistoryError:
            if self.skip_unreadable:
                return []
            raise
        recent = _select_recent(activities, self.since)
        if run and run.close_time and run.has_open_task:
            self.interrupted.append(run)
        elif not recent:  # nor will it have any, because a paused ledger admits no write
            self._unsaved.append(listed.execution.run_id)
            if len(self._unsaved) >= _RUNS_PER_SAVE:
                await self._save()
        return recent

    async def _read_with_retries(
        self, listed: WorkflowExecutionInfo
    ) -> tuple[RunHistory | None, list[SagaActivity]]:
        failures = 0
        while True:
            try:
                return await _read_activities(self.client, listed)
            except RPCError as error:
                if error.status is RPCStatusCode.NOT_FOUND:  # deleted since it was listed
                    return None, []
                failures += 1
                if failures == _READ_ATTEMPTS:
                    raise
            await asyncio.sleep(failures * TIMINGS.failover_paused_poll_seconds)

    async def _save(self) -> None:
        run_ids = self._unsaved
        self._unsaved = []
        if self.save and run_ids:
            await self.save(run_ids)


async def _read_activities(
    client: Client, listed: WorkflowExecutionInfo
) -> tuple[RunHistory, list[SagaActivity]]:
    """Return a run, and its activities that name a saga.

    The history lacks the attempts of those that are pending, so they are added from the run's description.
    """
    run = await read_run(client, listed.execution.workflow_id, listed.execution.run_id, is_strict=True)
    run.close_time = listed.close_time.ToDatetime(UTC) if listed.HasField("close_time") else None
    for item in run.activities:
        if item.name == RECORD_OVERLAPPING_CALL_ACTIVITY.name:  # it names only the workflow's root saga
            item.params["saga"] = item.params.get("root")
    activities = [item for item in run.activities if item.saga]
    unclosed = {item.scheduled.activity_id: item for item in activities if item.closed_at is None}
    if not unclosed:
        return run, activities
    description = await describe_workflow(client, run.workflow_id, run.run_id)
    for pending in description.raw_description.pending_activities:
        if activity := unclosed.get(pending.activity_id):
            activity.is_waiting = pending.state == PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED
            # A waiting activity has not started its current attempt.
            activity.attempts = pending.attempt - 1 if activity.is_waiting else pending.attempt
            if activity.role is Role.UNDO:
                details = pending.last_failure.application_failure_info.details
                activity.result = await run.decode(details.payloads, activity)
    return run, activities


def _select_recent(activities: Sequence[SagaActivity], since: datetime) -> list[SagaActivity]:
    """Return all activities of each step that was active after `since`, since its timeline needs the older ones too.

    A saga's activities without a step form one such group. Sagas of another namespace are left out.
    """
    recent = {
        (item.saga, item.params.get("step"))
        for item in activities
        if item.last_active >= since and not get_foreign_namespace_id(item.saga)
    }
    return [item for item in activities if (item.saga, item.params.get("step")) in recent]

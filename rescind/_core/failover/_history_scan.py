"""Finds the activities in a namespace's histories whose ledger writes a failover or a restore may have lost.

The scan can read only the workflows that Temporal lists. It therefore misses a deleted workflow, and can miss one that
started moments ago, because Temporal updates that list with a delay.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime

from temporalio.api.workflow.v1 import WorkflowExecutionInfo
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.protocol._keys import get_foreign_namespace_id
from rescind._core.protocol._saga_activities import RECORD_OVERLAPPING_CALL_ACTIVITY
from rescind._core.sweeper._workflow import SWEEP_WORKFLOW
from rescind._core.temporal_reads._history_call import HistoryCall
from rescind._core.temporal_reads._run_history import RunHistory, UnreadableHistoryError, read_run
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
        skipped: After `run`, the IDs of the workflows that `skip_unreadable` has left out.
    """

    client: Client
    since: datetime
    skip_unreadable: bool = False
    task_queues: Collection[str] | None = None
    scanned: Collection[str] = ()
    save: Callable[[Sequence[str]], Awaitable[None]] | None = None
    interrupted: list[RunHistory] = field(default_factory=list[RunHistory], init=False)
    skipped: set[str] = field(default_factory=set[str], init=False)
    _unsaved: list[str] = field(default_factory=list[str], init=False)

    async def run(self) -> list[HistoryCall]:
        """Return the activities of the steps and sagas that were active after `since`, ordered by their end.

        Raises:
            UnreadableHistoryError: The client lacks a codec or key, and `skip_unreadable` is not set.
            temporalio.service.RPCError: The server is unavailable.
        """
        runs = await self._list_runs()
        found: list[HistoryCall] = []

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

    async def _scan_run(self, listed: WorkflowExecutionInfo) -> list[HistoryCall]:
        """Return a run's recent activities. If it has none, remember that no later pass needs to read it."""
        try:
            run, activities = await self._read_with_retries(listed)
        except UnreadableHistoryError:
            if self.skip_unreadable:
                self.skipped.add(listed.execution.workflow_id)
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
    ) -> tuple[RunHistory | None, list[HistoryCall]]:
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
) -> tuple[RunHistory, list[HistoryCall]]:
    """Return a run, and its activities that name a saga."""
    execution = listed.execution
    close_time = listed.close_time.ToDatetime(UTC) if listed.HasField("close_time") else None
    run = await read_run(
        client, execution.workflow_id, execution.run_id, is_strict=True, close_time=close_time
    )
    if any(item.closed_at is None for item in _list_saga_activities(run)):
        description = await describe_workflow(client, run.workflow_id, run.run_id)
        await run.add_pending_attempts(description.raw_description.pending_activities)
    return run, _list_saga_activities(run)


def _list_saga_activities(run: RunHistory) -> list[HistoryCall]:
    return [item for item in map(_with_root_saga, run.calls) if item.saga]


def _with_root_saga(activity: HistoryCall) -> HistoryCall:
    """Give the record of an overlapping call, which may concern several sagas, to the workflow's root saga."""
    record = activity.read_input(RECORD_OVERLAPPING_CALL_ACTIVITY)
    return replace(activity, saga=record.root) if record else activity


def _select_recent(activities: Sequence[HistoryCall], since: datetime) -> list[HistoryCall]:
    """Return all activities of each step that was active after `since`, since its timeline needs the older ones too.

    A saga's activities without a step form one such group. Sagas of another namespace are left out.
    """
    recent = {
        (item.saga, item.step_name)
        for item in activities
        if item.last_active >= since and not get_foreign_namespace_id(item.saga)
    }
    return [item for item in activities if (item.saga, item.step_name) in recent]

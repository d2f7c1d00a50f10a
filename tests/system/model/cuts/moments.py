"""Finds the moments of a recording at which the ledger could have been lost, and what a scan would then have read."""

from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import accumulate, pairwise, takewhile
from types import SimpleNamespace
from unittest.mock import patch

from temporalio.api.history.v1 import History, HistoryEvent
from temporalio.api.workflow.v1 import PendingActivityInfo, WorkflowExecutionInfo
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import DataConverter, WorkflowSerializationContext

from rescind._core.failover import _history_scan
from rescind._core.protocol._keys import make_effect_key
from rescind._core.temporal_reads._history_call import HistoryCall, Role
from rescind._core.temporal_reads._run_history import RunHistory
from rescind.encryption import EncryptionConfig
from tests.system.model.cuts.recording import Copy, Entry, Recording, Run
from tests.system.model.scenarios import get_scenario_name

_TICK = timedelta(microseconds=1)
_EVENTS_BY_ACTIVITY = {
    "rescind.take_word": ("resolve",),
    "rescind.take_approval": ("approve", "reject"),
    "rescind.seal": ("seal", "promote"),
    "rescind.take_over": ("claim", "resolve"),  # it first reopens a disputed step
    "rescind.keep_effects": ("keep",),
    "rescind.open_unwind": ("unwind",),
    "rescind.request_undo": ("record_facts",),
    "rescind.record_explicit_undo": ("undo_finish",),
    "rescind.wait_for_locks": ("lock",),
}
"""Like a settle, these complete or are retried before a scan. No moment falls between their write and their end."""


@dataclass(frozen=True)
class Moment:
    """A time in a scenario, and the copies of all its sagas up to then, in the order of their commits."""

    at: datetime
    copies: Sequence[Copy]

    def list_positions(self) -> list[int]:
        """Return the numbers of copies that a backup or a standby can have. It has whole transactions."""
        return [0, *_list_gaps(self.copies), len(self.copies)]

    def get_state(self, position: int) -> list[Copy]:
        """Return each saga's last copy at a position, newest first."""
        latest = {copy.saga: copy for copy in self.copies[:position]}
        return sorted(latest.values(), key=lambda copy: copy.at, reverse=True)


def _list_gaps(copies: Sequence[Copy]) -> list[int]:
    """Return the positions between two copies at which time has passed and no transaction is partly copied."""
    ends = {copy.transaction: n for n, copy in enumerate(copies, 1)}
    reach = list(accumulate((ends[copy.transaction] for copy in copies), max))
    return [n for n, (a, b) in enumerate(pairwise(copies), 1) if reach[n - 1] == n and a.at < b.at]


def get_key(activity: HistoryCall) -> str:
    """Return the key of the activity's step."""
    return make_effect_key(activity.saga, activity.step_name)


def _get_time(event: HistoryEvent) -> datetime:
    return event.event_time.ToDatetime(UTC)


def _get_scenario(saga: str) -> str:
    return get_scenario_name(saga.partition("/")[2])


class Timeline:
    """One scenario of a recording."""

    def __init__(self, recording: Recording, name: str) -> None:
        self.name, self._recording = name, recording
        self._copies = [copy for copy in recording.copies if _get_scenario(copy.saga) == name]
        # Concurrent commits can take their numbers in one order and their times in another. Histories are cut by time.
        self._copies.sort(key=lambda copy: copy.at)
        self.journal = [  # an entry counts from its commit
            entry._replace(
                at=next(each.at for each in self._copies if each.saga == entry.saga and each.n >= entry.n)
            )
            for entry in recording.journal
            if _get_scenario(entry.saga) == name
        ]
        self._runs: list[tuple[Run, Sequence[HistoryEvent]]] = []
        self._activities: list[HistoryCall] = []

    def list_entries(self, state: Iterable[Copy]) -> list[Entry]:
        """Return the journal that belongs to these copies."""
        lengths = defaultdict[str, int](int, {copy.saga: copy.n for copy in state})
        return [entry for entry in self.journal if entry.n <= lengths[entry.saga]]

    def add_run(self, run: Run, events: Sequence[HistoryEvent], activities: Sequence[HistoryCall]) -> None:
        """Add a run that has an activity of this scenario's sagas."""
        self._runs.append((run, events))
        self._activities += activities

    def list_moments(self) -> list[Moment]:
        """Return the last moment before each commit, the first after the end of each call, and the end."""
        ends = {(each.saga, each.n) for each in self.journal if each.event in ("finish", "undo_finish")}
        moments = [Moment(datetime.now(UTC), self._copies)]
        for n in _list_gaps(self._copies):
            last, following = self._copies[n - 1 : n + 1]
            times = [following.at - _TICK, *([last.at] if (last.saga, last.n) in ends else [])]
            moments += [Moment(at, self._copies[:n]) for at in times]
        return [moment for moment in moments if not self._has_unreported_write(moment.at)]

    def _has_unreported_write(self, at: datetime) -> bool:
        for item in self._activities:
            events = ("fence", "settle") if item.role is Role.SETTLE else _EVENTS_BY_ACTIVITY.get(item.name)
            if events and (start := self._find_start(item)) <= at < self._find_end(item):
                written = (each for each in self.journal if start <= each.at <= at and each.event in events)
                if any(each.saga.partition("/")[2] == item.saga for each in written):
                    return True
        return False

    def has_uncounted_attempts(self, item: HistoryCall) -> bool:
        """An activity that ends while it waits has no start in its history, whether or not it had earlier attempts."""
        starts = (each.activity_task_started_event_attributes for each in self._get_events(item))
        is_interrupted = bool(item.scheduled_at) and item.ending in ("canceled", "timed_out")
        return is_interrupted and all(each.scheduled_event_id != item.event.event_id for each in starts)

    def _get_events(self, item: HistoryCall) -> Sequence[HistoryEvent]:
        return next(events for run, events in self._runs if run.run_id == item.run.run_id)

    def _find_start(self, item: HistoryCall) -> datetime:
        """A local activity ran in the workflow task before its marker."""
        earlier = self._get_events(item)[: item.event.event_id]
        tasks = (
            each for each in reversed(earlier) if each.HasField("workflow_task_started_event_attributes")
        )
        return item.scheduled_at or _get_time(next(tasks))

    def _find_end(self, item: HistoryCall) -> datetime:
        """An ending that arrives during a workflow task keeps its time, but enters the history after that task."""
        if not item.closed_at:
            return item.run.close_time or datetime.now(UTC)
        times = map(_get_time, self._get_events(item))
        return max([item.closed_at, *takewhile(lambda time: time != item.closed_at, times)])

    async def scan(self, at: datetime) -> tuple[list[HistoryCall], list[HistoryCall]]:
        """Return the activities that a scan would have found at that time, and all that the histories then had."""
        scanned, everything = list[HistoryCall](), list[HistoryCall]()
        for run, events in self._runs:
            visible = list(takewhile(lambda event: _get_time(event) <= at, events))
            resets = (
                each.workflow_task_failed_event_attributes.new_run_id for each in events[len(visible) :]
            )
            if visible and run.run_id not in resets:  # a reset copies older events into its new run
                history = await _read_run(self._recording, run, visible)
                pending = [self._describe_pending(item, at) for item in history.calls if not item.closed_at]
                scanned += await _scan_run(history, pending)
                everything += history.calls
        return sorted(scanned, key=lambda item: item.last_active), sorted(
            everything, key=lambda item: item.last_active
        )

    def _describe_pending(self, item: HistoryCall, at: datetime) -> PendingActivityInfo:
        """The complete history has only the failure that preceded the last attempt."""
        attempt = self._count_attempts(item, at) if item.role in (Role.FORWARD, Role.UNDO) else 1
        starts = (each.activity_task_started_event_attributes for each in self._get_events(item))
        last = next(
            (
                each
                for each in starts
                if (each.scheduled_event_id, each.attempt) == (item.event.event_id, attempt)
            ),
            None,
        )
        return PendingActivityInfo(
            activity_id=item.scheduled.activity_id,
            attempt=attempt,
            last_failure=last.last_failure if last else None,
        )

    def _count_attempts(self, item: HistoryCall, at: datetime) -> int:
        """Return how often a pending activity had started, as far as the journal shows."""
        start, key = self._find_start(item), get_key(item)
        entries = [each for each in self.journal if each.body.get("key") == key and start <= each.at <= at]
        if item.role is Role.UNDO:
            return sum(each.event == "undo_begin" for each in entries)
        begun = [
            each.body for each in entries if each.event == "begin" and each.body["run"] == item.run.run_id
        ]
        return max([len(begun), *(body.get("activity_attempt") or 0 for body in begun)])


@cache
def _build_converter(keys: str) -> DataConverter:
    return EncryptionConfig.load(keys).configure_converter(pydantic_data_converter)


async def _read_run(recording: Recording, run: Run, events: Sequence[HistoryEvent]) -> RunHistory:
    async def iterate() -> AsyncIterator[HistoryEvent]:
        for event in events:
            yield event

    context = WorkflowSerializationContext(namespace=recording.namespace, workflow_id=run.workflow_id)
    history = RunHistory(
        _build_converter(recording.keys).with_context(context),
        recording.namespace,
        run.workflow_id,
        run.run_id,
        is_strict=True,
    )
    ending = str(events[-1].WhichOneof("attributes")).removeprefix("workflow_execution_")
    if ending.startswith(("completed", "failed", "timed_out", "canceled", "terminated", "continued_as_new")):
        history.close_time = _get_time(events[-1])
    return await history.read(iterate())


async def _scan_run(history: RunHistory, pending: Sequence[PendingActivityInfo]) -> list[HistoryCall]:
    """Run the scan's own code on these answers from Temporal."""
    listed = WorkflowExecutionInfo(close_time=history.close_time)
    description = SimpleNamespace(raw_description=SimpleNamespace(pending_activities=pending))

    async def read_run(*_: object, **__: object) -> RunHistory:
        return history

    async def describe_workflow(*_: object) -> SimpleNamespace:
        return description

    with patch.multiple(_history_scan, read_run=read_run, describe_workflow=describe_workflow):
        return (await _history_scan._read_activities(None, listed))[1]


async def read_timelines(recording: Recording) -> list[Timeline]:
    """Split a recording by scenario."""
    names = dict.fromkeys(_get_scenario(copy.saga) for copy in recording.copies)
    timelines = {name: Timeline(recording, name) for name in names}
    for run in recording.runs:
        events = History.FromString(run.history).events
        activities = (await _read_run(recording, run, events)).calls
        for name in {get_scenario_name(item.saga) for item in activities} & timelines.keys():
            timelines[name].add_run(run, events, activities)
    return list(timelines.values())

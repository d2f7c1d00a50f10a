"""Ledger calls that detect a restored backup or a failover, and restore the writes that it lost.

Each method calls one SQL function with positional arguments. The results are decoded into the dataclasses below by
field name, and `RestoredStep` is read by field name in `ledger/sql/failover.sql`, so a rename must change both sides.
"""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from pydantic import BaseModel, JsonValue

from rescind._core._timings import TIMINGS
from rescind._core.contract._models import Repeat
from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._errors import LedgerBehind
from rescind._core.ledger._facts import FACTS
from rescind._core.ledger._labels import ENCRYPTED_LABEL, dump_labels
from rescind._core.ledger._operator_calls import dump_author
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._values import (
    ENCRYPTED_ORIGIN_MEMBERS,
    JsonDocument,
    StoredJson,
    encode_jsonb,
    encode_optional_jsonb,
    truncate_message,
)
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._operator_input import Identity
from rescind._core.protocol._states import GateState, RecordState, SagaState

REPAIR_EPOCH = -1
"""A write with this epoch is accepted while sagas are paused, whichever workflow owns the saga."""

StepChanges = list[tuple[str | None, RecordState | None]]
"""The decision ID and the new state in each of a step's journal entries, oldest first."""


@dataclass(frozen=True, slots=True)
class TimelineStatus:
    """The ledger's state after a possible failover.

    Attributes:
        is_paused: Whether sagas wait for a repair.
        is_repairer: Whether the caller holds the lease on that repair.
        timeline: The PostgreSQL timeline, or None if the server does not expose it.
        complete_at: No write before this time can be missing.
        paused_seconds: How long ago a worker noticed the failover.
        has_incomplete: Whether rebuilt effects wait for the settings of their tools.
        has_due_waiters: Whether a saga has changed for which a workflow waits.
        has_lost_writes: Whether the pause has evidence of a loss or a restore.
    """

    is_paused: bool
    is_repairer: bool
    timeline: str | None
    complete_at: datetime
    paused_seconds: float
    has_incomplete: bool
    has_due_waiters: bool = False
    has_lost_writes: bool = False


@dataclass(frozen=True, slots=True)
class ScanPlan:
    """Which histories a repair must read.

    Attributes:
        repair: Identifies the pause. None if sagas are not paused.
        complete_at: No write before this time can be missing.
        task_queues: The task queues that workers have recorded, or None if any queue may have sagas.
        scanned: The IDs of the runs that this repair has read, and that have nothing to restore.
        recorded_queues: The names that workers have recorded, even if they may be incomplete.
    """

    repair: str | None
    complete_at: datetime
    task_queues: list[str] | None
    scanned: frozenset[str]
    recorded_queues: frozenset[str] = frozenset()


class RestoredStep(BaseModel):
    """What a history or a worker knows of a step. Fields without a description are columns of `effect`.

    Attributes:
        version: 0 until a worker has added its tool's settings.
        recorded_version: The version that the history shows, which the step gets together with those settings.
        attempt: The attempt's number in the ledger, or 0 if unknown.
        activity_attempts: How many attempts of the forward activity Temporal has started.
        in_flight: Seconds in which a lost attempt may still take effect.
        has_failed: The step has an effect, but did not succeed.
        was_pending: A lookup has found a partial effect, whatever later ones found.
        undo_outcome: Why the step is stuck.
        undo_attempt: The number of the undo attempt that left the step stuck, if the history shows it.
        undo_reason: Why the step was undone apart from its saga, as `undo_begin` takes it.
        is_new: The journal has not had this state since the last operator's decision. So it replaces a doubt or an
            earlier call's failure.
        only_start: Restore the start of the call, but not yet its outcome.
        labels: The labels of the step's saga.
    """

    tool: str
    origin: JsonValue
    version: int = 0
    recorded_version: int | None = None
    fingerprint: str | None = None
    repeat: Repeat = Repeat.NEVER
    digest: str = ""
    request: JsonValue = None
    state: RecordState = RecordState.INTENDED
    attempt: int = 0
    activity_attempts: int = 0
    in_flight: float = 0
    result: JsonValue = None
    changed: bool = True
    has_failed: bool = False
    was_pending: bool = False
    error: str | None = None
    restoration: JsonValue = None
    undo_outcome: str | None = None
    undo_attempt: int | None = None
    undo_reason: JsonValue = None
    is_unrepeated: bool = False
    is_new: bool = False
    only_start: bool = False
    labels: SagaLabels | None = None


class ActivityAttempt(NamedTuple):
    """Identifies one Temporal attempt of a forward activity."""

    saga: str
    key: str
    scheduled: datetime
    number: int


@dataclass(frozen=True, slots=True)
class IncompleteEffect:
    """A rebuilt effect that lacks the settings of its tool, or an effect whose restored result may have an ID.

    Attributes:
        version: The recorded version, if there is one.
        system: The system on which the step acted, if that is recorded.
        has_result: Whether the row had a result. One that gets it meanwhile is listed again.
        has_locks: Whether the step's resources and locks have survived.
    """

    saga: str
    key: str
    tool: str
    request: StoredJson
    result: StoredJson = None
    version: int | None = None
    system: str | None = None
    has_result: bool = False
    has_locks: bool = False


@dataclass(frozen=True, slots=True)
class SweepCounts:
    """The ledger's record of a namespace's sweeps. Times are by the database's clock.

    Attributes:
        n: The ledger's sweep count.
        behind: Temporal's count, while that is known to be higher.
        synced_at: The time of the last sweep or repair.
        now: The time of this reading.
    """

    n: int
    behind: int | None
    synced_at: datetime
    now: datetime


class RestoreCalls(LedgerConnection):
    """Detects and repairs lost writes. Each `restore_*` method returns whether a write was missing."""

    async def compare(self, namespace_id: str, remembered: int | None, *, is_look: bool) -> int:
        """Compare the ledger's sweep count with Temporal's to detect a restored backup, and return the count.

        Args:
            namespace_id: The namespace ID.
            remembered: The count that Temporal recorded, if any.
            is_look: True if the caller is a sweep, which increments the count.

        Raises:
            LedgerBehind: The ledger's count is lower. It rejects all attempts until a repair has finished.
        """
        watermark = await self._call_for_object(
            SweepCounts, "compare_sweep_count", namespace_id, remembered, is_look
        )
        if watermark.behind is not None:
            raise LedgerBehind(
                f"The ledger is behind Temporal (it recorded {watermark.n} sweeps, but Temporal recorded at least "
                f"{watermark.behind})"
            )
        return watermark.n

    async def read_sweeps(self, namespace_id: str) -> SweepCounts:
        """Return the ledger's record of the sweeps, without comparing it."""
        return await self._call_for_object(SweepCounts, "compare_sweep_count", namespace_id, None, False)  # noqa: FBT003  (SQL arguments are positional)

    async def mistrust(self, at: EffectAddress, *, late: float, why: str) -> RecordState | None:
        """Record that the ledger may have lost an attempt of an effect.

        A recorded final outcome is kept, and None is returned. Otherwise the effect becomes `intended` with one more
        unreported attempt if it has a before-image, or `in_doubt` if it has none.

        Args:
            at: The effect's address. The epoch is ignored.
            late: Seconds in which the lost attempt may still take effect.
            why: The reason to show to operators.
        """
        return await self._call_for_value(
            RecordState | None, "mistrust", at.saga, at.key, list(at.seq), late, truncate_message(why)
        )

    async def watch_timeline(
        self,
        namespace_id: str,
        worker: str | None = None,
        *,
        task_queue: str | None = None,
        seen: datetime | None = None,
    ) -> TimelineStatus:
        """Check for a failover.

        Args:
            namespace_id: The namespace ID.
            worker: A worker also records the timeline, or competes for a ten-second repair lease.
            task_queue: The worker's task queue, which is recorded again if the ledger has lost it.
            seen: The `complete_at` of an earlier check. A ledger with an older one has lost writes.
        """
        return await self._call_for_object(
            TimelineStatus, "watch_timeline", namespace_id, worker, task_queue, seen
        )

    async def record_task_queue(self, namespace_id: str, task_queue: str, *, has_marker: bool) -> bool:
        """Record a task queue that can have sagas. Return False if it needs a marker in Temporal first."""
        return await self._call_for_value(bool, "record_task_queue", namespace_id, task_queue, has_marker)

    async def plan_scan(self, namespace_id: str) -> ScanPlan:
        """Return which histories the current repair must read."""
        return await self._call_for_object(ScanPlan, "plan_scan", namespace_id)

    async def record_scanned_runs(
        self, namespace_id: str, repair: str | None, run_ids: Iterable[str]
    ) -> bool:
        """Record runs that have nothing to restore. Return False if that repair has ended."""
        return await self._call_for_value(bool, "record_scanned_runs", namespace_id, repair, list(run_ids))

    async def declare_lossless(self, namespace_id: str, timeline: str | None, who: str) -> str | None:
        """Resume the sagas without a repair, or return the evidence of a loss that prevents it."""
        await asyncio.sleep(TIMINGS.failover_report_seconds)  # the workers report what they know to be lost
        return await self._call_for_value(str | None, "declare_lossless", namespace_id, timeline, who)

    async def force_repair(self, namespace_id: str, since: timedelta, who: str) -> None:
        """Pause the sagas as if a failover had lost the writes of the last `since`, and take the repair lease."""
        await self._call_for_value(bool, "force_repair", namespace_id, since.total_seconds(), who)

    async def finish_repair(self, namespace_id: str, timeline: str | None, who: str) -> bool:
        """Resume the sagas. Return False if they are not paused, or the timeline has changed again."""
        return await self._call_for_value(bool, "finish_repair", namespace_id, timeline, who)

    async def report_attempts(self, attempts: Sequence[ActivityAttempt]) -> None:
        """Record attempts that the repair need not doubt, because they made no call or have been restored."""
        if attempts:
            # The function takes one array for each field of `ActivityAttempt`, in the order of the fields.
            columns = [list(column) for column in zip(*attempts, strict=True)]
            await self._call_for_value(bool, "report_attempts", *columns)

    async def effect_states(self, keys: Iterable[str]) -> dict[str, RecordState]:
        """Return the states of those effects that have a row."""
        return await self._call_for_object(dict[str, RecordState], "effect_states", list(keys))

    async def restore_attempt(
        self, at: EffectAddress, step: RestoredStep, before: Sequence[JsonValue]
    ) -> bool:
        """Restore an attempt that this worker ran. `before` holds its before-image, if it has one."""
        image = encode_jsonb(before[0]) if before else None
        return await self._call_for_value(
            bool, "restore_attempt", *_encode_step(at, step, self._encryption), image
        )

    async def restore_step(self, at: EffectAddress, step: RestoredStep) -> bool:
        """Bring an effect up to the state that the histories show."""
        result = encode_optional_jsonb(step.result)
        return await self._call_for_value(
            bool, "restore_step", *_encode_step(at, step, self._encryption), result
        )

    async def restore_request_end(self, at: EffectAddress, state: GateState) -> bool:
        """End an approval request that still waits, although a history shows that it expired or a reset granted it."""
        return await self._call_for_value(bool, "restore_request_end", at.saga, at.key, state.value)

    async def restore_saga(
        self,
        saga: str,
        state: SagaState,
        *,
        epoch: int = 0,
        owner: str | None = None,
        part: Iterable[str] = (),
        requester: Identity | None = None,
    ) -> bool:
        """Restore a seal, a commit or the start of an unwind, or a claim by `owner`."""
        args = (state.value, epoch, owner, list(part), dump_author(requester))
        return await self._call_for_value(bool, "restore_saga", saga, *args)

    async def restore_facts(
        self, saga: str, keys: Iterable[str], facts: dict[str, JsonValue], *, is_assumed: bool = False
    ) -> bool:
        """Add the facts that outstanding steps lack. One that `is_assumed` does not count as a missing write."""
        known = JsonDocument(facts, encrypt=[name for name in facts if FACTS[name].encrypted])
        return await self._call_for_value(bool, "restore_facts", saga, list(keys), known, is_assumed)

    async def restore_escalation(self, at: EffectAddress, *, is_hold: bool = False) -> bool:
        """Bring a step into the state in which an operator's lost decision about it can be repeated."""
        return await self._call_for_value(bool, "restore_escalation", at.saga, at.key, list(at.seq), is_hold)

    async def assume_pivot(self, at: EffectAddress) -> bool:
        """Announce a pivot whose announcement a history shows to have started, but not to have succeeded."""
        return await self._call_for_value(bool, "assume_pivot", at.saga, at.key)

    async def hand_over(
        self, at: EffectAddress, unless: Iterable[RecordState], *, why: str, last_event: str
    ) -> RecordState | None:
        """Leave a step to an operator, and return its state, or None if it is in one of the states `unless`.

        The journal stores `last_event` like a decision's ID, so that a later repair replays only what follows it.
        """
        expected = [state.value for state in unless]
        return await self._call_for_value(
            RecordState | None,
            "hand_over",
            at.saga,
            at.key,
            list(at.seq),
            expected,
            truncate_message(why),
            last_event,
        )

    async def list_step_changes(self, sagas: Iterable[str]) -> dict[str, StepChanges]:
        """Return what the journal has about each step of these sagas, by effect key."""
        return await self._call_for_value(dict[str, StepChanges], "list_step_changes", list(sagas))

    async def list_lost_requests(self, sagas: Iterable[str]) -> list[str]:
        """Return the applied steps of these sagas that cannot be undone, because no history has their request."""
        return await self._call_for_value(list[str], "list_lost_requests", list(sagas))

    async def list_incomplete(
        self, namespace_id: str, task_queue: str, tools: Iterable[str]
    ) -> list[IncompleteEffect]:
        """Return up to 100 rebuilt effects that a worker with these tools can complete."""
        return await self._call_for_value(
            list[IncompleteEffect], "list_incomplete", namespace_id, task_queue, list(tools)
        )

    async def complete_effect(self, effect: IncompleteEffect, settings: JsonValue) -> None:
        """Add a tool's settings to a rebuilt effect."""
        await self._call_for_value(bool, "complete_effect", effect.saga, effect.key, JsonDocument(settings))


def _encode_step(at: EffectAddress, step: RestoredStep, encryption: EncryptionConfig) -> tuple[object, ...]:
    """Return the first five arguments of `restore_attempt` and `restore_step`.

    A new field of `RestoredStep` that can hold the application's data is sent in plain text, unless `encrypt` lists it.
    """
    fields = step.model_dump(mode="json", exclude={"request", "result"})
    fields["labels"] = dump_labels(step.labels, encryption)
    document = JsonDocument(
        fields,
        encrypt=[
            *ENCRYPTED_ORIGIN_MEMBERS,
            "error",
            "restoration.detail",
            "undo_reason.message",
            ENCRYPTED_LABEL,
        ],
    )
    return at.saga, at.key, list(at.seq), document, encode_optional_jsonb(step.request)

"""Ledger calls for resource locks, restarts of a workflow ID and conflicts between sagas."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from pydantic import JsonValue

from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._labels import ENCRYPTED_LABEL, dump_labels
from rescind._core.ledger._operator_calls import dump_author
from rescind._core.ledger._results import Blocked, EffectAddress, StepIsolation
from rescind._core.ledger._values import JsonDocument, index_by_path, list_lock_paths, truncate_message
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._operator_input import Identity
from rescind._core.protocol._states import SagaState


@dataclass(frozen=True, slots=True)
class LockEntry:
    """A saga that holds or waits for a resource. A waiter is `blocked_by` the holder, if there is one."""

    resource: str
    path: str
    saga: str
    saga_state: SagaState
    state: Literal["held", "quarantined", "draining", "waiting"]
    since: datetime
    blocked_by: str | None


@dataclass(frozen=True, slots=True)
class EarlierOutcome:
    """A predecessor whose effects remain, because it has `completed` or because its undo is incomplete.

    It `is_whole` if it has committed, and none of its steps was undone. That is unknown once it is purged.
    """

    saga: str
    completed: bool
    is_whole: bool = False


class LockCalls(LedgerConnection):
    """The part of `Ledger` that isolates sagas from each other. An address's key identifies a lock request."""

    async def acquire(
        self,
        at: EffectAddress,
        names: Iterable[str],
        *,
        take: bool = True,
        replaces: str | None = None,
        labels: SagaLabels | None = None,
    ) -> Blocked | None:
        """Request locks, all or none, and return what the request waits for. Repeat the call to keep its position.

        Args:
            at: The saga and the request's key.
            names: Normalized resource names. Without any, the call only checks for a predecessor.
            take: False leaves the request at the head of the queue, for the `begin` of the step with that key.
            replaces: The saga from a `RESTARTED` result, once Temporal has confirmed that the caller is running.
            labels: What operators find the saga by, if it has no step yet.
        """
        # Without `take`, the names are a step's resources, and need the same paths as in that step's `begin`.
        locks = index_by_path(at.saga, names, is_declared=take)
        options = JsonDocument(
            {
                "locks": {**locks},
                "take": take,
                "replaces": replaces,
                "labels": dump_labels(labels, self._encryption),
            },
            encrypt=["locks.*", ENCRYPTED_LABEL],
        )
        return await self._call_for_object(Blocked | None, "acquire", at.saga, at.epoch, at.key, options)

    async def poll_request(self, at: EffectAddress) -> Blocked | None:
        """Return what a request still waits for, without writing anything."""
        return await self._call_for_object(Blocked | None, "poll_request", at.saga, at.key)

    async def withdraw_request(self, at: EffectAddress) -> None:
        """Remove a request from the queue."""
        await self._call_for_value(bool, "withdraw_request", at.saga, at.key)

    async def restore_locks(self, at: EffectAddress, isolation: StepIsolation) -> None:
        """Record the locks and resources that a restore or failover lost. Call it for steps in the order they ran."""
        locked_names = isolation.resources if isolation.lock else ()
        declared = index_by_path(at.saga, locked_names, is_declared=True)
        options = JsonDocument(
            {**dump_isolation(at, isolation), "declared": {**declared}}, encrypt=["locks.*", "declared.*"]
        )
        await self._call_for_value(bool, "restore_locks", at.saga, at.key, options)

    async def locks(
        self, namespace_id: str = "", name: str | None = None, limit: int = 1000
    ) -> list[LockEntry]:
        """Return holders, then waiters in queue order: of one namespace or all, or of resources that overlap `name`."""
        prefix = namespace_id and f"{namespace_id}/"  # empty for all namespaces
        paths = name and " ".join(list_lock_paths(namespace_id, name))  # None for all resources
        return await self._call_for_value(list[LockEntry], "list_locks", prefix, paths, limit)

    async def force_release(self, lock: LockEntry, *, who: str | Identity, why: str) -> bool:
        """Take a lock from its holder and journal that. Return False if the saga no longer holds it."""
        return await self._call_for_value(
            bool, "force_release", lock.saga, lock.path, dump_author(who), truncate_message(why)
        )

    async def earlier_outcomes(self, saga: str) -> list[EarlierOutcome]:
        """Return the newest predecessors with the same key whose effects remain."""
        return await self._call_for_value(list[EarlierOutcome], "earlier_outcomes", saga)

    async def mark_orphaned(self, saga: str) -> None:
        """Stop restarts from waiting for a sealed saga whose workflow Temporal no longer knows."""
        await self._call_for_value(bool, "mark_orphaned", saga)

    async def conflict_of(self, key: str, new_name: JsonValue = None) -> str | None:
        """Return the ledger ID of the saga that the effect's undo would conflict with, given the fact `new_name`."""
        assumed = None if new_name is None else JsonDocument(new_name)
        return await self._call_for_value(str | None, "conflict_of", key, assumed)

    async def find_undo_lock_holder(self, saga: str) -> str | None:
        """Return the ledger ID of a saga that holds a lock for which an undo of this saga would wait."""
        return await self._call_for_value(str | None, "undo_lock_holder", saga)

    async def record_conflict(self, at: EffectAddress, call_key: str) -> str | None:
        """Record that the running undo conflicts with this call, and return its saga if that is another one."""
        return await self._call_for_value(str | None, "record_conflict", at.saga, at.key, call_key)


def dump_isolation(at: EffectAddress, isolation: StepIsolation) -> dict[str, JsonValue]:
    """Return the SQL form of a step's isolation. The values of `locks` must be marked for encryption.

    `declared` and `resources` list hashed paths. `locks` maps each path to its resource's plain name.
    """
    dumped: dict[str, JsonValue] = {
        "detects_conflicts": isolation.detects_conflicts,
        "replaces": isolation.replaces,
        "permanent": isolation.permanent,
    }
    declared = index_by_path(at.saga, isolation.declared_locks, is_declared=True)
    if declared:
        dumped["declared"] = list(declared)
    names_by_path = index_by_path(at.saga, isolation.resources)
    if names_by_path:
        dumped["resources"] = list(names_by_path)
        if isolation.lock:
            dumped["locks"] = {**names_by_path}
    return dumped

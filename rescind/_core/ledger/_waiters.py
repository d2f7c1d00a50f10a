"""Ledger calls that keep long waits cheap. `waiters.sql` has the rules."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from rescind._core.ledger._connection import LedgerConnection


@dataclass(frozen=True, slots=True)
class Waiter:
    """A workflow that waits for a change in the saga with the ledger ID `saga`.

    It waits in an activity for a decision about the effect `key`. Without these, it is the saga's reconciliation.
    `due` is the end of the lease of the worker that is waking it.
    """

    saga: str
    workflow_id: str
    key: str = ""
    run_id: str = ""
    activity_id: str = ""
    due: datetime | None = None


@dataclass(frozen=True, slots=True)
class SweepNote:
    """What a sweep found while the saga's journal had `n` entries, and its workflow was in the state `run_state`.

    `is_forgotten` is the answer of an open workflow, and None for a closed one.
    """

    saga: str
    n: int
    run_state: str | None
    is_forgotten: bool | None


class WaitingSagas:
    """Like `SagaSearch`, this is no part of `Ledger`, whose methods are public."""

    def __init__(self, ledger: LedgerConnection) -> None:
        self._call = ledger._call_for_value  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (same package)

    async def register(self, waiter: Waiter, settle_seconds: float) -> float:
        """Have a workflow woken this long after the next change. Return for how many seconds nothing has changed."""
        return await self._call(
            float,
            "register_waiter",
            waiter.saga,
            waiter.key,
            waiter.workflow_id,
            waiter.run_id,
            waiter.activity_id,
            settle_seconds,
        )

    async def take(self, namespace_id: str, limit: int, lease_seconds: float) -> list[Waiter]:
        """Return up to `limit` waiters whose saga has changed. The caller must wake those that are still `due`."""
        return await self._call(list[Waiter], "take_waiters", namespace_id, limit, lease_seconds)

    async def remove(self, waiter: Waiter) -> None:
        """Forget a waiter from `take`, unless it has registered again."""
        await self._call(int, "remove_waiter", waiter.saga, waiter.key, waiter.run_id, waiter.due)

    async def list_notes(self, sagas: Iterable[str]) -> list[SweepNote]:
        """Return a note for each saga. It has no `run_state` if the saga has changed since the last one."""
        return await self._call(list[SweepNote], "list_sweep_notes", list(sagas))

    async def record_note(self, note: SweepNote) -> None:
        """Replace a saga's note."""
        await self._call(int, "record_sweep_note", note.saga, note.n, note.run_state, note.is_forgotten)

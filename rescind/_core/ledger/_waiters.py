"""Ledger calls that keep long waits cheap. `waiters.sql` has the rules."""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from rescind._core.ledger._connection import LedgerConnection


@dataclass(frozen=True, slots=True)
class Waiter:
    """A workflow that waits for a change in the saga with the ledger ID `saga`.

    A saga's own workflow waits in the activity `activity_id` for a decision about the effect `key`. If both are empty,
    the waiter is the saga's reconciliation workflow. `due` is the end of the lease of the worker that is waking it.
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

    `is_forgotten` says whether the running workflow has answered that it does not have the saga open, as after a reset.
    It is None for a closed workflow.
    """

    saga: str
    n: int
    run_state: str | None
    is_forgotten: bool | None


class WaitingSagas:
    """The calls for waiters and the sweeper's notes."""

    def __init__(self, ledger: LedgerConnection) -> None:
        self._call = ledger._call_for_value  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (same package)

    async def register(self, waiter: Waiter, settle_seconds: float) -> float:
        """Ask to be woken `settle_seconds` after the next change. Return for how many seconds nothing has changed."""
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
        """Check and return up to `limit` due waiters. The caller must wake those whose `due` is still set."""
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

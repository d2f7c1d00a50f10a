"""A provider of memberships whose behaviour each test chooses, and `undoable` declarations for it."""

import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from rescind import Applied, Saga, idempotency_key, undoable


@dataclass
class Membership:
    """A row of the provider."""

    member: str
    key: str
    created_at: float = field(default_factory=time.monotonic)
    removed_at: float = float("inf")
    has_card: bool = True
    reads: int = 0


@dataclass
class Club:
    """The memberships of one club.

    Attributes:
        on_repeat: What a call for an existing member does: `share` the membership, `add` one or `decline`.
        honours_keys: Whether a call with a known key changes nothing.
        searches_by: What the lookup compares: `key` or `member`.
        removes_by: What the compensation compares: `key` or `member`.
        lag: How long the lookup takes to show a call.
        undo_lag: How long it takes to show a removal.
        stale_reads: How many lookups miss a call, however late they come.
        stale_undo_reads: How many miss a removal.
        repairs: Whether the lookup completes a partial call.
        hides_partial: Whether it reports one as complete.
    """

    on_repeat: str = "add"
    honours_keys: bool = True
    searches_by: str = "key"
    removes_by: str = "key"
    lag: float = 0
    undo_lag: float = 0
    stale_reads: int = 0
    stale_undo_reads: int = 0
    repairs: bool = False
    hides_partial: bool = False
    rows: list[Membership] = field(default_factory=list)
    region: str = "north"
    is_interrupted: bool = False

    def list_active(self) -> list[Membership]:
        return [row for row in self.rows if row.removed_at > time.monotonic()]

    def read_member(self, member: str) -> list[str]:
        return ["membership" for row in self.list_active() if row.member == member]

    async def snapshot(self) -> list[tuple[str, bool]]:
        return [(row.member, row.has_card) for row in self.list_active()]

    async def reset(self) -> None:
        self.rows.clear()

    def declare(self, *, has_lookup: bool = True, **options: Any) -> Any:
        """Declare the activities under new names, which `activities` lists."""

        async def join(member: str) -> str:
            return self._join(member, idempotency_key())

        async def leave(member: str, key: str | None) -> None:
            for row in self.list_active():
                if row.key == key if self.removes_by == "key" else row.member == member:
                    row.removed_at, row.reads = time.monotonic(), 0

        async def find(member: str) -> Any:
            return self._find(member, idempotency_key() if self.searches_by == "key" else None)

        self.name = f"join_{uuid.uuid4().hex}"
        self.activities = [
            activity.defn(name=self.name)(join),
            activity.defn(name=f"undo_{self.name}")(leave),
        ]
        lookup = {"lookup": find, "lookup_by_key": self.searches_by == "key"} if has_lookup else {}
        claims = lookup or {"creates": True, "undo_idempotent": True}
        options = {"idempotent": True, "rejected": ["Declined"]} | claims | options
        options.setdefault("creates", options.get("lookup_by_key") is False and "effect_id" not in options)
        return undoable(join, undo=leave, undo_args=lambda args, key: [args.member, key], **options)

    def _join(self, member: str, key: str) -> str:
        if self.honours_keys and any(row.key == key for row in self.rows):
            return key
        existing = [row for row in self.list_active() if row.member == member]
        if existing and self.on_repeat == "decline":
            raise ApplicationError("already a member", type="Declined")
        if existing and self.on_repeat == "share":
            return existing[0].key
        self.rows.append(Membership(member, key, has_card=not self.is_interrupted))
        if self.is_interrupted:
            self.is_interrupted = False
            raise ConnectionError("the card was not issued")
        return key

    def _is_visible(self, row: Membership) -> bool:
        now = time.monotonic()
        if row.removed_at <= now:
            return row.reads <= self.stale_undo_reads or now < row.removed_at + self.undo_lag
        return row.reads > self.stale_reads and now >= row.created_at + self.lag

    def _find(self, member: str, key: str | None) -> Any:
        for row in self.rows:
            row.reads += 1
            if self._is_visible(row) and (row.key == key if key else row.member == member):
                row.has_card |= self.repairs
                return (
                    row.key if row.has_card or self.hides_partial else Applied(result=row.key, partial=True)
                )
        return None


class InterruptibleClub(Club):
    """A club that can fail between a membership and its card."""

    async def interrupt(self) -> None:
        self.is_interrupted = True


class PendingClub(Club):
    """A club that can leave a membership waiting for its card."""

    @contextmanager
    def keep_pending(self) -> Iterator[None]:
        self.is_interrupted = True
        yield


class RegionalClub(Club):
    """A club with an empty second region."""

    @contextmanager
    def other_instance(self) -> Iterator[None]:
        rows, self.rows, self.region = self.rows, [], "south"
        try:
            yield
        finally:
            self.rows, self.region = rows, "north"


@workflow.defn(sandboxed=False)
class Join:
    """Calls one activity in a saga."""

    @workflow.run
    async def run(self, name: str, member: str) -> None:
        retries = RetryPolicy(initial_interval=timedelta(seconds=0.1), maximum_attempts=3)
        async with Saga() as saga:
            await workflow.execute_activity(
                name, member, start_to_close_timeout=timedelta(seconds=20), retry_policy=retries
            )
            await saga.commit()

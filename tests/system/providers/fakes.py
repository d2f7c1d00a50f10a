"""One in-memory fake for each kind of provider. Each cell of the matrix has an instance of its own.

A fake also records which party caused each change. Only the judge reads that.
"""

import itertools
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from temporalio.exceptions import ApplicationError

Party: TypeAlias = Literal["own", "neighbour", "outside"]
Action: TypeAlias = Literal["write", "undo"]
Mishap: TypeAlias = Literal[
    "declined",
    "busy",
    "lost request",
    "lost response",
    "reset halfway",
    "failed halfway",
    "broken halfway",
    "pending",
]

LAG_SECONDS = 2.5
"""Longer than the first retries, which Temporal delays by up to a second."""

_NUMBERS = itertools.count(1000)


@dataclass
class Entry:
    """One write: a payment, a membership, an increment or a reserved article."""

    id: Any
    part: int
    key: str | None
    author: Party
    account: str
    written_at: float
    removed_at: float | None = None
    removed_by: Party | None = None
    is_pending: bool = False


class Provider:
    """Stores each request as a new entry with a unique ID. The key is only a tag that a search can use.

    Attributes:
        is_shared: Equal requests have one effect between them.
        is_exclusive: A request fails if another party's equal request has an effect.
        needs_key: The activities send their idempotency keys, whatever the declaration says.
        deduplicates: A request with a known key has no further effect.
        parts: The number of writes in one call.
        excess_undos: For each party, the compensations that took something although nothing was left to undo.
        answered_writes: The parties whose forward call has returned.
        unanswered_undos: The parties whose compensation was carried out, but has never got a response.
        mishaps: What happens to the own saga's next requests.
        hooks: Awaited once, before or after the own saga's first request of that action.
    """

    is_shared = is_exclusive = needs_key = deduplicates = False
    parts = 1

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.excess_undos = Counter[Party]()
        self.answered_writes = set[Party]()
        self.unanswered_undos = set[Party]()
        self.account = "first"
        self.mishaps: dict[Action, list[Mishap]] = {"write": [], "undo": []}
        self.hooks: dict[str, Callable[[], Awaitable[None]]] = {}
        self.log: list[str] = []
        self._undo_keys: set[str] = set()

    @property
    def live(self) -> list[Entry]:
        """The entries of the current account that have not been removed."""
        return [each for each in self.entries if each.removed_at is None and each.account == self.account]

    async def write(self, party: Party, key: str | None) -> Any:
        """Make the forward call."""
        response = await self._send("write", party, lambda parts: self.store(party, key, parts))
        self.answered_writes.add(party)
        return response

    async def undo(self, party: Party, undo_key: str | None, **target: Any) -> Any:
        """Undo the effect with this `result` or `key`, or else the one that the arguments name."""

        def apply(_parts: int) -> None:
            self.unanswered_undos.add(party)
            if self.deduplicates and undo_key in self._undo_keys:
                return
            self._undo_keys.update([undo_key] if undo_key else [])
            self._erase(party, target)

        response = await self._send("undo", party, apply)
        self.unanswered_undos.discard(party)
        return response

    def search(self, key: str | None) -> list[Entry]:
        """Return the visible entries with this key, or all of them."""
        found = [each for each in self._list_visible() if key in (None, each.key)]
        self.log.append(f"search finds {[each.id for each in found]}")
        return found

    def to_result(self, entry: Entry) -> Any:
        """Return the response to the request that wrote an entry."""
        return entry.id

    def store(self, party: Party, key: str | None, parts: int) -> Any:
        """Apply the first `parts` writes of a call."""
        entries = [self._find_equal(key, part) or self._add(party, key, part) for part in range(parts)]
        return self.to_result(entries[0])

    async def _send(self, action: Action, party: Party, apply: Callable[[int], Any]) -> Any:
        await self._run_hook(party, f"before {action}")
        mishap = self.mishaps[action].pop(0) if party == "own" and self.mishaps[action] else None
        self.log.append(f"{party}: {action}{f', {mishap}' if mishap else ''}")
        try:
            if mishap in ("declined", "busy"):
                return self._refuse(mishap)
            if mishap == "lost request":
                raise ConnectionResetError("no response")
            result = apply(max(1, self.parts - 1) if mishap and "halfway" in mishap else self.parts)
            if mishap == "pending":
                self.entries[-1].is_pending = True
                raise ApplicationError("not confirmed yet", type="Pending")
            if mishap == "failed halfway":
                raise ApplicationError("the quota is used up", type="Quota")
            if mishap == "broken halfway":
                raise ApplicationError("unexpected response", type="Broken", non_retryable=True)
            if mishap:
                raise ConnectionResetError("no response")
            return result
        finally:
            await self._run_hook(party, f"after {action}")

    async def _run_hook(self, party: Party, name: str) -> None:
        if party == "own" and (hook := self.hooks.pop(name, None)):
            await hook()

    def _refuse(self, reason: Mishap) -> Any:
        raise to_error(reason)

    def _find_equal(self, key: str | None, part: int) -> Entry | None:
        if self.is_shared:
            return next((each for each in self.live if each.part == part), None)
        known = (each for each in self.entries if each.key == key and each.account == self.account)
        return next(known, None) if key and self.deduplicates else None

    def _add(self, party: Party, key: str | None, part: int) -> Entry:
        identifier = self.live[0].id if part else self._create_id()
        self.entries.append(Entry(identifier, part, key, party, self.account, time.monotonic()))
        return self.entries[-1]

    def _create_id(self) -> Any:
        return f"ob_{next(_NUMBERS)}Xk"

    def _list_visible(self) -> list[Entry]:
        return self.live

    def _erase(self, party: Party, target: dict[str, Any]) -> None:
        if "key" in target:
            self._remove(party, [each for each in self.live if each.key == target["key"]])
        elif "result" in target:
            self._remove(party, [each for each in self.live if self.to_result(each) == target["result"]])
        elif self.is_shared or self.is_exclusive:
            self._remove(party, self.live)
        else:
            self._take_back_one(party)

    def _take_back_one(self, party: Party) -> None:
        """Equal amounts are interchangeable, so another party loses its entry only if the caller has none."""
        candidates = sorted(self.live, key=lambda each: each.author != party)
        self.excess_undos[party] += not candidates
        self._remove(party, candidates[:1])

    def _remove(self, party: Party, entries: list[Entry]) -> None:
        for entry in entries:
            entry.removed_at, entry.removed_by = time.monotonic(), party


def to_error(reason: str) -> ApplicationError:
    """Return the error of a request that had no effect."""
    return ApplicationError(reason, type=reason.title(), non_retryable=reason == "declined")


class NoKeys(Provider):
    """A booking system that repeats a repeated request."""


class Keys(Provider):
    """A payment provider with idempotency keys."""

    needs_key = deduplicates = True


class GetOrCreate(Provider):
    """Returns the membership that exists, or else creates one."""

    is_shared = True


class Setter(Provider):
    """Sets a customer's plan to `gold`, which an entry stands for, and returns the old plan."""

    is_shared = True

    def store(self, party: Party, key: str | None, parts: int) -> Any:
        old = "gold" if self.live else "basic"
        super().store(party, key, parts)
        return old

    def _erase(self, party: Party, target: dict[str, Any]) -> None:
        if target.get("result") == "gold":
            self.store(party, None, 1)
        else:
            super()._erase(party, target if "key" in target else {})


class Tally(Provider):
    """A counter that returns its total. It deduplicates only if it is sent a key."""

    deduplicates = True

    def _create_id(self) -> Any:
        return len(self.live) + 1

    def _erase(self, party: Party, target: dict[str, Any]) -> None:
        del target
        self._take_back_one(party)


class SeveralWrites(Provider):
    """Reserves an order's three articles one after another, and skips those that are reserved."""

    is_shared = True
    parts = 3


class LaggingReads(Provider):
    """Its search shows the state of a moment ago."""

    def _list_visible(self) -> list[Entry]:
        then = time.monotonic() - LAG_SECONDS
        return [each for each in self.entries if each.written_at <= then < (each.removed_at or float("inf"))]


class SlowUndo(Provider):
    """Accepts a refund at once and settles it later. Until then it lists the payment, and accepts more refunds."""

    deduplicates = True

    def _list_visible(self) -> list[Entry]:
        then = time.monotonic() - LAG_SECONDS
        return [each for each in self.entries if each.removed_at is None or each.removed_at > then]

    def _erase(self, party: Party, target: dict[str, Any]) -> None:
        pending = [each for each in self._list_visible() if each.removed_at]
        self.excess_undos[party] += any(each.id == target.get("result") for each in pending)
        super()._erase(party, target)


class ReusedIds(Provider):
    """A table that gives a new row the lowest free number."""

    def _create_id(self) -> Any:
        return next(number for number in itertools.count(1) if all(each.id != number for each in self.live))


class RetryingClient(Provider):
    """Creates a resource with a unique name. Its client repeats a request, and raises only the last error."""

    is_exclusive = True

    def store(self, party: Party, key: str | None, parts: int) -> Any:
        if self.live:
            raise FileExistsError("the name is taken")
        return super().store(party, key, parts)

    async def _send(self, action: Action, party: Party, apply: Callable[[int], Any]) -> Any:
        try:
            return await super()._send(action, party, apply)
        except ConnectionResetError:
            return await super()._send(action, party, apply)


class ErrorValues(Keys):
    """Returns its errors instead of raising them."""

    def to_result(self, entry: Entry) -> Any:
        return {"id": entry.id}

    def _refuse(self, reason: Mishap) -> Any:
        return {"error": reason}


class ConfirmsLater(Keys):
    """Creates a payment and confirms it later. A call polls by repeating its request, and fails while it is pending."""

    def store(self, party: Party, key: str | None, parts: int) -> Any:
        if earlier := self._find_equal(key, 0):
            earlier.is_pending = False
        return super().store(party, key, parts)


class OtherAccount(Keys):
    """Has two accounts. The worker's credentials change to the second one after the step."""

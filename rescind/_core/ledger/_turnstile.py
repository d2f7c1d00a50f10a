"""Decides which statement gets the next connection: work that has started goes before work that has not.

Without this order, an overloaded worker would record attempts that have waited too long to make their call, and their
outcomes would wait behind still more of them.

`ConnectionPool.run` takes a turn for each statement. `worker/runtime/_admission.py` handles an attempt that is turned
away.
"""

import asyncio
import math
import time
from contextvars import ContextVar
from dataclasses import dataclass

from rescind._core.ledger._errors import LedgerUnavailable


@dataclass(slots=True)
class Ticket:
    """Marks the statements of one activity attempt. Only the first one is new work.

    Attributes:
        max_wait: The seconds after which the first statement is turned away with `LedgerBusy`. With None, it gets the
            pool's usual timeout.
        waited: The seconds that the first statement waited for its connection, once it has had one. The pool
            sets it, and treats the attempt's statements as new work for as long as it is None.
            `worker/forward/_forward.py` adds it to the deadline of the step's call.
        patience: The factor for the pool's time limits. See `_loop_lag.py`.
    """

    max_wait: float | None = None
    waited: float | None = None
    patience: int = 1


current_ticket: ContextVar[Ticket | None] = ContextVar("rescind_ticket", default=None)
"""Set by `worker/runtime/_interceptors.py` for each activity.

`admit_attempt` replaces the ticket with one that has `max_wait`. A statement without a ticket, such as a worker's proof
of presence, counts as work that has started.
"""


def get_patience() -> int:
    """Return the factor for the time limits of the current attempt."""
    ticket = current_ticket.get()
    return ticket.patience if ticket else 1


class LedgerBusy(LedgerUnavailable):
    """The first statement of an attempt was turned away. `turnstile` signals when another attempt has a chance."""

    def __init__(self, turnstile: Turnstile, cause: str) -> None:
        super().__init__(cause, ran=False)
        self.turnstile = turnstile


class Turnstile:
    """Hands out `size` turns, one for each connection. Each of its three queues is first in, first out.

    - `_started` has the statements of work that has started. They get the next turn.
    - `_new` has the first statements of attempts. They get a turn only while `_started` is empty.
    - `_parked` has the attempts that were turned away. They get no turn, only the signal that there is room again.

    `leave` hands a turn directly to a waiter, so a turn is free only while `_started` and `_new` are empty. Each
    `enter` that returns True needs exactly one `leave`.

    Attributes:
        last_response: The `time.monotonic()` at which a statement last succeeded. The pool sets it.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._free = size
        # Dictionaries keep the order, and let a waiter leave from any position.
        self._started: dict[asyncio.Future[None], None] = {}
        self._new: dict[asyncio.Future[None], None] = {}
        self._parked: dict[asyncio.Future[None], None] = {}
        self.last_response = -math.inf

    async def enter(self, seconds: float, *, is_new: bool) -> bool:
        """Wait for a turn, and return whether it came.

        New work waits for `seconds`. Other work waits until the ledger has not responded for that long.
        """
        if self._free:
            self._free -= 1
            return True
        queue = self._new if is_new else self._started
        turn = asyncio.get_running_loop().create_future()
        queue[turn] = None
        remaining = seconds
        try:
            while remaining > 0 and not turn.done():
                await asyncio.wait([turn], timeout=remaining)
                if is_new:
                    break
                remaining = self.last_response + seconds - time.monotonic()
        except BaseException:
            if turn.done():  # the turn arrived together with the cancellation, and must not be lost
                self.leave()
            raise
        finally:
            queue.pop(turn, None)
        return turn.done()

    def leave(self) -> None:
        """Pass the turn on. While the queues are short, also release a parked attempt, so that more work arrives."""
        if self._started:
            _wake_first(self._started)
        elif self._new:
            _wake_first(self._new)
        else:
            self._free += 1
        if self._free == self._size:  # no statement is running, so no later `leave` would release the others
            while self._parked:
                _wake_first(self._parked)
        elif self._parked and len(self._started) + len(self._new) < self._size:
            _wake_first(self._parked)

    async def wait_for_room(self) -> None:
        """Wait until the connections could serve one more attempt."""
        if self._free:
            return
        room = asyncio.get_running_loop().create_future()
        self._parked[room] = None
        try:
            await asyncio.wait([room])  # unlike `await room`, a cancellation leaves the future pending
        finally:
            self._parked.pop(room, None)


def _wake_first(queue: dict[asyncio.Future[None], None]) -> None:
    first = next(iter(queue))
    del queue[first]
    first.set_result(None)

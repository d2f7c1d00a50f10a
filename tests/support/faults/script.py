"""The part that every faulty provider shares: its listener, its plans, its gate and its log."""

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Self

from tests.support.faults import Fault, Seen


class Script(ABC):
    """A loopback server that injects planned faults. Use it as an async context manager.

    It runs in the test's event loop, so blocking clients belong in a thread or in another process.

    Attributes:
        late: Seconds between a client's disconnect and the effect of its call under HANG_BEFORE.
    """

    def __init__(self, operations: Iterable[str]) -> None:
        self.late = 0.0
        self._port = 0
        self._connections: set[asyncio.Task[None]] = set()
        self._plans: dict[str, deque[Fault | None]] = {operation: deque() for operation in operations}
        self._log: list[Seen] = []
        self._gate = asyncio.Event()
        self._standing = 0
        self._clearing = False
        self._changed = asyncio.Condition()

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self._port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            await self.clear()
        finally:
            await self._close()

    async def _close(self) -> None:
        self._server.close()
        for connection in self._connections:
            connection.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.ensure_future(self._serve(reader, writer))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    @abstractmethod
    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection."""

    async def plan(self, operation: str, faults: Sequence[Fault | None]) -> None:
        """Give the n-th matching call from now on the n-th fault. This replaces the operation's earlier plan."""
        if operation not in self._plans:
            raise ValueError(f"no operation {operation!r} here; there are: {', '.join(sorted(self._plans))}")
        self._plans[operation] = deque(faults)

    async def held(self, within: float = 30.0) -> None:
        """Wait until a call is at the gate, or raise TimeoutError with the log."""
        try:
            async with asyncio.timeout(within), self._changed:
                await self._changed.wait_for(lambda: self._standing > 0)
        except TimeoutError:
            raise TimeoutError(f"no call came to the gate within {within:g} s; seen: {self._log}") from None

    async def release(self) -> None:
        """Release the calls that are at the gate now, but none that arrives later."""
        self._gate.set()
        self._gate = asyncio.Event()
        await asyncio.sleep(0)

    def calls(self) -> list[Seen]:
        """Return every matching call since the last `clear`, in order of arrival."""
        return list(self._log)

    async def clear(self) -> None:
        """Drop all plans, open the gate, wait until no call is under way, and empty the log."""
        for faults in self._plans.values():
            faults.clear()
        self._clearing = True
        try:
            await self.release()
            await self.wait_until_idle()
        finally:
            self._clearing = False
        self._log.clear()

    async def wait_until_idle(self, within: float = 60.0) -> None:
        """Wait until no call can still take effect, or raise TimeoutError with the log."""
        try:
            async with asyncio.timeout(within), self._changed:
                await self._changed.wait_for(lambda: not any(seen.under_way for seen in self._log))
        except TimeoutError:
            raise TimeoutError(f"calls are still under way after {within:g} s: {self._log}") from None

    async def arrive(self, operation: str, call: str) -> Seen:
        """A matching call is logged and meets the next fault of its plan; `leave` must follow."""
        faults = self._plans[operation]
        seen = Seen(operation, call, faults.popleft() if faults else None)
        self._log.append(seen)
        return seen

    async def leave(self, seen: Seen) -> None:
        """A call that arrived is over."""
        seen.under_way = False
        async with self._changed:
            self._changed.notify_all()

    async def stand(self, gone: Callable[[], Awaitable[object]]) -> bool:
        """Stands at the gate until it is opened (true) or until `gone` returns (false)."""
        if self._clearing:
            return True
        gate = self._gate
        self._standing += 1
        async with self._changed:
            self._changed.notify_all()
        try:
            return await first(gate.wait(), gone())
        finally:
            self._standing -= 1

    async def may_act(self, fault: Fault | None, gone: Callable[[], Awaitable[object]]) -> bool:
        """Does what comes before the effect; false if the call must not act any more."""
        if fault is Fault.HOLD:
            return await self.stand(gone)
        if fault is Fault.HANG_BEFORE and not await self.stand(gone):
            await self.stand(lambda: asyncio.sleep(self.late))
        return fault not in {Fault.REFUSE, Fault.UNAVAILABLE}


async def first(one: Awaitable[object], other: Awaitable[object]) -> bool:
    """True if the first of the two ends no later than the second; the one that is left is cancelled."""
    tasks = [asyncio.ensure_future(one), asyncio.ensure_future(other)]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return tasks[0].done()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

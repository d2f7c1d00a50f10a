"""Resources shared by the activity wrappers, and the invocation of tool functions."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar, cast

from psycopg.conninfo import conninfo_to_dict
from pydantic import JsonValue
from temporalio import activity

from rescind.contract._catalogue import AnyTool, Catalogue
from rescind.contract._models import Absent, Applied, Call, Unknown
from rescind.contract._tool import SLACK
from rescind.evidence import Unproven
from rescind.ledger import EffectAddress, Ledger, LedgerUnavailable
from rescind.protocol._formatting import in_words
from rescind.protocol._keys import key_of, namespace_of
from rescind.protocol._messages import EffectOrder
from rescind.worker import _attempt
from rescind.worker._failures import TooLate, as_an_error, contract_broken, in_fit_words, overloaded
from rescind.worker._heartbeats import beating, count_for_no_try

T = TypeVar("T")

Found: TypeAlias = Applied[Any] | Absent | Unknown

disturbing: contextvars.ContextVar[Callable[[Callable[[Any], Any]], Callable[[Any], Any]] | None]
disturbing = contextvars.ContextVar("rescind_disturbing", default=None)
"""Hook that injects faults between the ledger and the provider. Set only by saga tests."""

_PATIENCE = SLACK.total_seconds() / 3
"""How long an attempt waits for a thread. The rest of the timeout margin is reserved for the ledger."""

UNDO_PAGE = 200
"""Undoing this many steps takes about 1,200 of the 51,200 events that Temporal allows in a history."""


class Toolbox:
    """The tool catalogue, ledger client and thread pool of a running worker.

    Args:
        catalogue: The registered tools.
        dsn: The ledger's connection string.
        connections: Maximum number of ledger connections.
        threads: Maximum number of concurrent synchronous tool activities. Further ones are retried later.
        page: Maximum number of steps that one workflow run undoes.
    """

    def __init__(
        self,
        catalogue: Catalogue,
        dsn: str,
        *,
        connections: int,
        threads: int,
        page: int = UNDO_PAGE,
    ) -> None:
        self.catalogue = catalogue
        self.page = page
        self._dsn = dsn
        self._connections = connections
        self._thread_count = threads
        self._places = asyncio.Semaphore(threads)
        self._users = 0
        self._namespace_id: str | None = None
        self._ledger: Ledger | None = None
        self._threads: ThreadPoolExecutor | None = None
        self._opening = asyncio.Lock()

    @asynccontextmanager
    async def opened(self, namespace_id: str) -> AsyncGenerator[Toolbox]:
        """Open the ledger and the thread pool, or share them with another worker in this process.

        Raises:
            rescind.ledger.LedgerError: The ledger is unreachable or not installed. No activity was started.
        """
        async with self._opening:  # workers may start concurrently
            await self._open(namespace_id)
        try:
            yield self
        finally:
            async with self._opening:
                await self._close()

    async def _open(self, namespace_id: str) -> None:
        if self._users and namespace_id != self._namespace_id:
            raise RuntimeError("one RescindPlugin serves one namespace; create a separate plugin for each")
        if not self._users:
            self._ledger = await self._reached()
            self._threads = ThreadPoolExecutor(self._thread_count, thread_name_prefix="rescind-tool")
            self._namespace_id = namespace_id
        self._users += 1

    async def _reached(self) -> Ledger:
        if not self._dsn:
            raise LedgerUnavailable(
                "Cannot start the worker: no ledger DSN is configured. Pass RescindPlugin(ledger=...), set "
                "RESCIND_LEDGER_DSN, or run `rescind dev` in this folder",
                ran=False,
            )
        try:
            return await Ledger(self._dsn, connections=self._connections).__aenter__()
        except LedgerUnavailable as error:
            raise LedgerUnavailable(
                f"Cannot start the worker: the ledger is unreachable at {_place(self._dsn)}. No activity was started "
                "and nothing was changed. Check the database server and RescindPlugin(ledger=...)",
                ran=False,
            ) from error

    async def _close(self) -> None:
        self._users -= 1
        if not self._users and self._ledger and self._threads:
            self._threads.shutdown(wait=False, cancel_futures=True)
            await self._ledger.__aexit__(None, None, None)

    @property
    def ledger(self) -> Ledger:
        """The open ledger."""
        if self._ledger is None:
            raise RuntimeError(
                "the worker was not started through RescindPlugin.run_worker: the ledger is not open"
            )
        return self._ledger

    @property
    def namespace_id(self) -> str:
        """The ID of the worker's namespace."""
        if self._namespace_id is None:
            raise RuntimeError("the worker was not started through RescindPlugin.run_worker")
        return self._namespace_id

    def saga(self, saga_id: str) -> str:
        """Return the saga's ledger ID, which is prefixed with the namespace ID."""
        return f"{namespace_of(saga_id) or self._namespace_id}/{key_of(saga_id, '').removesuffix('/')}"

    def in_words(self, tool: str, request: JsonValue) -> str:
        """Return the same step summary as the workflow, restoring the field order that jsonb discards."""
        definition = self.catalogue.get(tool)
        if definition and isinstance(request, dict):
            request = {
                name: request[name] for name in definition.request_type.model_fields if name in request
            }
        return in_words(tool, request)

    def address(self, params: EffectOrder) -> EffectAddress:
        """Return the ledger address of a step's effect."""
        refuse_a_plain_call(params)
        return EffectAddress(self.saga(params.saga), params.epoch, params.key, params.seq)

    @asynccontextmanager
    async def place(self, tool: AnyTool) -> AsyncGenerator[None]:
        """Reserve a thread if the tool has synchronous functions. Call this before recording the attempt.

        Raises:
            ApplicationError: Type `Overloaded` if no thread became free in time. The attempt is not counted.
        """
        functions = (tool.forward, tool.compensate, tool.lookup, tool.check)
        if all(function is None or inspect.iscoroutinefunction(function) for function in functions):
            yield
            return
        try:
            async with asyncio.timeout(_PATIENCE):
                await self._places.acquire()
        except TimeoutError:
            await count_for_no_try()
            raise overloaded(self._thread_count) from None
        try:
            yield
        finally:
            self._places.release()

    async def run(
        self,
        function: Callable[[Any], Any],
        argument: object,
        attempt: _attempt.Attempt,
        *,
        limit: timedelta,
    ) -> Any:
        """Run a tool function, in a thread if it is synchronous.

        Raises:
            TooLate: The call could overrun the attempt's deadline and was not made.
            TimeoutError: An async function exceeded `limit` and was cancelled.
            Exception: The function's own error, with a sanitized message.
        """
        _attempt.enter(attempt)
        with in_fit_words(), as_an_error(), _completed_here():
            if inspect.iscoroutinefunction(function):
                _refuse_if_late(attempt, limit)
                return await _within(limit, function(argument))
            context = contextvars.copy_context()
            return await attempt.loop.run_in_executor(
                self._threads, _in_thread, context, function, argument, attempt, limit
            )

    async def look_up(
        self, tool: AnyTool, call: Call[Any], attempt: _attempt.Attempt, *, limit: timedelta
    ) -> Found:
        """Run the tool's lookup. Raise TypeError if it returns an invalid type."""
        assert tool.lookup is not None  # noqa: S101  (checked by the caller)
        result: Found = await self.run(tool.lookup, call, attempt, limit=limit)
        if not isinstance(cast("object", result), Applied | Absent | Unknown):
            raise TypeError(
                f"{tool.name}: the lookup returned {type(result).__name__}; expected Applied, Absent or Unknown"
            )
        return result


def disturbed(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap a forward or compensation function with the fault injection hook, if a test has set one."""
    inject_fault = disturbing.get()
    return inject_fault(function) if inject_fault else function


def refuse_a_plain_call(params: EffectOrder) -> None:
    """Fail with `ContractBroken` if the call comes from outside a saga and so has no idempotency key."""
    if not params.saga:
        raise contract_broken(
            f"{activity.info().activity_type} belongs to a tool and was not run. Call tools with `saga.step(...)`, "
            "not execute_activity. Outside a saga, use a regular activity",
            state=None,
        )


def _place(dsn: str) -> str:
    """Return the host, port and database name, without the password."""
    parts = conninfo_to_dict(dsn)
    return (
        f"{parts.get('host', 'the default host')}:{parts.get('port', 5432)}, database {parts.get('dbname')}"
    )


def _in_thread(
    context: contextvars.Context,
    function: Callable[[Any], Any],
    argument: object,
    attempt: _attempt.Attempt,
    limit: timedelta,
) -> Any:
    _refuse_if_late(attempt, limit)
    try:
        return context.run(function, argument)
    except StopIteration as error:  # asyncio would never wake the awaiting task
        raise RuntimeError("the tool was interrupted by StopIteration") from error


def _completes_later() -> type[BaseException]:
    try:
        activity.raise_complete_async()
    except BaseException as error:  # noqa: BLE001  (not an `Exception`, and it has no public name)
        return type(error)


_COMPLETES_LATER = _completes_later()


@contextmanager
def _completed_here() -> Generator[None]:
    """Reject asynchronous completion: the workflow would mistake the external result for a step result."""
    try:
        yield
    except _COMPLETES_LATER:
        raise Unproven(
            "saga steps do not support asynchronous completion (`raise_complete_async`); the work already started "
            "may still take effect. Declare no undo for this activity, or make it wait for its result"
        ) from None


async def _within(limit: timedelta, work: Awaitable[T]) -> T:
    """Await `work` with a timeout, adding a message to the otherwise empty TimeoutError."""
    timeout = asyncio.timeout(limit.total_seconds())
    try:
        async with timeout:
            return await work
    except TimeoutError:
        if not timeout.expired():
            raise
        raise TimeoutError(f"the call timed out after {limit.total_seconds():g} s") from None


def _refuse_if_late(attempt: _attempt.Attempt, limit: timedelta) -> None:
    if time.monotonic() + limit.total_seconds() > attempt.ends:
        raise TooLate(
            "the attempt started too late to meet its deadline (the worker was paused or overloaded); the call was "
            "not made"
        )


def limit_of(tool: AnyTool) -> timedelta:
    """Return the call timeout that the workflow scheduled (a plan can override it), or else the tool's default."""
    scheduled = activity.info().start_to_close_timeout
    return scheduled - SLACK if scheduled and scheduled > SLACK else tool.timeout


def deadline(limit: timedelta) -> float:
    """Return the monotonic deadline of an attempt that starts now. Call this first in the attempt."""
    return time.monotonic() + (limit + SLACK).total_seconds()


async def to_its_end(work: Coroutine[Any, Any, T], *, beats_itself: bool = False) -> T:
    """Run an attempt to completion with heartbeats, ignoring cancellation so that its effect is recorded."""
    with beating(manual=beats_itself):
        task = asyncio.ensure_future(work)
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait({task})
    return task.result()

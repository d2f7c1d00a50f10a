"""The worker's side: what every wrapper around a tool's activity shares, and how a tool's function is run."""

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
"""Puts trouble between the ledger and the world; only a test of a whole saga sets it."""


_PATIENCE = SLACK.total_seconds() / 3
"""Seconds for which an attempt waits for a thread; the rest of the slack is for the ledger."""


UNDO_PAGE = 200
"""Steps that one workflow run undoes at most: some 1,200 events of the 51,200 that Temporal allows a history."""


class Toolbox:
    """What the wrappers work with while the worker runs: the tools, the ledger, the threads.

    Args:
        catalogue: The tools.
        dsn: The ledger's connection string.
        connections: Connections to the ledger at most.
        threads: `def` activities of tools at most at a time; further ones come back when one is free.
        page: Steps at most that one run undoes.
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
        """Open the ledger and the threads for one worker; several workers of one process share them.

        Raises:
            rescind.ledger.LedgerError: The ledger can't be reached or is not installed. No activity was started.
        """
        async with self._opening:  # workers that start at once share, too
            await self._open(namespace_id)
        try:
            yield self
        finally:
            async with self._opening:
                await self._close()

    async def _open(self, namespace_id: str) -> None:
        if self._users and namespace_id != self._namespace_id:
            raise RuntimeError("one RescindPlugin serves one namespace; make another for the other namespace")
        if not self._users:
            self._ledger = await self._reached()
            self._threads = ThreadPoolExecutor(self._thread_count, thread_name_prefix="rescind-tool")
            self._namespace_id = namespace_id
        self._users += 1

    async def _reached(self) -> Ledger:
        if not self._dsn:
            raise LedgerUnavailable(
                "the worker was not started: nobody says where its ledger is. Give RescindPlugin a ledger=..., set "
                "RESCIND_LEDGER_DSN, or run `rescind dev` in this folder",
                ran=False,
            )
        try:
            return await Ledger(self._dsn, connections=self._connections).__aenter__()
        except LedgerUnavailable as error:
            raise LedgerUnavailable(
                f"the worker was not started: its ledger does not answer at {_place(self._dsn)}. No activity was "
                "started, and what is on record is as it was. Look at that server and at the plugin's ledger=...",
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
        """The id of the namespace that is served."""
        if self._namespace_id is None:
            raise RuntimeError("the worker was not started through RescindPlugin.run_worker")
        return self._namespace_id

    def saga(self, order_saga: str) -> str:
        """The saga's id in the ledger: that of the workflow, within its namespace by its id."""
        return f"{namespace_of(order_saga) or self._namespace_id}/{key_of(order_saga, '').removesuffix('/')}"

    def in_words(self, tool: str, request: JsonValue) -> str:
        """A step in words, as its workflow has said it: the ledger forgets in which order a request's fields are."""
        known = self.catalogue.get(tool)
        if known and isinstance(request, dict):
            request = {name: request[name] for name in known.request_type.model_fields if name in request}
        return in_words(tool, request)

    def address(self, order: EffectOrder) -> EffectAddress:
        """The effect's address in the ledger."""
        refuse_a_plain_call(order)
        return EffectAddress(self.saga(order.saga), order.epoch, order.key, order.seq)

    @asynccontextmanager
    async def place(self, tool: AnyTool) -> AsyncGenerator[None]:
        """Keep a thread for an attempt of a tool with `def` activities; take it before anything is begun.

        Raises:
            ApplicationError: Of type `Overloaded`: none was free in time. It counts for no try.
        """
        functions = (tool.forward, tool.compensate, tool.lookup, tool.check)
        if all(each is None or inspect.iscoroutinefunction(each) for each in functions):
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
        """Run a tool's function, in a thread if it is a `def`, unless it is too late to begin.

        Raises:
            TooLate: The attempt came so late that it could outlive its time; nothing was called.
            TimeoutError: An `async def` took longer than the limit; it was cut off.
            Exception: What the function raises, with its words cut where they are too long to be reported.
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
        """Ask a tool's lookup what became of a call.

        Raises:
            TypeError: It answered something that is no answer of a lookup.
        """
        assert tool.lookup is not None  # noqa: S101  (callers have looked)
        answer: Found = await self.run(tool.lookup, call, attempt, limit=limit)
        if not isinstance(cast("object", answer), Applied | Absent | Unknown):
            raise TypeError(f"{tool.name}: its lookup answered {type(answer).__name__}")
        return answer


def disturbed(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """The function that does or undoes what a tool is for, with the trouble around it that a test has planted."""
    disturb = disturbing.get()
    return disturb(function) if disturb else function


def refuse_a_plain_call(order: EffectOrder) -> None:
    """Refuse a call from outside of a saga, which has no key and no place on record.

    Raises:
        ApplicationError: Of type `ContractBroken`; nothing was done.
    """
    if not order.saga:
        raise contract_broken(
            f"{activity.info().activity_type} belongs to a tool, and nothing was done: a workflow calls a tool by "
            "`saga.step(...)`, and not by execute_activity. Outside of a saga call an activity of your own",
            state=None,
        )


def _place(dsn: str) -> str:
    """Where a database is, without the password."""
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
    except StopIteration as error:  # of a `next(...)`; asyncio would never wake who waits for it
        raise RuntimeError("it was ended by StopIteration") from error


def _completes_later() -> type[BaseException]:
    try:
        activity.raise_complete_async()
    except BaseException as error:  # noqa: BLE001  (it is none of `Exception`, and has no public name)
        return type(error)


_COMPLETES_LATER = _completes_later()


@contextmanager
def _completed_here() -> Generator[None]:
    """Refuse a function that leaves its result to somebody else, which the workflow could not tell from a step's."""
    try:
        yield
    except _COMPLETES_LATER:
        raise Unproven(
            "it is to be completed from outside (`raise_complete_async`), for which no step of a saga can wait; "
            "what it has begun may take effect. Declare no undo for it, or let it wait for its result itself"
        ) from None


async def _within(limit: timedelta, work: Awaitable[T]) -> T:
    """Cut work off after a time, and say so: the error of a time-out has no words of its own."""
    clock = asyncio.timeout(limit.total_seconds())
    try:
        async with clock:
            return await work
    except TimeoutError:
        if not clock.expired():
            raise
        raise TimeoutError(f"it was cut off after {limit.total_seconds():g} s without an answer") from None


def _refuse_if_late(attempt: _attempt.Attempt, limit: timedelta) -> None:
    if time.monotonic() + limit.total_seconds() > attempt.ends:
        raise TooLate(
            "the attempt came too late to make the call within its time (the worker was stopped or overloaded); "
            "the call was not made"
        )


def limit_of(tool: AnyTool) -> timedelta:
    """How long this attempt's calls may take, as the workflow has scheduled it: a plan may give a step another time.

    Outside of a worker, where nothing is scheduled, it is the tool's own time.
    """
    scheduled = activity.info().start_to_close_timeout
    return scheduled - SLACK if scheduled and scheduled > SLACK else tool.timeout


def deadline(limit: timedelta) -> float:
    """The monotonic time by which an attempt that starts now has ended; take it before anything else."""
    return time.monotonic() + (limit + SLACK).total_seconds()


async def to_its_end(work: Coroutine[Any, Any, T], *, beats_itself: bool = False) -> T:
    """Run an attempt to its end with heartbeats, whatever is cancelled: effect and record belong together."""
    with beating(by_itself=beats_itself):
        task = asyncio.ensure_future(work)
        while not task.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait({task})
    return task.result()

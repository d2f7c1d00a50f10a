"""Decides which proxy runs an activity that reaches the server.

Each proxy has its own server process, which may hold state such as an open browser, so all activities of a change run
in the proxy that made it, for as long as that one lives. A write runs only while its client waits: Temporal would
resume the write of a killed proxy at any later start, and overwrite whatever the user did in between.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from mcp import MCPError
from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import (
    ActivityInboundInterceptor,
    ActivityOutboundInterceptor,
    ExecuteActivityInput,
    Interceptor,
)

from rescind._core.contract._tool import get_activity_names
from rescind._core.ledger._results import EffectAddress
from rescind.evidence import Refused
from rescind.ledger import LedgerError
from rescind.mcp._connection import Connection
from rescind.mcp._records import format_workflow_prefix, get_session
from rescind.mcp._responses import JsonObject, ToolCall
from rescind.mcp._scheduler import Scheduler, ServerBusy
from rescind.mcp._sources import ToolSource
from rescind.mcp._write_lock import Roster, WriteLock
from rescind.mcp.declarations._write import NO_DEADLINE

_ABANDONED = "the client stopped waiting for this write, so no further attempt is made"

_INSPECTING_ACTIVITIES = ("rescind.preview_step", "rescind.take_word")
"""The preview of an undo and an operator's decision also run a tool's lookup."""


@dataclass(eq=False)
class Write:
    """A write that this process has accepted.

    Attributes:
        call: The client's request.
        describe_wait: Returns why it has not been sent yet.
        change: Its change ID, once it has one.
        is_sent: Whether it is too late to withdraw it.
        has_failed_cleanly: Whether its saga failed and left no effect.
        reply: The upstream's response, which may be too large for Temporal.
        response: What the client receives.
        waiting_calls: How many copies of the call wait for the response.
        cancellation: Set if the client cancelled the call.
        active_until: The event loop time at which its latest attempt ended. Infinite while one runs.
        irreversible_arguments: What would have been sent, if it was refused because it could not be undone.
    """

    call: ToolCall
    describe_wait: Callable[[], str]
    change: str = ""
    is_sent: bool = False
    has_failed_cleanly: bool = False
    reply: JsonObject | MCPError | None = None
    response: asyncio.Future[JsonObject | Exception] = field(
        default_factory=asyncio.Future[JsonObject | Exception]
    )
    waiting_calls: int = 0
    cancellation: asyncio.Event = field(default_factory=asyncio.Event)
    active_until: float = -math.inf
    irreversible_arguments: JsonObject | None = None

    @property
    def may_have_effect(self) -> bool:
        """Whether running a copy of the call could duplicate it."""
        return not self.response.done() or (self.is_sent and not self.has_failed_cleanly)

    def respond(self, response: JsonObject | Exception) -> None:
        """Set the response, unless there is one."""
        if not self.response.done():
            self.response.set_result(response)


current_write: ContextVar[Write | None] = ContextVar("rescind_mcp_write", default=None)
"""The write that the current activity runs. None in other activities, and for a write that an operator approved."""


async def mark_write_sent(_: object = None) -> None:
    """Call this immediately before sending. Raises `Refused` if the write was withdrawn after its activity began."""
    if write := current_write.get():
        if write.response.done():
            raise Refused(_ABANDONED)
        write.is_sent = True
        write.reply = None


_is_first_compensation = ContextVar("rescind_mcp_first_compensation", default=False)


class WriteGuard(Interceptor):
    """Checks every attempt of a tool's activities. `Tool.check` would not do, because some retries skip it.

    A rejected step is settled like any other, so a write that did take effect before a kill is committed.
    """

    def __init__(self, lock: WriteLock, source: ToolSource, session: str) -> None:
        self.scheduler = Scheduler(lock, source)
        self._session = session
        self._sessions = Roster(lock.path.with_name("sessions"))
        self._prefix = format_workflow_prefix(source.identity.upstream_id)
        self._roles = dict.fromkeys(_INSPECTING_ACTIVITIES, "inspect") | {
            name: role for tool in source.tools for role, name in get_activity_names(tool).items()
        }
        self._writes: dict[str, Write] = {}
        self._connection: Connection | None = None
        self._stops_with_proxy = source.stops_with_proxy
        self._unlimited_tools = {tool.name: tool for tool in source.tools if tool.timeout == NO_DEADLINE}
        self._running: list[str] = []
        self._ended_attempts: set[tuple[str, int]] = set()

    @contextmanager
    def serve(self, connection: Connection) -> Generator[None]:
        """Claim this session's changes during the block, in which the worker runs."""
        self._connection = connection
        with self._sessions.add(self._session):
            yield

    @contextmanager
    def admit(self, write: Write) -> Generator[None]:
        """Let a write's step run during the block. The scheduler has admitted its request."""
        change = write.change
        self._writes[change] = write
        try:
            with self.scheduler.track_write(change):
                yield
        finally:
            del self._writes[change]

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return _GuardedActivity(next, self)

    async def run_attempt(self, params: Any, run: Callable[[], Awaitable[Any]]) -> Any:
        """Run the current attempt, or raise `ApplicationError` if this process must not run it now."""
        role = self._roles.get(activity.info().activity_type)
        if role is None or self._connection is None or not params.saga.startswith(self._prefix):
            return await run()
        change = params.saga.removeprefix(self._prefix).partition("/")[0]
        if (session := get_session(change)) != self._session and session in self._sessions:
            raise _build_retry_error("the change belongs to another proxy", "OtherProxy")
        if role == "lookup" or (role == "forward" and activity.info().attempt > 1):
            try:
                await self._end_stopped_attempt(self._connection, change, params.tool)
            except LedgerError as error:
                raise ApplicationError(str(error), type="LedgerUnavailable") from None
        if role == "forward" and not params.asked:  # an operator's approval replaces the waiting client
            if change not in self._writes:
                raise ApplicationError(_ABANDONED, type="WriteAbandoned", non_retryable=True)
            current_write.set(self._writes[change])
        try:
            async with self.scheduler.admit_attempt(
                self._connection, change, params.tool, is_read_only=role == "inspect"
            ) as is_continued:
                _is_first_compensation.set(role == "compensate" and not is_continued)
                with self._track_call(change) if role == "forward" else nullcontext():
                    return await run()
        except ServerBusy as error:
            raise _build_retry_error(str(error), "ServerBusy") from None

    @contextmanager
    def _track_call(self, change: str) -> Generator[None]:
        self._running.append(change)
        if write := self._writes.get(change):
            write.active_until = math.inf
        try:
            yield
        finally:
            self._running.remove(change)
            if write and change not in self._running:
                write.active_until = asyncio.get_running_loop().time()

    async def _end_stopped_attempt(self, connection: Connection, change: str, name: str) -> None:
        """Give the ledger a deadline for an attempt that had none and stopped without reporting.

        No other proxy runs it, because its session is this one or has ended. A remote server outlives a proxy, so it
        gets the declared timeout to finish.
        """
        tool = self._unlimited_tools.get(name)
        if tool is None or change in self._running:
            return
        may_continue = not self._stops_with_proxy and get_session(change) != self._session
        late = (tool.late_for + (tool.undo_timeout if may_continue else timedelta(0))).total_seconds()
        prefix = f"{connection.namespace_id}/{self._prefix}"
        for saga in await connection.ledger.list_changes(prefix, 1, ids=[change]):
            for step in saga.effects:
                if step.attempt in step.unproven and (change, step.attempt) not in self._ended_attempts:
                    address = EffectAddress(saga.id, saga.epoch, step.key, step.seq)
                    await connection.ledger.record_lost_attempt(address, step.attempt, late)
                    self._ended_attempts.add((change, step.attempt))


def _build_retry_error(message: str, failure_type: str) -> ApplicationError:
    """The ledger counts a tool's attempts, so this failure uses none of them."""
    return ApplicationError(
        message,
        type=failure_type,
        next_retry_delay=timedelta(milliseconds=20),
        category=ApplicationErrorCategory.BENIGN,
    )


class _GuardedActivity(ActivityInboundInterceptor):
    def __init__(self, inbound: ActivityInboundInterceptor, guard: WriteGuard) -> None:
        super().__init__(inbound)
        self._guard = guard

    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        super().init(_AttemptCorrection(outbound))

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        params = next(iter(input.args), None)
        return await self._guard.run_attempt(params, lambda: self.next.execute_activity(input))


class _AttemptCorrection(ActivityOutboundInterceptor):
    """Hides rejected attempts from a compensation, which on a retry may take a changed state for its own work."""

    def info(self) -> activity.Info:
        info = self.next.info()
        return replace(info, attempt=1) if _is_first_compensation.get() else info

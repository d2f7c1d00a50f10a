"""Decides when a write or undo may run. A lookup or compensation compares states, which assumes one writer.

There are two locks. A client's request holds the *request lock*, which orders the changes. Every attempt that reaches
the server holds the *attempt lock*, whoever started its workflow. A kill releases both, so a file also names the
unfinished change, and another one the unfinished undo. Later work waits for those.
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Generator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path

from pydantic import BaseModel, ValidationError
from temporalio import activity
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetStickyTaskQueueRequest
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind import RecordState
from rescind._core.ledger._results import EffectAddress
from rescind._core.ledger._views import EffectView, SagaView
from rescind._core.protocol._states import UndoOutcome
from rescind._core.temporal_reads._workflow_status import is_workflow_open
from rescind.mcp._connection import Connection
from rescind.mcp._records import format_workflow_prefix
from rescind.mcp._sources import ToolSource
from rescind.mcp._write_lock import Roster, WriteLock

_LOG = logging.getLogger(__name__)

_POLL_SECONDS = 0.1
_ATTEMPT_WAIT_SECONDS = 1.0
"""The wait for the attempt lock counts against the activity's timeout."""

_WATCHDOG_SECONDS = 1.0
"""Time for the watchdog to kill the server of a killed proxy."""

_UNFINISHED_STATES = (RecordState.INTENDED, RecordState.UNDOING)
_KILLED = "the proxy was killed during the attempt"


class ServerBusy(Exception):
    """Another change is using the server, so the attempt has not begun."""


class _UnfinishedChange(BaseModel, frozen=True):
    """The latest attempt of a change. `task_token` is in hexadecimal, and None once the attempt has ended."""

    change: str
    workflow_id: str
    task_token: str | None


class Scheduler:
    """Serializes the writes and undos of all proxies of an upstream, unless it has only undeclared tools."""

    def __init__(self, lock: WriteLock, source: ToolSource) -> None:
        upstream_id = source.identity.upstream_id
        self._source = source
        self._request_lock = lock
        self._attempt_lock = WriteLock(lock.path.with_name(f"{lock.path.name}-attempt"))
        self._running = _open_running_writes(lock)
        self._change_file = lock.path.with_name(f"{upstream_id}.change")
        self._undo_file = _get_undo_file(lock, upstream_id)
        self._prefix = format_workflow_prefix(upstream_id)
        self._tools = {tool.name: tool for tool in source.tools if not tool.read_only}
        self._is_needed = bool(self._tools.keys() - source.concurrent_tools)

    @asynccontextmanager
    async def admit_request(self, connection: Connection, tool: str) -> AsyncGenerator[None]:
        """Wait for earlier writes and undos, and make later ones wait during the block."""
        if not self._is_needed:
            yield
            return
        async with self._request_lock.hold(is_shared=tool in self._source.concurrent_tools):
            await self.wait_for_unfinished_work(connection)
            yield

    async def wait_for_unfinished_work(self, connection: Connection) -> None:
        """Wait for what a killed process left behind. The requester holds the request lock."""
        await self._wait_for_unfinished_change(connection)
        await self._wait_for_unfinished_undo(connection)

    @contextmanager
    def track_write(self, change: str) -> Generator[None]:
        """Name a write during the block, for the errors of the requests that wait for it."""
        with self._running.add(change):
            yield

    def describe_wait(self) -> str:
        """Return what `admit_request` is waiting for, and what the user can do about it."""
        if not self._running.list_names() and (unfinished := self._read_unfinished_change()):
            return (
                f"the write or undo of change {unfinished.change} is unfinished. Retry shortly; if that persists, the "
                f"user can inspect it with `rescind show {self._prefix}{unfinished.change}`"
            )
        return describe_lock_holder(self._request_lock)

    @asynccontextmanager
    async def admit_attempt(
        self, connection: Connection, change: str, tool: str, *, is_read_only: bool
    ) -> AsyncGenerator[bool]:
        """Run the current activity alone. Yield whether it continues an unfinished attempt of the same change.

        Raises:
            ServerBusy: Another attempt is running, or another change is unfinished.
        """
        if not self._is_needed:
            yield False
            return
        is_shared = tool in self._source.concurrent_tools
        async with AsyncExitStack() as stack:
            try:
                async with asyncio.timeout(_ATTEMPT_WAIT_SECONDS):
                    await stack.enter_async_context(self._attempt_lock.hold(is_shared=is_shared))
            except TimeoutError:
                raise ServerBusy("another write or undo is running") from None
            unfinished = await self._find_unfinished_change(connection)
            if unfinished not in (None, change):
                raise ServerBusy(f"change {unfinished} is unfinished")
            if not (is_shared or is_read_only):
                stack.enter_context(self._track_attempt(change))
            yield unfinished is not None

    @contextmanager
    def _track_attempt(self, change: str) -> Generator[None]:
        info = activity.info()
        attempt = _UnfinishedChange(
            change=change, workflow_id=info.workflow_id or "", task_token=info.task_token.hex()
        )
        self._save_unfinished_change(attempt)
        try:
            yield
        except BaseException:
            self._save_unfinished_change(attempt.model_copy(update={"task_token": None}))
            raise
        self._change_file.unlink(missing_ok=True)

    async def _wait_for_unfinished_change(self, connection: Connection) -> None:
        while self._read_unfinished_change():
            async with self._attempt_lock.hold(is_shared=True):
                if await self._find_unfinished_change(connection) is None:
                    return
            await asyncio.sleep(_POLL_SECONDS)

    async def _find_unfinished_change(self, connection: Connection) -> str | None:
        """Return the change that must finish first. The caller holds the attempt lock, so no attempt of it runs."""
        if (attempt := self._read_unfinished_change()) is None:
            return None
        prefix = f"{connection.namespace_id}/{self._prefix}"
        sagas = await connection.ledger.list_changes(prefix, 1, ids=[attempt.change])
        steps = [(saga, step) for saga in sagas for step in saga.effects if step.state in _UNFINISHED_STATES]
        if attempt.task_token:
            for saga, step in steps if self._source.stops_with_proxy else ():
                await self._record_killed_attempt(connection, saga, step)
            await _fail_killed_activity(connection, attempt.workflow_id, bytes.fromhex(attempt.task_token))
            self._save_unfinished_change(attempt.model_copy(update={"task_token": None}))
        if not steps:
            self._change_file.unlink(missing_ok=True)
        return attempt.change if steps else None

    async def _record_killed_attempt(self, connection: Connection, saga: SagaView, step: EffectView) -> None:
        """Report the attempt as one whose connection was lost, so that the ledger does not wait for its timeout."""
        await asyncio.sleep(_WATCHDOG_SECONDS)
        address = EffectAddress(saga.id, saga.epoch, step.key, step.seq)
        if step.state is RecordState.UNDOING:
            await connection.ledger.undo_finish(address, step.undo_try, UndoOutcome.FAILED, error=_KILLED)
        elif step.attempt in step.unproven and (tool := self._tools.get(step.tool)):
            late = tool.late_for.total_seconds()
            await connection.ledger.record_lost_attempt(address, step.attempt, late)

    async def _wait_for_unfinished_undo(self, connection: Connection) -> None:
        """Wait for an undo that its proxy no longer waits for. The caller holds the request lock."""
        if not (workflow_id := _read_text(self._undo_file)):
            return
        client = connection.client
        with _ignore_not_found():
            # The workflow's own activities only read, and one that died with the proxy would take minutes to time out.
            for pending in (await connection.describe(workflow_id)).pending_activities:
                with suppress(RPCError):
                    await client.get_async_activity_handle(
                        workflow_id=workflow_id, run_id=None, activity_id=pending.activity_id
                    ).fail(ApplicationError(_KILLED))
            while await is_workflow_open(client, workflow_id):  # noqa: ASYNC110  (another process runs it)
                await asyncio.sleep(_POLL_SECONDS)
        self._undo_file.unlink(missing_ok=True)

    def _read_unfinished_change(self) -> _UnfinishedChange | None:
        with suppress(ValidationError):  # there is no file, or a power failure left it empty
            return _UnfinishedChange.model_validate_json(_read_text(self._change_file))
        return None

    def _save_unfinished_change(self, attempt: _UnfinishedChange) -> None:
        draft = self._change_file.with_suffix(f".{os.getpid()}")
        draft.write_text(attempt.model_dump_json())
        draft.replace(self._change_file)


@contextmanager
def track_undo(lock: WriteLock, upstream_id: str, workflow_id: str) -> Generator[None]:
    """Make later requests wait for an undo's workflow if the block does not complete."""
    path = _get_undo_file(lock, upstream_id)
    path.write_text(workflow_id)
    yield
    path.unlink(missing_ok=True)


def describe_lock_holder(lock: WriteLock) -> str:
    """Return what holds a request lock, and what the user can do about it."""
    if running := _open_running_writes(lock).list_names():
        return f"change {running[0]} is still running. Wait for it, or stop it by closing the client that requested it"
    return "an earlier write or undo is still running. Retry shortly"


def _get_undo_file(lock: WriteLock, upstream_id: str) -> Path:
    return lock.path.with_name(f"{upstream_id}.undo")


def _open_running_writes(lock: WriteLock) -> Roster:
    return Roster(lock.path.with_suffix(".running"))


async def _fail_killed_activity(connection: Connection, workflow_id: str, task_token: bytes) -> None:
    """Make Temporal retry the activity now. If this fails, the activity's timeout has the same effect."""
    client = connection.client
    execution = WorkflowExecution(workflow_id=workflow_id)
    with suppress(RPCError):  # an undo runs in another workflow, and the session's may have ended
        await client.workflow_service.reset_sticky_task_queue(
            ResetStickyTaskQueueRequest(namespace=client.namespace, execution=execution)
        )
    try:
        await client.get_async_activity_handle(task_token=task_token).fail(ApplicationError(_KILLED))
    except RPCError as error:
        _LOG.debug("The activity of a killed proxy could not be failed: %s", error)


@contextmanager
def _ignore_not_found() -> Generator[None]:
    try:
        yield
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise


def _read_text(path: Path) -> str:
    with suppress(FileNotFoundError):
        return path.read_text()
    return ""

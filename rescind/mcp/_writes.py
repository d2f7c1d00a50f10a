"""Runs each write as a saga, and turns its outcome into the client's response."""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress

from pydantic_core import to_json
from temporalio.client import WorkflowFailureError, WorkflowHandle
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind import RescindError
from rescind._core.contract._errors import get_cause_message
from rescind.ledger import LedgerError
from rescind.mcp._connection import Connection
from rescind.mcp._recorder import Recorder
from rescind.mcp._records import UpstreamFolder, compute_digest
from rescind.mcp._responses import CallRejected, JsonObject, ToolCall, add_note, build_error, build_text_block
from rescind.mcp._sources import ToolSource
from rescind.mcp._upstream import describe_error
from rescind.mcp._workflows import ChangeInput, ChangeWorkflow
from rescind.mcp._write_guard import Write, WriteGuard

_LOG = logging.getLogger(__name__)

CALL_ID_META_KEY = "claudecode/toolUseId"
"""Identifies a call across resends. Equal arguments never do: a model may mean to repeat a call."""

_MAX_REQUEST_BYTES = 1_500_000
"""The limit for a step's request."""

_MAX_REMEMBERED_CALLS = 100
_APPROVAL_POLL_SECONDS = 0.25
_CANCELLATION_DELAY_SECONDS = 0.5
"""A closed connection also cancels its requests. `finish` follows within this time, and lets those calls complete."""

_NO_EFFECT_FAILURES = ("SagaUndone", "SagaRefused", "ValidationError")
_DO_NOT_REPEAT = "Do not repeat the call."

_ChangeHandle = WorkflowHandle[ChangeWorkflow, JsonObject]


class WriteRunner:
    """The writes of one proxy.

    Args:
        session: Identifies this process in change IDs.
        command: How users invoke the operator commands.
        record_roots: Records the client's roots for a change.
    """

    def __init__(
        self,
        source: ToolSource,
        recorder: Recorder,
        folder: UpstreamFolder,
        guard: WriteGuard,
        *,
        session: str,
        command: str,
        record_roots: Callable[[str], None],
    ) -> None:
        self._source = source
        self._recorder = recorder
        self._folder = folder
        self._guard = guard
        self._session = session
        self._command = command
        self._record_roots = record_roots
        self._by_call_key = OrderedDict[str, Write]()
        self._tasks: dict[Write, asyncio.Task[None]] = {}
        self._is_finishing = False

    async def call(self, call: ToolCall) -> JsonObject:
        """Return the response. A write that was not sent by the call's deadline never will be."""
        write = self._find_or_start(call)
        loop = asyncio.get_running_loop()
        write.waiting_calls += 1
        try:
            await _wait_for_response(write, call.deadline)
        except asyncio.CancelledError:
            loop.call_later(_CANCELLATION_DELAY_SECONDS, self._forward_cancellation, write)
            raise
        finally:
            write.waiting_calls -= 1
            if not (write.is_sent or write.response.done()):
                self._withdraw(write)
        if not write.response.done():
            return _build_pending_error(write.change)
        if isinstance(response := write.response.result(), Exception):
            raise response
        return response

    async def finish(self) -> None:
        """Wait for the writes that were sent, so that their outcome is recorded."""
        self._is_finishing = True
        for write in [write for write in self._tasks if not write.is_sent]:
            self._withdraw(write)
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _find_or_start(self, call: ToolCall) -> Write:
        call_id = call.params.get("_meta", {}).get(CALL_ID_META_KEY)
        # A client sends a call again, with further parameters, when the server has asked for input.
        fields = [call.params.get(name) for name in ("name", "arguments", "inputResponses", "requestState")]
        key = compute_digest(call_id, fields) if call_id else None
        if key and (earlier := self._by_call_key.get(key)) and earlier.may_have_effect:
            return earlier
        params = self._source.plan_write(call)
        if (size := len(to_json(params.request))) > _MAX_REQUEST_BYTES:
            raise CallRejected(
                f"The call was not sent: its arguments have {size} bytes, and at most {_MAX_REQUEST_BYTES} can be "
                "recorded. Split it into smaller calls."
            )
        write = Write(call, self._recorder.describe_wait)
        self._tasks[write] = asyncio.create_task(self._run(write, params, key))
        self._tasks[write].add_done_callback(lambda _: self._tasks.pop(write))
        if key:
            self._by_call_key[key] = write
            if len(self._by_call_key) > _MAX_REMEMBERED_CALLS:
                self._by_call_key.popitem(last=False)
        return write

    def _forward_cancellation(self, write: Write) -> None:
        if not (write.waiting_calls or self._is_finishing):
            write.cancellation.set()

    def _withdraw(self, write: Write) -> None:
        write.respond(_build_refusal(write.describe_wait()))
        self._tasks[write].cancel()

    async def _run(self, write: Write, params: ChangeInput, call_key: str | None) -> None:
        try:
            connection = await self._recorder.connect()
            write.describe_wait = self._guard.scheduler.describe_wait
            async with self._guard.scheduler.admit_request(connection, params.tool):
                response = await self._run_locked(connection, write, params, call_key)
                if write.irreversible_arguments is not None and write.has_failed_cleanly:
                    response = await self._run_irreversibly(connection, write, call_key, refusal=response)
                write.respond(response)
        except Exception as error:  # noqa: BLE001  (every write gets a response)
            if not isinstance(error, RescindError | LedgerError | RPCError | OSError):
                _LOG.exception("A write failed unexpectedly")
            reason = describe_error(error)
            write.respond(
                _build_pending_error(write.change, reason) if write.is_sent else _build_refusal(reason)
            )

    async def _run_irreversibly(
        self, connection: Connection, write: Write, call_key: str | None, *, refusal: JsonObject | Exception
    ) -> JsonObject | Exception:
        """Run a write that was refused because it could not be undone as a second change, if the user allows that."""
        params = self._source.plan_irreversible(write.call)
        if params is None:
            hint = build_text_block(
                "The user can permit such calls with the proxy's option --allow-irreversible."
            )
            return (
                refusal | {"content": [*refusal["content"], hint]} if isinstance(refusal, dict) else refusal
            )
        write.is_sent = write.has_failed_cleanly = False
        return await self._run_locked(connection, write, params, call_key)

    async def _run_locked(
        self, connection: Connection, write: Write, params: ChangeInput, call_key: str | None
    ) -> JsonObject | Exception:
        write.describe_wait = _constant("the ledger does not respond")
        await connection.ledger.gates(self._recorder.prefix, 1)  # the step itself would wait out an outage
        write.describe_wait = _constant(f"Temporal at {connection.backend.address} does not respond")
        if call_key and (response := await self._join_earlier_copy(connection, write, call_key)):
            return response
        write.change = self._folder.make_id(self._session)
        self._record_roots(write.change)
        if call_key:
            self._folder.save_call(call_key, write.change)
        with self._guard.admit(write):
            handle = await connection.client.start_workflow(
                ChangeWorkflow.run,
                params,
                id=self._recorder.prefix + write.change,
                task_queue=self._recorder.task_queue,
                id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
                request_eager_start=True,
            )
            # Only an upstream call can be stopped at the last moment.
            write.is_sent |= not params.is_pre_approved
            write.describe_wait = _constant("the previous state could not be read and stored in time")
            return await self._wait_for_outcome(connection, write, handle)

    async def _join_earlier_copy(
        self, connection: Connection, write: Write, call_key: str
    ) -> JsonObject | Exception | None:
        """Return the outcome of a copy that an earlier process received, unless that had no effect."""
        if (change := self._folder.find_call(call_key)) is None:
            return None
        handle = connection.client.get_workflow_handle(self._recorder.prefix + change, result_type=JsonObject)
        try:
            await connection.describe(handle.id)
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            return None
        write.change = change
        write.is_sent = True
        response = await self._wait_for_outcome(connection, write, handle)
        if write.has_failed_cleanly:
            write.is_sent = write.has_failed_cleanly = False
            return None
        return response

    async def _wait_for_outcome(
        self, connection: Connection, write: Write, handle: _ChangeHandle
    ) -> JsonObject | Exception:
        """Wait until the workflow has closed or needs an approval, for which other writes do not wait."""
        result = asyncio.ensure_future(handle.result())
        try:
            while not (await asyncio.wait([result], timeout=_APPROVAL_POLL_SECONDS))[0]:
                with suppress(LedgerError):
                    if await connection.ledger.gates(f"{connection.namespace_id}/{handle.id}/", 1):
                        write.is_sent = True
                        return self._build_approval_error(connection, write.change, handle.id)
            return self._describe_success(write, result.result())
        except WorkflowFailureError as error:
            return self._describe_failure(connection, write, error, handle.id)
        finally:
            result.cancel()

    def _describe_success(self, write: Write, result: JsonObject) -> JsonObject | Exception:
        reply = write.reply or self._source.format_result(write.call.name, result)
        if reply is None:
            message = f"The call took effect as change {write.change}, but its response was lost."
            return build_error(f"{message} {_DO_NOT_REPEAT}", change=write.change)
        if isinstance(reply, Exception) or reply.get("isError"):
            return reply
        if not result.get("changed"):
            return reply
        caveat = "" if write.irreversible_arguments is None else " It cannot be undone."
        return add_note(reply, f"Recorded as change {write.change}.{caveat}", write.change)

    def _describe_failure(
        self, connection: Connection, write: Write, error: WorkflowFailureError, workflow_id: str
    ) -> JsonObject | Exception:
        reason = self._source.redact(get_cause_message(error))
        reply = write.reply
        if isinstance(error.cause, ApplicationError) and error.cause.type in _NO_EFFECT_FAILURES:
            write.has_failed_cleanly = True
            is_upstream_error = isinstance(reply, Exception) or bool(reply and reply.get("isError"))
            return reply if reply and is_upstream_error else build_error(reason)
        message = (
            f"The outcome of change {write.change} is unknown: {reason.rstrip('.')}. {_DO_NOT_REPEAT} Read the "
            f"current state first. The user can inspect it with `{self._get_command(connection)} show {workflow_id}`."
        )
        if isinstance(reply, dict) and reply.get("isError"):
            return add_note(reply, message, write.change)
        return build_error(message, change=write.change)

    def _build_approval_error(self, connection: Connection, change: str, workflow_id: str) -> JsonObject:
        return build_error(
            f"Change {change} has not run yet: it needs approval, which you cannot give. Ask the user to run "
            f"`{self._get_command(connection)} approve {workflow_id}` in a terminal. {_DO_NOT_REPEAT} It runs "
            "once it is approved, and rescind_history shows its state.",
            change=change,
        )

    def _get_command(self, connection: Connection) -> str:
        """Only `rescind` itself finds the per-user backend."""
        return "rescind" if connection.backend.is_per_user else self._command


async def _wait_for_response(write: Write, deadline: float) -> None:
    """Wait for as long as the call runs. The time allowed for starting it also bounds the recording of its outcome."""
    loop = asyncio.get_running_loop()
    is_reported = False
    allowed = max(deadline - loop.time(), _APPROVAL_POLL_SECONDS)
    while not (await asyncio.wait([write.response], timeout=deadline - loop.time()))[0]:
        deadline = min(write.active_until, loop.time()) + allowed
        if not write.is_sent or deadline <= loop.time():
            return
        if not is_reported:
            _LOG.warning("Change %s is still running. It continues while the client waits.", write.change)
            is_reported = True


def _constant(text: str) -> Callable[[], str]:
    return lambda: text


def _build_refusal(reason: str) -> JsonObject:
    return build_error(f"The call was not sent and is safe to retry. It could not start: {reason}")


def _build_pending_error(change: str, reason: str = "it is still running") -> JsonObject:
    return build_error(
        f"Change {change} is pending: {reason.rstrip('.')}. {_DO_NOT_REPEAT} Call rescind_history with this change "
        "for its state and result.",
        change=change,
    )

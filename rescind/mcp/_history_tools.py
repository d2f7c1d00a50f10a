"""The three tools that the proxy adds. None of them can approve a step or resolve one for an operator."""

import asyncio
import json
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC
from typing import Annotated, Self

from pydantic import BaseModel, Field, ValidationError, model_validator

from rescind import RecordState, RescindError
from rescind._core.protocol._status import SagaStatus
from rescind.history import MAX_CHANGES, Change, HistoryQuery, fetch_changes
from rescind.ledger import LedgerError
from rescind.mcp._clients import ClientIndex
from rescind.mcp._connection import Connection
from rescind.mcp._inspector import Inspector
from rescind.mcp._recorder import Recorder
from rescind.mcp._records import CHANGE_ID_PATTERN, BackendRecord, UpstreamFolder, compute_digest, get_session
from rescind.mcp._responses import CallRejected, JsonObject, ToolCall, build_result, shorten
from rescind.mcp._scheduler import Scheduler
from rescind.mcp._selection import UndoRejected, UndoRequest, fetch_effect
from rescind.mcp._sources import ToolSource
from rescind.mcp._undo_run import UndoRun, UndoStopped
from rescind.mcp._upstream import describe_error
from rescind.mcp._windows import register_session
from rescind_dev.client_process import identify_client_process

_MAX_LISTED_CHECKPOINTS = 20
_MAX_RESULT_CHARS = 20_000

ChangeId = Annotated[str, Field(pattern=f"^{CHANGE_ID_PATTERN}$")]


class _Arguments(BaseModel, extra="forbid", strict=True):
    """Rejects unknown arguments: a mistyped `dry_run` must not become a real undo."""


class HistoryArguments(_Arguments):
    """List the recorded changes to this server, newest first, including those of earlier sessions."""

    limit: int = Field(default=20, ge=1, le=MAX_CHANGES)
    before: ChangeId | None = Field(
        default=None, description="For the next page: the value of `next_before`."
    )
    change: ChangeId | None = Field(default=None, description="Show only this change, with its result.")


class CheckpointArguments(_Arguments):
    """Mark the current point in the history for rescind_undo. Optional: any change can be undone by its ID."""

    name: str | None = Field(
        default=None,
        min_length=1,
        max_length=100,
        description="Replaces an earlier checkpoint with this name.",
    )


class UndoArguments(_Arguments):
    """Undo the given changes, or all since a checkpoint or time on every server of this client, newest first.

    A change that cannot be undone or whose data was edited later is kept, with the older changes to the same resource.
    Repeating the call is harmless.
    """

    changes: list[ChangeId] | None = Field(default=None, description="Change IDs from rescind_history.")
    since: str | None = Field(
        default=None,
        description="A checkpoint or its name, an age (30m, 2h, 7d) or an ISO 8601 time (UTC unless it has an offset).",
    )
    dry_run: bool = Field(default=False, description="Only show the diffs and conflicts.")

    @model_validator(mode="after")
    def _require_one_selection(self) -> Self:
        if bool(self.changes) == bool(self.since):
            raise ValueError("give either `changes` or `since`")
        return self


def _define_tool(name: str, model: type[_Arguments], *, is_read_only: bool) -> JsonObject:
    """Flatten optional fields, because some model providers reject `anyOf`."""
    schema = model.model_json_schema()
    properties = dict[str, JsonObject]()
    for field, definition in schema["properties"].items():
        merged = definition | definition.get("anyOf", [{}])[0]
        properties[field] = {
            key: value for key, value in merged.items() if key not in ("anyOf", "title") and value is not None
        }
    return {
        "name": name,
        "description": " ".join(schema["description"].split()),
        "inputSchema": {"type": "object", "properties": properties, "additionalProperties": False},
        "annotations": {"readOnlyHint": is_read_only, "destructiveHint": not is_read_only},
    }


DEFINITIONS = (
    _define_tool("rescind_history", HistoryArguments, is_read_only=True),
    _define_tool("rescind_checkpoint", CheckpointArguments, is_read_only=True),
    _define_tool("rescind_undo", UndoArguments, is_read_only=False),
)
NAMES = frozenset(definition["name"] for definition in DEFINITIONS)


class HistoryTools:
    """Serves `rescind_history`, `rescind_checkpoint` and `rescind_undo` for one session."""

    def __init__(
        self,
        source: ToolSource,
        recorder: Recorder,
        folder: UpstreamFolder,
        scheduler: Scheduler,
        *,
        session: str,
        client_name: str,
    ) -> None:
        self._source = source
        self._recorder = recorder
        self._folder = folder
        self._registration = register_session(folder, session, client_name, identify_client_process())
        self._inspector = Inspector(source, recorder, scheduler, folder.directory)
        recorder.activities.append(self._inspector.serve)
        recorder.on_connect.append(self._save_backend)
        self._session = session
        self._reversible_tools = {tool.name for tool in source.tools if tool.is_reversible}
        self._calls: dict[str, str] = {}
        self._undos: dict[asyncio.Task[JsonObject], UndoRun] = {}

    async def call(self, call: ToolCall) -> JsonObject:
        """Return the result. The call's deadline limits the wait for the backend and for earlier writes."""
        if call.name == "rescind_checkpoint":
            return self._create_checkpoint(_parse(CheckpointArguments, call))
        if call.name == "rescind_undo":
            return await self._start_undo(_parse(UndoArguments, call), call)
        arguments = _parse(HistoryArguments, call)
        async with self._connect(call.deadline, "The history cannot be read") as connection:
            return build_result(await self._list_history(connection, arguments))

    async def finish(self) -> None:
        """End running undos after their current change."""
        self._registration.close()
        for run in self._undos.values():
            run.stop()
        await asyncio.gather(*self._undos, return_exceptions=True)

    def _save_backend(self, connection: Connection) -> None:
        ledger = None if connection.backend.is_per_user else compute_digest(connection.backend.ledger_dsn)
        self._folder.save_backend(
            self._session, BackendRecord(namespace_id=connection.namespace_id, ledger=ledger)
        )

    @asynccontextmanager
    async def _connect(self, deadline: float, failure: str) -> AsyncGenerator[Connection]:
        reason = None
        try:
            async with asyncio.timeout_at(deadline):
                connection = await self._recorder.connect()
                reason = "the ledger does not respond"
                yield connection
        except TimeoutError:
            raise CallRejected(
                f"{failure}: {reason or self._recorder.describe_wait()}. Retry later."
            ) from None
        except (RescindError, LedgerError) as error:
            raise CallRejected(f"{failure}: {describe_error(error)}") from None

    def _create_checkpoint(self, arguments: CheckpointArguments) -> JsonObject:
        checkpoint = self._folder.make_id(self._session, is_checkpoint=True)
        name = arguments.name
        if name is None:
            return build_result({"checkpoint": checkpoint})
        earlier = self._list_checkpoints().get(name)
        self._folder.save_checkpoint(name, checkpoint)
        return build_result(
            {"checkpoint": checkpoint, "name": name} | ({"replaced": earlier} if earlier else {})
        )

    def _list_checkpoints(self) -> dict[str, str]:
        index = ClientIndex(self._folder.directory)
        return index.list_checkpoints([index.get_client(self._session)], self._folder.upstream_id)

    async def _list_history(self, connection: Connection, arguments: HistoryArguments) -> JsonObject:
        selected = (arguments.change,) if arguments.change else None
        query = HistoryQuery(
            prefix=self._recorder.prefix, changes=selected, before=arguments.before, limit=arguments.limit
        )
        page = await fetch_changes(connection.ledger, connection.namespace_id, query)
        entries = await self._describe_changes(connection, page.changes)
        if not arguments.before:
            waiting = await self._list_pending_approvals(connection)
            entries |= {name: entry for name, entry in waiting.items() if arguments.change in (None, name)}
        if arguments.change and not entries:
            raise CallRejected(f"There is no change {arguments.change}: it never ran, or it was purged.")
        if arguments.change and page.changes:
            entries[arguments.change] |= await self._fetch_result(connection, page.changes[0])
        checkpoints = list(self._list_checkpoints().items())[:_MAX_LISTED_CHECKPOINTS]
        return {
            "changes": [entries[name] for name in sorted(entries, reverse=True)],
            "next_before": page.changes[-1].id if page.has_more else None,
            "checkpoints": dict(checkpoints),
            "session": self._session,
            "server": self._source.identity.upstream_id,
        }

    async def _describe_changes(
        self, connection: Connection, changes: Sequence[Change]
    ) -> dict[str, JsonObject]:
        """Describe changes with their arguments. A step's summary leaves out long ones, including most paths."""
        prefix = f"{connection.namespace_id}/{self._recorder.prefix}"
        missing = [change.id for change in changes if change.id not in self._calls]
        for listed in (
            await connection.ledger.list_changes(prefix, len(missing), ids=missing) if missing else ()
        ):
            is_complete = listed.effects[-1].request is not None  # a listing leaves out large requests
            effect = ((not is_complete and await connection.ledger.show(listed.id)) or listed).effects[-1]
            if isinstance(effect.request, dict):
                change_id = listed.id.removeprefix(prefix).partition("/")[0]
                self._calls[change_id] = self._source.describe_call(effect.tool, effect.request)
        return {change.id: self._describe_change(change) for change in changes}

    def _describe_change(self, change: Change) -> JsonObject:
        step = change.report.steps[-1]
        never_ran = step.state is RecordState.ABSENT or not step.changed
        entry = {
            "id": change.id,
            "time": change.started.astimezone(UTC).isoformat(timespec="seconds"),
            "session": get_session(change.id),
            "call": self._calls.get(change.id, step.summary),
            "state": "no effect" if never_ran and change.state == "undone" else change.state,
            "status": change.report.status.value,
            "reversible": step.tool in self._reversible_tools,
        }
        # A step keeps the error of an earlier attempt even after it has been undone.
        error = None if entry["state"] == "undone" else step.error
        detail = (step.restoration and step.restoration.detail) or error
        optional = {
            "grade": step.restoration and step.restoration.grade.value,
            "detail": detail and self._source.redact(detail),
        }
        return entry | {name: value for name, value in optional.items() if value}

    async def _list_pending_approvals(self, connection: Connection) -> dict[str, JsonObject]:
        """Describe the changes that wait for approval, which have no step in the ledger yet."""
        prefix = f"{connection.namespace_id}/{self._recorder.prefix}"
        entries = dict[str, JsonObject]()
        for approval in await connection.ledger.gates(prefix, MAX_CHANGES):
            change = approval.saga.removeprefix(prefix).partition("/")[0]
            tool = approval.shown.get("tool") if isinstance(approval.shown, dict) else None
            entries[change] = {
                "id": change,
                "time": approval.asked.astimezone(UTC).isoformat(timespec="seconds"),
                "session": get_session(change),
                "call": tool,
                "state": "waiting for approval",
                "status": SagaStatus.WAITS_FOR_APPROVAL.value,
                "reversible": tool in self._reversible_tools,
            }
        return entries

    async def _fetch_result(self, connection: Connection, change: Change) -> JsonObject:
        effect = await fetch_effect(connection.ledger, connection.namespace_id, change)
        if effect is None or not isinstance(effect.result, dict):
            return {}
        reply = self._source.format_result(effect.tool, effect.result)
        text = str(reply) if isinstance(reply, Exception) else json.dumps(reply, ensure_ascii=False)
        return {"result": shorten(text, _MAX_RESULT_CHARS)} if reply else {}

    async def _start_undo(self, arguments: UndoArguments, call: ToolCall) -> JsonObject:
        """Run the undo in a task that outlives the request once it has begun, because many clients stop waiting."""
        async with self._connect(call.deadline, "Nothing was undone") as connection:
            run = UndoRun(
                connection.client,
                connection.ledger,
                connection.backend.ledger_dsn,
                connection.namespace_id,
                self._folder.directory,
                local=self._inspector,
            )
        undo = asyncio.create_task(self._undo(run, arguments, call))
        self._undos[undo] = run
        undo.add_done_callback(self._undos.pop)
        try:
            await asyncio.wait([undo])
        finally:
            if not run.has_begun:
                undo.cancel()
        return undo.result()

    async def _undo(self, run: UndoRun, arguments: UndoArguments, call: ToolCall) -> JsonObject:
        async def report(done: int, total: int, message: str) -> None:
            if call.on_progress:
                with suppress(Exception):  # the client may have gone
                    await call.on_progress(done, total, message)

        try:
            async with run.prepare(self._build_request(arguments), call.deadline, report):
                if not arguments.dry_run:
                    await run.execute(who=f"MCP session {self._session}", why="rescind_undo")
        except (UndoRejected, UndoStopped) as error:
            raise CallRejected(str(error)) from None
        return build_result(run.summarize(), is_error=not (run.is_complete or arguments.dry_run))

    def _build_request(self, arguments: UndoArguments) -> UndoRequest:
        index = ClientIndex(self._folder.directory)
        upstream = self._folder.upstream_id
        if arguments.since:
            return index.select_for_session(arguments.since, self._session, upstream)
        return index.select_changes(
            arguments.changes or (), client=index.get_client(self._session), upstream=upstream
        )


def _parse[ArgumentsT: BaseModel](model: type[ArgumentsT], call: ToolCall) -> ArgumentsT:
    try:
        return model.model_validate(call.arguments)
    except ValidationError as error:
        problems = (
            f"{'.'.join(map(str, item['loc'])) or 'arguments'}: {item['msg']}" for item in error.errors()
        )
        raise CallRejected(
            f"Invalid arguments; nothing was changed: {shorten('; '.join(problems), 1000)}"
        ) from None

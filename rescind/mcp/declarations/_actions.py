"""Runs the reads and undo actions of one rule."""

import asyncio
import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any, Protocol

import mcp_types
from mcp import MCPError
from pydantic import JsonValue

from rescind.mcp.declarations._commands import build_command, run_command
from rescind.mcp.declarations._expressions import (
    EvaluationError,
    Scope,
    fill_template,
    find_variables,
    is_truthy,
)
from rescind.mcp.declarations._functions import hash_text, to_canonical_json
from rescind.mcp.declarations._grammar import Action, Read
from rescind.mcp.declarations._loader import Declaration
from rescind.mcp.declarations._local import LOCAL_OPERATIONS
from rescind.mcp.declarations._models import BeforeImage, Digests, describe_invalid_arguments

_LOST_RESPONSE_CODES = (mcp_types.CONNECTION_CLOSED, mcp_types.REQUEST_TIMEOUT)

_DIGEST_CHARS = 16
"""Short enough for an operator to copy."""

_EVALUATED_KEYS = {"arguments", "run", "select", "each"}

_MAX_RESOURCES = 100
_MAX_SEGMENTS = 32
"""Each segment of each resource briefly takes an entry in PostgreSQL's shared lock table."""


class ToolCaller(Protocol):
    """A connection to an MCP server, such as `mcp.Client`. It must not resend a call whose response was lost."""

    async def call_tool(self, name: str, arguments: dict[str, Any], /) -> mcp_types.CallToolResult:
        """Call one of the server's tools."""
        ...


class ErrorResponse(Exception):
    """The server or a command reported an error. On its own, this does not show that nothing changed."""

    def __init__(
        self, message: str, *, tool: str = "", reply: Any = None, error: dict[str, Any] | None = None
    ) -> None:
        super().__init__(message)
        self.tool = tool
        self.reply = reply
        self.error = error


@dataclass(frozen=True)
class Response:
    """A successful response: its value and text for expressions, and a tool's whole `CallToolResult` as JSON."""

    value: JsonValue
    text: str | None = None
    reply: dict[str, Any] | None = None


@dataclass(frozen=True)
class PreparedAction:
    """An action whose expressions have been evaluated and whose arguments are valid."""

    tool: str | None = None
    local: str | None = None
    arguments: dict[str, Any] = field(default_factory=dict[str, Any])
    command: list[str] = field(default_factory=list[str])
    cwd: str | None = None


class ActionRunner:
    """Evaluates and runs the actions of one tool's rule."""

    def __init__(
        self,
        declaration: Declaration,
        name: str,
        server: ToolCaller,
        *,
        is_local: bool,
        cwd: str,
        data_id: str = "",
    ) -> None:
        self.declaration = declaration
        self.name = name
        self.rule = declaration.file.tools[name]
        self._server = server
        self._is_local = is_local
        self._cwd = cwd
        self._data_id = data_id
        self.state_reads = declaration.file.get_state_reads(name)
        reads = self.rule.model_dump(
            include={"before", "state", "find", "added_arguments"},
            exclude={"state": {"__all__": {"if_changed"}}},
            exclude_defaults=True,
        )
        settings = declaration.file.server.model_dump(include={"unordered", "cwd"}, exclude_defaults=True)
        self.reads_digest = hash_text(to_canonical_json([reads, settings]))

    @cached_property
    def is_state_searched(self) -> bool:
        """Whether the state is found by a search, so that an edited resource can look like a deleted one."""
        reads = [read for read in self.state_reads.values() if not read.is_computed]
        return bool(reads) and all(
            read is self.rule.find or "key" in find_variables(read.model_dump(include=_EVALUATED_KEYS))
            for read in reads
        )

    def build_scope(self, request: JsonValue, key: str, image: BeforeImage | None = None) -> dict[str, Any]:
        """Return the variables of a call's expressions."""
        before = image.once | image.state if image else {}
        values = dict(self.declaration.variables)
        return {"request": request, "key": key, "vars": values, "cwd": self._cwd, "before": before}

    def fill(self, template: JsonValue, scope: Scope) -> Any:
        """Replace each expression with its result."""
        return fill_template(template, scope, self.declaration.unchecked[self.name])

    def is_enabled(self, action: Action, scope: Scope) -> bool:
        """Return whether the action's `when` holds."""
        return action.when is None or is_truthy(self.fill(action.when, scope))

    def digest_state(self, state: Mapping[str, JsonValue]) -> Digests:
        """Return the digests by which states are compared."""
        is_unordered = self.declaration.file.server.unordered
        return {
            name: hash_text(to_canonical_json(_sort_lists(value) if is_unordered else value))[:_DIGEST_CHARS]
            for name, value in state.items()
        }

    def fill_names(self, templates: Sequence[str], scope: Scope) -> list[str]:
        """Evaluate resource names. An expression can give a list of them, or null."""
        return list(_iter_names(self.fill(list(templates), scope)))

    def _list_resources(self, scope: Scope) -> list[list[str]]:
        """Name what the call changes. Servers on this machine share absolute paths, but no other names."""
        if templates := self.rule.conflicts_on or self.rule.acts_on:
            names = self.fill_names(templates, scope)
        else:
            names = [
                hash_text(
                    to_canonical_json([vars(self.prepare(read, scope)) if not read.each else read.each])
                )
                for read in self.state_reads.values()
                if (read.tool or read.run or (read.local and self._is_local)) and self.is_enabled(read, scope)
            ]
        paths = {
            ("" if name.startswith("/") and self._is_local else self._data_id, *filter(None, name.split("/")))
            for name in names
        }
        depth = _MAX_SEGMENTS
        while len(parents := {path[:depth] for path in paths}) > _MAX_RESOURCES:
            depth -= 1
        return [[self.declaration.name, *path] for path in sorted(parents)]

    async def take_image(self, scope: Scope) -> BeforeImage:
        """Run the reads of `before` and `state`."""
        once: dict[str, JsonValue] = {}
        for name, read in self.rule.before.items():
            once[name] = await self.read(read, {**scope, "before": once})
        state = await self.read_state({**scope, "before": once})
        return BeforeImage(
            version=self.declaration.version,
            key=scope["key"],
            reads=self.reads_digest,
            once=once,
            state=state,
            digests=self.digest_state(state),
            resources=self._list_resources({**scope, "before": once | state, "state": state}),
        )

    async def read_state(self, scope: Scope) -> dict[str, JsonValue]:
        """Run the reads of `state`."""
        state: dict[str, JsonValue] = {}
        for name, read in self.state_reads.items():
            state[name] = await self.read(read, {**scope, "state": state})
        return state

    async def read(self, read: Read, scope: Scope) -> Any:
        """Return a read's value, which is None if the read is disabled or reports absence."""
        if not self.is_enabled(read, scope):
            return None
        if read.each is None:
            return await self._read_once(read, scope)
        items: JsonValue = self.fill(read.each, scope)
        if not isinstance(items, list | None):
            raise EvaluationError(f"the declaration's expression {read.each!r} did not give a list")
        return [
            {"item": item, "value": await self._read_once(read, {**scope, "item": item})}
            for item in items or ()
        ]

    async def _read_once(self, read: Read, scope: Scope) -> Any:
        if read.is_computed:
            return self.fill(read.select, scope)
        if read.local and not self._is_local:
            return None
        try:
            response = await self.perform(self.prepare(read, scope))
        except ErrorResponse as error:
            if str(error).startswith(tuple(read.absent)):  # a prefix, because the rest can quote the request
                return None
            raise
        return self.fill(read.select, {**scope, "value": response.value, "text": response.text})

    def prepare(self, action: Action, scope: Scope) -> PreparedAction:
        """Evaluate an action without running it, or raise `EvaluationError`."""
        if action.run:
            command = build_command(action.run, lambda template: self.fill(template, scope))
            cwd = self.fill(self.declaration.file.server.cwd or "$cwd", scope)
            if not isinstance(cwd, str) or not cwd:
                raise EvaluationError("the declaration's server.cwd did not give a directory")
            return PreparedAction(command=command, cwd=cwd)
        if action.local and not self._is_local:
            raise EvaluationError(f"{action.local} changes local files, but the server is remote")
        source = LOCAL_OPERATIONS[action.local] if action.local else self.declaration.tools[str(action.tool)]
        arguments = _omit_missing(source.input_schema, self.fill(action.arguments, scope))
        if problem := describe_invalid_arguments(source.input_schema, arguments):
            raise EvaluationError(
                f"the declaration gave {action.tool or action.local} invalid arguments: {problem}"
            )
        return PreparedAction(tool=action.tool, local=action.local, arguments=arguments)

    async def perform(self, action: PreparedAction) -> Response:
        """Run an action, or raise `ErrorResponse`."""
        if action.tool:
            return await self.call_tool(action.tool, action.arguments)
        if action.local:
            operation = LOCAL_OPERATIONS[action.local]
            call = partial(operation.function, **action.arguments)
            try:
                value: JsonValue = call() if operation.is_quick else await asyncio.to_thread(call)
            except OSError as error:
                raise ErrorResponse(str(error)) from None
            return Response(value)
        succeeded, output = await run_command(action.command, action.cwd)
        if not succeeded:
            raise ErrorResponse(output)
        return Response(output, output)

    async def call_tool(self, name: str, arguments: dict[str, Any]) -> Response:
        """Call the server. Raise `ErrorResponse` if it responds with an error; other errors mean no response."""
        try:
            result = await self._server.call_tool(name, arguments)
        except MCPError as error:
            if error.code in _LOST_RESPONSE_CODES:
                raise
            raise ErrorResponse(
                error.message, error=error.error.model_dump(mode="json", exclude_none=True)
            ) from None
        text = "\n".join(block.text for block in result.content if isinstance(block, mcp_types.TextContent))
        reply = result.model_dump(mode="json", by_alias=True, exclude_unset=True)
        if result.is_error:
            raise ErrorResponse(text or f"{name} failed without a message", tool=name, reply=reply)
        return Response(
            _parse_text(text) if result.structured_content is None else result.structured_content, text, reply
        )


def _parse_text(text: str) -> JsonValue:
    """Parse objects and arrays only. A text such as `1.0` or `null` must be restored as it was."""
    try:
        value: JsonValue = json.loads(text, parse_constant=str)
    except ValueError, RecursionError:
        return text
    return value if isinstance(value, dict | list) else text


def _omit_missing(schema: Mapping[str, Any], arguments: dict[str, Any]) -> dict[str, Any]:
    """Leave out optional arguments that are null, unless the server accepts null for them."""
    properties = schema.get("properties", {})
    required = schema.get("required", ())
    definitions = {key: schema[key] for key in ("$defs", "definitions") if key in schema}
    return {
        name: value
        for name, value in arguments.items()
        if value is not None
        or name in required
        or not describe_invalid_arguments({**definitions, "allOf": [properties.get(name, {})]}, None)
    }


def _iter_names(value: JsonValue) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from _iter_names(item)
    elif value is not None:
        yield str(value)


def _sort_lists(value: JsonValue) -> JsonValue:
    if isinstance(value, list):
        return sorted(map(_sort_lists, value), key=to_canonical_json)
    return {name: _sort_lists(member) for name, member in value.items()} if isinstance(value, dict) else value

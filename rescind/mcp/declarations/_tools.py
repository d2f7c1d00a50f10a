"""Builds ordinary Rescind tools from a declaration and a connection to its server."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Repeat, Restoration, Retries, Risk, Tool, Unknown
from rescind._core.ledger._views import EffectView
from rescind.evidence import Refused
from rescind.mcp.declarations._actions import ActionRunner, ErrorResponse, ToolCaller
from rescind.mcp.declarations._loader import Declaration
from rescind.mcp.declarations._models import (
    DeclaredRequest,
    DeclaredResult,
    create_request_type,
    create_result_type,
    get_resources,
)
from rescind.mcp.declarations._names import to_tool_name
from rescind.mcp.declarations._preview import UndoPreview, UndoSimulation
from rescind.mcp.declarations._write import NO_DEADLINE, DeclaredWrite, Guard, ProxyHooks, limit_size

_RETRIES = Retries(maximum_attempts=5, initial_interval=timedelta(milliseconds=200))
"""Three seconds of backoff, so that a user who waits in a chat learns of a failure."""


class DeclaredTools:
    """The tools of a declaration. Iterate over them, or index them by the server's name for a tool.

    A plan refers to a response as `STEP.value.FIELD`, which is checked against the tool's output schema. Add
    `otherwise` if there is no schema, or if the plan should survive a lost response, after which `value` is that of
    `find` or null. A response above 600 kB is left out of the step's result.

    Args:
        declaration: The result of `load_declaration` or `find_bundled_declaration`.
        server: A connection that stays open for as long as the tools are used.
        is_local: Whether the server runs on this machine. If not, `local` reads return null.
        cwd: The server's working directory. Defaults to that of this process.
        data_id: Names the server's data, such as its account. It separates the resource names of servers that have
            the same declaration, and is each write's `system`: a worker with another `data_id` does not undo it.
        transparent: Behave like the server: accept arguments that its schema does not list unless it forbids them,
            and return an error response that changed nothing as a result with `changed=False`.
        guard: Awaited just before each attempt of a write is sent. It may raise `rescind.evidence.Refused`.
        proxy: For `rescind mcp` only. Connects each write to the client that waits for it.
    """

    def __init__(
        self,
        declaration: Declaration,
        server: ToolCaller,
        *,
        is_local: bool = True,
        cwd: str | os.PathLike[str] | None = None,
        data_id: str = "",
        transparent: bool = False,
        guard: Guard | None = None,
        proxy: ProxyHooks | None = None,
    ) -> None:
        # The comparison of states assumes one writer, so writes, lookups and compensations share one lock.
        lock = asyncio.Lock()
        directory = str(Path(cwd or ".").absolute())
        self._tools: dict[str, Tool[Any, DeclaredResult]] = {}
        self._writes: dict[str, DeclaredWrite] = {}
        for name, rule in declaration.file.tools.items():
            runner = ActionRunner(
                declaration, name, server, is_local=is_local, cwd=directory, data_id=data_id
            )
            builder = _ToolBuilder(runner, data_id, is_strict=not transparent)
            if rule.reads:
                self._tools[name] = builder.build_read()
            else:
                write = DeclaredWrite(
                    runner,
                    builder.result_type,
                    lock=lock,
                    guard=guard,
                    transparent=transparent,
                    proxy=proxy,
                )
                self._tools[name] = builder.build_write(write)
                self._writes[builder.name] = write

    def __getitem__(self, name: str) -> Tool[Any, DeclaredResult]:
        """Return the tool that the server calls `name`, or raise `KeyError`."""
        return self._tools[name]

    def __contains__(self, name: object) -> bool:
        return name in self._tools

    def __iter__(self) -> Iterator[Tool[Any, DeclaredResult]]:
        return iter(self._tools.values())

    async def preview_undo(self, effects: Iterable[EffectView]) -> list[UndoPreview]:
        """Predict the undo of each ledger record, given newest first. Only reads from the server."""
        simulation = UndoSimulation()
        return [await simulation.preview(self._writes.get(effect.tool), effect) for effect in effects]


class _ToolBuilder:
    def __init__(self, runner: ActionRunner, data_id: str, *, is_strict: bool) -> None:
        self._data_id = data_id
        self._runner = runner
        self._rule = runner.rule
        self._declaration = runner.declaration
        self.name = to_tool_name(self._declaration.name, self._rule.name or runner.name)
        self._type_name = self.name.title().replace("_", "").replace(".", "")
        self._request: Any = self._create_request_type(is_strict=is_strict)
        self.result_type = create_result_type(
            f"{self._type_name}Result", self._declaration.tools[runner.name].output_schema
        )
        self._call: Any = Call[self._request]  # type: ignore[name-defined]  # known only at run time

    def _create_request_type(self, *, is_strict: bool) -> type[DeclaredRequest]:
        listed = self._declaration.tools[self._runner.name].input_schema
        schema = self._declaration.hide_added_arguments(self._runner.name, dict(listed))
        if is_strict and not schema.keys() & {"allOf", "anyOf", "oneOf", "$ref"}:
            schema.setdefault("additionalProperties", False)
        return create_request_type(self._type_name, schema)

    def build_read(self) -> Tool[Any, DeclaredResult]:
        async def read(call: Call[Any]) -> DeclaredResult:
            try:
                response = await self._runner.call_tool(
                    self._runner.name, call.request.model_dump(mode="json")
                )
            except ErrorResponse as error:
                raise Refused(str(error)) from None
            return self.result_type(changed=False, value=response.value, reply=limit_size(response.reply))

        timeout = timedelta(seconds=self._rule.timeout)
        return self._build_tool(read, "", read_only=True, risk=Risk.LOW, timeout=timeout)

    def build_write(self, write: DeclaredWrite) -> Tool[Any, DeclaredResult]:
        rule = self._rule
        server = self._declaration.file.server
        fields = self._request.model_fields
        delay = server.max_provider_delay
        options: dict[str, Any] = {
            "risk": Risk(rule.risk or ("medium" if rule.undo else "high")),
            **({} if delay is None else {"max_provider_delay": timedelta(seconds=delay)}),
            "timeout": timedelta(seconds=rule.timeout) if write.has_deadline else NO_DEADLINE,
            "undo_timeout": timedelta(seconds=rule.timeout),
            "retries": _RETRIES,
            "undo_retries": _RETRIES,
            "upgrade": _keep_stored_step if self._declaration.version > 1 else None,
            "resolve_resources": get_resources,
            "system": self._name_system if self._data_id else None,
            "acts_on": tuple(
                f"{self._declaration.name}/{{{field}}}"
                for field in fields
                if f"$request.{field}" in rule.acts_on
            ),
        }
        if rule.undo:
            receipt: Any = Receipt[self._request, self.result_type]  # type: ignore[name-defined]  # as above
            options["compensate"] = self._define_activity("undo", write.compensate, receipt, Restoration)
        if rule.state or rule.find:
            returns = Applied[self.result_type] | Absent | Unknown  # type: ignore[name-defined]  # as above
            options["lookup"] = self._define_activity("lookup", write.lookup, self._call, returns)
            options["absence_only_lookup"] = not (rule.applied or rule.find)
            options["repeat"] = Repeat.LOOKED_UP if server.synchronous else Repeat.NEVER
        undo = " The undo runs the declared compensation." if rule.undo else " It cannot be undone."
        return self._build_tool(write.forward, undo, is_reversible=bool(rule.undo), **options)

    def _name_system(self, _request: object) -> str:
        return self._data_id

    def _build_tool(
        self, forward: Callable[[Any], Awaitable[DeclaredResult]], note: str, **options: Any
    ) -> Tool[Any, DeclaredResult]:
        description = (self._declaration.tools[self._runner.name].description or "").strip()
        tool: Tool[Any, DeclaredResult] = Tool(
            name=self.name,
            description=f"{description or f'Calls {self._runner.name}.'}{note}",
            forward=self._define_activity("call", forward, self._call, self.result_type),
            version=self._declaration.version,
            **options,
        )
        return tool

    def _define_activity(
        self, role: str, method: Callable[[Any], Awaitable[Any]], parameter: object, returns: object
    ) -> Callable[[Any], Awaitable[Any]]:
        async def run(argument: Any) -> Any:
            return await method(argument)

        run.__annotations__ = {"argument": parameter, "return": returns}  # `Tool` reads its types from these
        return activity.defn(name=f"{self.name}.{role}")(run)


def _keep_stored_step(_: int, stored: dict[str, Any]) -> dict[str, Any]:
    """Leave the decision to the lookup and the compensation, which compare the reads of both versions."""
    return stored

"""What all agents and toolsets of one saga share: counters, savepoints and the order of calls.

Frameworks rebuild toolsets and turn a sub-agent's exception into text, so neither a toolset nor an exception can carry
a limit or the decision to give up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, TypeAlias
from weakref import WeakKeyDictionary

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind._core.contract._tool import AnyTool
from rescind._core.saga._savepoint import Mark
from rescind._core.saga._state import (
    SagaContext,
    SagaExtension,
    SavepointScope,
    get_savepoint_scope,
    step_listener,
)

_Failure: TypeAlias = tuple[ApplicationError, SavepointScope | None]

_steps_by_saga = WeakKeyDictionary[SagaContext, set[str]]()


@dataclass(frozen=True, slots=True, init=False)
class Limits:
    """Limits on an agent's actions. Calls and rollbacks are counted per saga, across all of its agents and toolsets.

    Attributes:
        calls: Maximum number of tool calls. Exceeding it undoes the saga.
        returns: Maximum number of rollbacks to a savepoint and undos of turns. Set it with `max_rollbacks`.
        keep: Tools whose steps the model may not undo: any `Tool`, or the name of one of the agent's.
        heard: Maximum size in bytes of one tool output sent to the model. Set it with `max_output_bytes`.
    """

    calls: int = 100
    returns: int = 5
    keep: Collection[str | AnyTool] = ()
    heard: int = 4_000

    def __init__(
        self,
        calls: int = 100,
        returns: int = 5,
        keep: Collection[str | AnyTool] = (),
        heard: int = 4_000,
        *,
        max_rollbacks: int | None = None,
        max_output_bytes: int | None = None,
    ) -> None:
        object.__setattr__(self, "calls", calls)
        object.__setattr__(self, "keep", keep)
        # The newer names take precedence, because `dataclasses.replace` always passes the field names as well.
        object.__setattr__(self, "returns", returns if max_rollbacks is None else max_rollbacks)
        object.__setattr__(self, "heard", heard if max_output_bytes is None else max_output_bytes)


class CallScheduler:
    """Runs calls concurrently, except those that need exclusive access or share a resource."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._running: dict[object, Collection[str]] = {}

    async def run(
        self, call: Callable[[], Awaitable[str]], *, alone: bool, resources: Collection[str] = ()
    ) -> str:
        """Run the call once the earlier calls that it must follow have finished."""
        async with self._lock:  # an exclusive call holds the lock until it finishes
            if alone:
                await workflow.wait_condition(lambda: not self._running)
                return await call()
            earlier = [other for other, used in self._running.items() if _have_overlap(resources, used)]
            self._running[ticket := object()] = resources
        try:
            if earlier:
                await workflow.wait_condition(lambda: not any(other in self._running for other in earlier))
            return await call()
        finally:
            del self._running[ticket]


def _have_overlap(first: Collection[str], second: Collection[str]) -> bool:
    """Return whether a path is equal to another, or is its parent or child."""
    return any(f"{a}/".startswith(f"{b}/") or f"{b}/".startswith(f"{a}/") for a in first for b in second)


@dataclass
class AgentState(SagaExtension):
    """The state of a saga's agents.

    Attributes:
        saga: The saga ID.
        failures: Why agents gave up, each with its savepoint.
        limits: The first limits that a toolset was given. They apply to toolsets that have none.
        kept_tools: The tools that any toolset's limits keep.
        savepoints: The positions by name, oldest first.
        denied: The tool names and requests whose approval was denied.
        last_failure_at: The saga's number of model requests when a call last failed, or None.
        toolset_count: The number of toolsets that were created.
        graph_calls: The toolset of each graph's `tools` node.
    """

    saga: str
    failures: list[_Failure] = field(default_factory=list[_Failure])
    limits: Limits | None = None
    kept_tools: set[str] = field(default_factory=set[str])
    savepoints: dict[str, Mark] = field(default_factory=dict[str, Mark])
    denied: set[tuple[str, bytes]] = field(default_factory=set[tuple[str, bytes]])
    call_count: int = 0
    rollback_count: int = 0
    savepoint_count: int = 0
    last_failure_at: int | None = None
    toolset_count: int = 0
    graph_calls: dict[object, Any] = field(default_factory=dict[object, Any])
    scheduler: CallScheduler = field(default_factory=CallScheduler)

    def add_limits(self, limits: Limits | None) -> None:
        """Take note of a toolset's limits."""
        if limits:
            self.limits = self.limits or limits
            self.kept_tools.update(tool if isinstance(tool, str) else tool.name for tool in limits.keep)

    def raise_if_stopped(self) -> None:
        """Raise the error with which an agent gave up, in case its framework caught it or turned it into text.

        In a savepoint it stops only that savepoint's tasks, and the savepoint's rollback clears it.
        """
        for error, innermost in self.failures:
            scope, current = innermost, get_savepoint_scope(self.saga)
            while scope and scope.exited:
                scope = scope.outer
            while current and current is not scope:
                current = current.outer
            if current is scope and not (scope and scope.is_rolled_back):
                raise error

    def clear_stop(self) -> None:
        """See base class."""
        self.failures.clear()


def ensure_agent_state(context: SagaContext) -> AgentState:
    """Return the state of a saga's agents. The saga owns it, so it is released with the saga."""
    context.reject_pivot_for("an agent")
    if not isinstance(context.extension, AgentState):
        context.extension = AgentState(context.saga)
    return context.extension


def get_agent_steps(context: SagaContext) -> set[str]:
    """Return the steps that agents have started, even without a toolset, as opposed to the workflow's own code."""
    return _steps_by_saga.setdefault(context, set())


@contextmanager
def mark_agent_run() -> Generator[None]:
    """Attribute the steps of the block, and of tasks created in it, to an agent."""
    outer = step_listener.get()
    step_listener.set(lambda context, record: get_agent_steps(context).add(record.step))
    try:
        yield
    finally:
        step_listener.set(outer)  # a token would fail if the block is closed in another context

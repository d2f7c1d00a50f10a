"""What all agents and toolsets of one saga share: counters, savepoints and the order of calls."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from temporalio import workflow

from rescind._core.contract._tool import AnyTool
from rescind._core.saga._savepoint import Mark
from rescind._core.saga._state import SagaContext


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
class AgentState:
    """The state of a saga's agents.

    Attributes:
        limits: The first limits that a toolset was given. They apply to toolsets that have none.
        kept_tools: The tools that any toolset's limits keep.
        savepoints: The positions by name, oldest first.
        denied: The tool names and requests whose approval was denied.
        last_failure_at: The saga's number of model requests when a call last failed, or None.
        toolset_count: The number of toolsets that were created.
        graph_calls: The toolset of each graph's `tools` node.
    """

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


def ensure_agent_state(context: SagaContext) -> AgentState:
    """Return the state of a saga's agents. The saga owns it, so it is released with the saga."""
    if not isinstance(context.agent_state, AgentState):
        context.agent_state = AgentState()
    return context.agent_state

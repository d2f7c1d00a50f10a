"""What all agents and toolsets of one saga share: counters, savepoints and the order of calls.

Frameworks rebuild toolsets and turn a sub-agent's exception into text, so neither a toolset nor an exception can carry
a limit or the decision to give up.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Generator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeAlias
from weakref import WeakKeyDictionary

from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind._core.contract._errors import SagaRefused
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._report import Record
from rescind._core.protocol._states import RecordState
from rescind._core.saga._model_calls import ModelResponse, ToolFunction, is_in_tool_function
from rescind._core.saga._model_success import note_model_write
from rescind._core.saga._partial_rollback import Mark
from rescind._core.saga._patches import Patch
from rescind._core.saga._rollback_state import SavepointScope, get_savepoint_scope
from rescind._core.saga._saga import get_saga_context, saga_of_this_workflow
from rescind._core.saga._state import SagaContext, SagaExtension, step_listener
from rescind.agents._deferred import DeferredCall, DeferredQueue, remove_calls
from rescind.agents._errors import make_given_up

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
        defer: Tools whose calls are validated and queued, in the same forms as `keep`. It applies to every toolset of
            the saga. `Saga.commit` runs the calls in order as ordinary steps, and equal calls once. A rollback of the
            saga, or of a savepoint or mark that precedes a call, drops it. A child saga cannot defer.
    """

    calls: int = 100
    returns: int = 5
    keep: Collection[str | AnyTool] = ()
    heard: int = 4_000
    # Keyword-only, so that a subclass's fields keep their positions. `__init__` takes it fifth, as `astuple` lists it.
    defer: Collection[str | AnyTool] = field(default=(), kw_only=True)

    def __init__(
        self,
        calls: int = 100,
        returns: int = 5,
        keep: Collection[str | AnyTool] = (),
        heard: int = 4_000,
        defer: Collection[str | AnyTool] = (),
        *,
        max_rollbacks: int | None = None,
        max_output_bytes: int | None = None,
    ) -> None:
        object.__setattr__(self, "calls", calls)
        object.__setattr__(self, "keep", keep)
        object.__setattr__(self, "defer", defer)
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

    async def wait_for_earlier_calls(self) -> None:
        """Wait for the calls that have been asked for, including those that wait for their turn."""
        async with self._lock:
            earlier = list(self._running)
        await workflow.wait_condition(lambda: not any(other in self._running for other in earlier))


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
        queue: The deferred calls.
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
    queue: DeferredQueue = field(default_factory=DeferredQueue)

    def add_limits(self, limits: Limits | None) -> None:
        """Take note of a toolset's limits."""
        if limits:
            self.limits = self.limits or limits
            self.kept_tools.update(list_tool_names(limits.keep))
            self.queue.tools.update(list_tool_names(limits.defer))

    def stop(self, reason: ApplicationError) -> None:
        """Remember why an agent gave up, because a framework may pass the error to another model as text."""
        self.failures.append((reason, get_savepoint_scope(self.saga)))

    def raise_if_stopped(self) -> None:
        """Raise the error with which an agent gave up, in case its framework caught it or turned it into text.

        In a savepoint it stops only that savepoint's tasks, and the savepoint's rollback clears it.
        """
        for error, innermost in self.failures:
            scope = innermost
            current = get_savepoint_scope(self.saga)
            while scope and scope.exited:
                scope = scope.outer
            while current and current is not scope:
                current = current.outer
            if current is scope and not (scope and scope.is_rolled_back):
                raise error

    def clear_stop(self) -> None:
        """See base class."""
        self.failures.clear()

    def reject_if_deferred(self, tool: str) -> None:
        """See base class."""
        if tool in self.queue.tools:
            message = (
                f"{tool} was not run: Limits.defer lists it, but a tool that calls it directly cannot be queued. Offer "
                "it to the model through the adapter or `AgentCalls`"
            )
            workflow.logger.warning(message)  # the framework may show the error only to the model
            raise SagaRefused(message)

    def list_deferred(self) -> list[str]:
        """See base class."""
        return [call.summary for call in self.queue.list_waiting()]

    def count_deferred(self) -> int:
        """See base class."""
        return len(self.queue.calls)

    def drop_deferred(self, count: int) -> None:
        """See base class."""
        remove_calls(self.queue.calls[count:])

    async def run_deferred(self) -> None:
        """See base class."""
        await self.queue.run_all()


def list_tool_names(tools: Collection[str | AnyTool]) -> list[str]:
    """Return the stored names of the tools in one of the limits."""
    return [tool if isinstance(tool, str) else tool.name for tool in tools]


def ensure_agent_state(context: SagaContext) -> AgentState:
    """Return the state of a saga's agents. The saga owns it, so it is released with the saga."""
    context.reject_pivot_for("an agent")
    if isinstance(context.extension, AgentState):
        return context.extension
    state = AgentState(context.saga)
    context.set_extension(state)
    return state


def get_agent_steps(context: SagaContext) -> set[str]:
    """Return the steps that agents have started, even without a toolset, as opposed to the workflow's own code."""
    return _steps_by_saga.setdefault(context, set())


def is_in_agent_run() -> bool:
    """Return whether the current task belongs to an agent's run, so that any further run is a sub-agent's."""
    return step_listener.get() is _note_agent_step


@dataclass(eq=False)
class OwnToolCall:
    """One call of an application's tool function. `has_judged_work` is set by its first step, activity or agent."""

    has_judged_work: bool = False


enclosing_tool_calls = ContextVar[tuple[OwnToolCall, ...]]("rescind_own_tool_calls", default=())
"""The calls of tool functions that the current task belongs to."""


@dataclass(eq=False)
class AgentRun:
    """One run of an agent whose adapter knows where each model response begins.

    Attributes:
        response: The latest response.
        steps: The steps of the run and its sub-agents, each with its saga.
        deferred: Their deferred calls.
        delegations: The IDs of the run's calls to sub-agents, each with the workflow time at which it times out.
        is_nested: Whether it begins during another agent's run.
        id: Identifies the run without keeping its saga alive.
    """

    response: ModelResponse = field(default_factory=ModelResponse)
    steps: list[tuple[SagaContext, Record]] = field(default_factory=list[tuple[SagaContext, Record]])
    deferred: list[DeferredCall] = field(default_factory=list[DeferredCall])
    delegations: dict[str, float] = field(default_factory=dict[str, float])
    is_nested: bool = field(default_factory=is_in_agent_run)
    id: object = field(default_factory=object)

    def begin_response(self) -> None:
        """Note that the model is asked again, and so sees the results of its calls."""
        self.response = ModelResponse()

    def fail(self, reason: str) -> None:
        """Give up if a sub-agent has failed after a charge, which its parent would otherwise make again."""
        remove_calls(self.deferred)
        error = make_given_up(f"a sub-agent failed after it had made changes: {reason}")
        for context in dict.fromkeys(context for context, step in self.steps if step.stands and step.changed):
            if not (context.pivots or context.progress.is_closed) and Patch.STOP_AFTER_SUB_AGENT.is_active():
                ensure_agent_state(context).stop(error)

    @contextmanager
    def enter(self) -> Generator[None]:
        """Attribute the calls of the block, and of tasks created in it, to this run."""
        with (
            mark_agent_run(),
            set_variable(enclosing_runs, (*enclosing_runs.get(), self)),
            set_variable(ModelResponse.source, lambda: self.response),
            find_tool_functions_with(lambda: None),  # a sub-agent's hooks are not part of its parent's tool
        ):
            yield


enclosing_runs = ContextVar[tuple[AgentRun, ...]]("rescind_agent_runs", default=())
"""The runs that the current task belongs to, innermost last."""


def mark_agent_run() -> AbstractContextManager[None]:
    """Attribute the steps of the block, and of tasks created in it, to an agent."""
    note_judged_work()
    return set_variable(step_listener, _note_agent_step)


def find_tool_functions_with(find: Callable[[], ToolFunction | None]) -> AbstractContextManager[None]:
    """Let `find` say which tool function the block, or a task created in it, is running."""
    return set_variable(ToolFunction.source, find)


def begin_tool_function(package: str) -> ToolFunction | None:
    """Return a new run of a tool function of this framework, or None outside a saga."""
    saga = saga_of_this_workflow() if workflow.in_workflow() else None
    return ToolFunction(package, get_saga_context(saga)) if saga else None


@contextmanager
def mark_tool_function(package: str) -> Generator[None]:
    """Attribute the calls of the block, and of tasks created in it, to one tool function of the enclosing run."""
    function = begin_tool_function(package) if enclosing_runs.get() else None
    try:
        with find_tool_functions_with(lambda: function):
            yield
    finally:
        if function:
            function.end()


def _note_agent_step(context: SagaContext, record: Record) -> None:
    get_agent_steps(context).add(record.step)
    for run in enclosing_runs.get():
        run.steps.append((context, record))
    note_judged_work()
    if record.is_saga and is_in_tool_function(context):  # `Saga.step` notes the other writes
        note_model_write(context, lambda: record.state is RecordState.APPLIED)


def note_judged_work() -> None:
    """Note that the current tool functions have done something that the saga judges by itself."""
    for call in enclosing_tool_calls.get():
        call.has_judged_work = True


@contextmanager
def set_variable[T](variable: ContextVar[T], value: T) -> Generator[None]:
    """Give a context variable this value in the block."""
    outer = variable.get()
    variable.set(value)
    try:
        yield
    finally:
        variable.set(outer)  # a token would fail if the block is closed in another context

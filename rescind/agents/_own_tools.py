"""Checks and tracks the function tools that an application gives to its framework instead of to an adapter.

No rollback undoes what such a tool writes by itself. An agent that has one is therefore refused before its first model
request, unless the saga lists the tool as a read. It is never refused later, because an order would then fail on the
day that its model first picks the tool. So a sub-agent's tools are not checked, nor are those of an agent that starts
after a step, which the refusal would undo. A rollback past such a tool alerts instead.

A function that runs in the workflow and awaits something may write through declared steps alone. It is accepted at the
start, and each of its calls is judged when it ends: it is listed as a call without an undo unless it has made a step,
run a sub-agent or called an activity. Such an activity is listed under its own name, unless it is a listed read.
"""

import asyncio
import dis
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager

from rescind._core.adapters._functions import is_async
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.saga._model_calls import ModelCall
from rescind._core.saga._model_writes import record_refusal
from rescind._core.saga._patches import Patch
from rescind._core.saga._saga import Saga, get_current_saga, get_saga_context, saga_of_this_workflow
from rescind._core.saga._state import SagaContext, call_listener
from rescind.agents._errors import agent_config_error
from rescind.agents._state import OwnToolCall, enclosing_tool_calls, note_judged_work

_FRAMEWORK_PACKAGES = frozenset(
    {"agents", "deepagents", "langchain", "langgraph", "pydantic_ai", "pydantic_ai_harness", "temporalio"}
)


def require_declared_tools(undeclared: Iterable[str], saga: Saga | None = None) -> None:
    """Raise `AgentRefused` for the tools that the saga has not accepted. Call it as an outermost agent run begins.

    Args:
        undeclared: The names of the application's function tools that cannot be steps.
        saga: The saga of the agent's adapter, if that is known.
    """
    if saga is None or get_saga_context(saga).progress.is_closed:
        saga = saga_of_this_workflow()
    if saga is None:
        return
    context = get_saga_context(saga)
    may_have_effects = context.parent is not None or context.steps.count().standing > 0
    is_accepted = (
        context.options.allows_undeclared
        or context.progress.is_committed
        or context.progress.is_closed
        or may_have_effects
    )
    names = [] if is_accepted else sorted({*undeclared} - context.options.read_only_calls)
    if record_refusal("tools", is_refused=bool(names)):
        raise agent_config_error(
            f"the agent has tools that a rollback would not undo: {', '.join(names)}",
            "Declare each that writes with `undoable_tool` or `undoable`, and name each that only reads in "
            "`Saga(read_only_calls=[...])`. To run them without an undo, write `Saga(undoable_only=False)`",
        )


def is_framework_function(function: object) -> bool:
    """Return whether a tool's function belongs to an agent framework instead of the application."""
    return str(getattr(function, "__module__", "")).partition(".")[0] in _FRAMEWORK_PACKAGES


def can_make_steps(function: Callable[..., object]) -> bool:
    """Return False for a function that cannot wait for a step, because it is synchronous or awaits nothing."""
    if not is_async(function):
        return False
    code = getattr(function, "__code__", None)
    if code is None:  # such as a callable object
        return True
    return any(instruction.opname == "SEND" for instruction in dis.get_instructions(code))


def may_write_through_steps(function: Callable[..., object]) -> bool:
    """Return whether a tool's function is the application's own, and can make steps if it runs in the workflow."""
    return not is_framework_function(function) and can_make_steps(function)


def is_declared(activity: str) -> bool:
    """Return whether an activity or a Nexus operation has a declaration, even a retired one."""
    return activity in UNDOABLE_ACTIVITIES or _has_remote_declaration(activity)


def track_framework_tool(name: str, *, is_watched: bool) -> None:
    """Note that a framework is about to run one of its own tools, which has no undo.

    With `is_watched`, the tool runs in the workflow, and the caller also uses `begin_own_call` or `watch_own_call`.

    Raises:
        SagaRefused: The saga sets `undoable_only`, or has a step in doubt.
        GivenUp: An agent of the saga has given up.
    """
    if context := _find_tracking_saga(name):
        context.extension.raise_if_stopped()
        ModelCall.reject_in_doubt(context, name)
        if not (is_watched and _is_judged_at_end(context, name)):
            context.track_call(name)


def begin_own_call(name: str) -> Callable[[], None]:
    """Watch the tool function that the current task is about to run. Call the result when that function has ended."""
    call = OwnToolCall()
    enclosing_tool_calls.set((*enclosing_tool_calls.get(), call))
    call_listener.set(note_judged_work)
    context = _find_tracking_saga(name)
    is_judged = context is not None and _is_judged_at_end(context, name)

    def end() -> None:
        if context and is_judged and not (call.has_judged_work or context.progress.is_closed):
            context.track_call(name)

    return end


@contextmanager
def watch_own_call(name: str) -> Generator[None]:
    """Watch the tool function that runs in the block."""
    outer = enclosing_tool_calls.get()
    end = begin_own_call(name)
    try:
        yield
    except (
        Exception,
        asyncio.CancelledError,
    ):  # not `GeneratorExit`, which comes outside the workflow's event loop
        end()
        raise
    else:
        end()
    finally:
        enclosing_tool_calls.set(outer)


def _find_tracking_saga(name: str) -> SagaContext | None:
    """Return the saga that a call of this tool concerns. A tool that runs a declared activity becomes a step."""
    saga = get_current_saga()
    if saga is None or name in UNDOABLE_ACTIVITIES:
        return None
    if _has_remote_declaration(name) and Patch.FRAMEWORK_READS.is_active():
        return None
    return get_saga_context(saga)


def _is_judged_at_end(context: SagaContext, name: str) -> bool:
    if context.options.undoable_only or name in context.options.read_only_calls:
        return False
    return Patch.CHECK_MODEL_WRITES.is_active_for(context.key)


def _has_remote_declaration(name: str) -> bool:
    return any(each.name == name for each in REMOTE_DECLARATIONS.values())

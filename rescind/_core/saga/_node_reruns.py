"""Lets a LangGraph node that runs again reuse its steps, because a node starts over after `interrupt()` or a retry.

LangGraph keeps a task's ID for all of its runs, and gives a new one to each visit of a node. So the nth equal write of
a task stands for the nth equal step of its earlier runs, and two coffees in a loop stay two. No position is used,
because concurrent calls can change their order. A call with other arguments is another step.

A step that was undone, or had no effect, is made again. One that is in doubt raises its error again.
"""

import sys
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from pydantic import BaseModel
from pydantic_core import to_json
from temporalio import workflow

from rescind._core.contract._errors import StepFailed
from rescind._core.contract._serialization import dump_request
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._report import Record
from rescind._core.protocol._states import RecordState
from rescind._core.saga._partial_rollback import wait_for_rollbacks
from rescind._core.saga._patches import Marker
from rescind._core.saga._state import SagaContext

type _Call = tuple[str, bytes]
"""A tool's name and a request."""


@dataclass(eq=False)
class NodeWrite:
    """One call to `Saga.step`, as a later run of its node would find it.

    Attributes:
        record: Its step, once it has one.
        error: What it has raised, if anything.
        has_ended: Whether it has returned or raised. A node's other calls go on when one of them interrupts it.
    """

    record: Record | None = None
    error: BaseException | None = None
    has_ended: bool = False

    @property
    def is_reusable(self) -> bool:
        """Whether a further call would repeat an effect that exists, or may exist."""
        if not self.has_ended:
            return True
        if self.record is None:
            return False
        if self.error is None:
            return self.record.stands
        return isinstance(self.error, StepFailed) and self.record.state is RecordState.IN_DOUBT


@dataclass
class _Task:
    """The writes of one LangGraph task. `run` identifies its latest run, whose calls are counted in `made`."""

    run: object
    made: Counter[_Call] = field(default_factory=Counter[_Call])
    writes: dict[tuple[_Call, int], NodeWrite] = field(default_factory=dict[tuple[_Call, int], NodeWrite])


@dataclass
class _Tasks:
    """A saga's LangGraph tasks by their ID, and the number of calls that had a step to reuse."""

    by_id: dict[str, _Task] = field(default_factory=dict[str, _Task])
    reuses: int = 0


_tasks = WeakKeyDictionary[SagaContext, _Tasks]()


async def find_node_write(context: SagaContext, tool: AnyTool, request: BaseModel) -> NodeWrite:
    """Return an earlier write that stands for this call, which `has_ended`, or else a new one for the caller to fill.

    Outside a LangGraph node, this awaits nothing.
    """
    found = None if tool.read_only or context.progress.is_closed else _find_task(context)
    if found is None:
        return NodeWrite()
    tasks, task = found
    try:
        call = tool.name, to_json(dump_request(request))
    except ValueError:  # the step is rejected as not serializable
        return NodeWrite()
    task.made[call] += 1
    place = call, task.made[call]
    earlier = task.writes.get(place)
    if earlier and earlier.is_reusable:
        tasks.reuses += 1
        if Marker.REUSED_STEP.is_active(f"{context.key}-{tasks.reuses}"):
            await workflow.wait_condition(lambda: earlier.has_ended)
            await wait_for_rollbacks(context)
            if earlier.is_reusable:
                return earlier
    task.writes[place] = NodeWrite()
    return task.writes[place]


def _find_task(context: SagaContext) -> tuple[_Tasks, _Task] | None:
    """Return the LangGraph task that runs the current code. A graph can run without Rescind's adapter."""
    runtime = sys.modules.get("langgraph.runtime")
    run = None
    with suppress(RuntimeError, KeyError):  # outside a runnable, or in one that belongs to no graph
        run = getattr(runtime and runtime.get_runtime(), "execution_info", None)
    if run is None:
        return None
    tasks = _tasks.setdefault(context, _Tasks())
    task = tasks.by_id.setdefault(run.task_id, _Task(run))
    if task.run is not run:  # LangGraph makes this object anew for each run
        task.run = run
        task.made.clear()
    return tasks, task

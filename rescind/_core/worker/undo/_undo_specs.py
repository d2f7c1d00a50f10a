"""Chooses how and on which task queue a stored step is undone, from its origin and this worker's tools."""

import asyncio
from collections.abc import Iterable

from temporalio import activity

from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._operator_calls import OpenEffect
from rescind._core.ledger._results import OutstandingEffectRow
from rescind._core.protocol._payloads import UndoSpec, build_undo_spec
from rescind._core.protocol._step_facts import parse_origin
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._versions import UndoQueues


def find_local_tool(catalogue: Catalogue, effect: OutstandingEffectRow | OpenEffect) -> AnyTool | None:
    """Return the step's tool, unless the step ran on another queue, where the same name may mean another system."""
    is_local = effect.origin is None or effect.origin["task_queue"] == activity.info().task_queue
    return catalogue.get(effect.tool) if is_local else None


async def choose_undo_specs(
    runtime: WorkerRuntime, effects: Iterable[OutstandingEffectRow | OpenEffect]
) -> list[UndoSpec | None]:
    """Return how and on which queue to undo each step, or None for one with neither an origin nor a registered tool."""
    queues = UndoQueues(runtime.ledger, runtime.namespace_id)
    return await asyncio.gather(*(_choose_undo_spec(runtime.catalogue, queues, effect) for effect in effects))


async def _choose_undo_spec(
    catalogue: Catalogue, queues: UndoQueues, effect: OutstandingEffectRow | OpenEffect
) -> UndoSpec | None:
    tool = find_local_tool(catalogue, effect)
    origin = parse_origin(effect.origin)
    if origin is None:
        return build_undo_spec(tool) if tool else None
    queue = await queues.choose(origin, effect.tool)
    placement = {"queue": queue, "priority": origin.priority}
    if tool is not None and queue == origin.task_queue:
        return build_undo_spec(tool).model_copy(update=placement)
    return origin.undo.model_copy(update={**placement, "is_stored": True})

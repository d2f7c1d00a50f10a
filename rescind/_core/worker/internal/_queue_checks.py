"""The activities that check whether a step's task queue can settle and undo it."""

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

from temporalio import activity

from rescind._core._timings import TIMINGS
from rescind._core.ledger._errors import IllegalTransition
from rescind._core.protocol._keys import split_version_queue
from rescind._core.protocol._payloads import (
    CHECK_QUEUE_ACTIVITY,
    CHECK_TOOL_ACTIVITY,
    CheckQueueInput,
    StepQueueCheck,
    StepRef,
    StepResult,
    build_undo_spec,
)
from rescind._core.protocol._states import RecordState
from rescind._core.temporal_reads._presence import has_workers
from rescind._core.worker.coordination._step_notices import report_unused_completion
from rescind._core.worker.lookup._completions import find_earlier_completion
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._failures import fail_on_takeover
from rescind._core.worker.runtime._origin import format_missing_tool
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._versions import UndoQueues


def create_queue_checks(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the two checks for a worker to register."""

    async def escalate(step: StepRef, reason: str) -> StepQueueCheck:
        with fail_on_takeover(IllegalTransition):
            state = await runtime.ledger.escalate_step(runtime.effect_address(step), reason)
        return StepQueueCheck(escalated=StepResult(state=state, why=reason))

    @activity.defn(name=CHECK_QUEUE_ACTIVITY.name)
    async def check_queue(params: CheckQueueInput) -> StepQueueCheck:
        """Handle a queue that has left a step's activity waiting.

        The result names another queue if a version has become the better choice, escalates the step if its own queue
        has no worker, and is empty if the workflow should keep waiting.
        """
        within = min(datetime.now(UTC) - params.since, TIMINGS.max_worker_poll_interval)
        _, version = split_version_queue(params.task_queue)
        origin = await runtime.fetch_origin(params.step)
        if origin and (version or origin.task_queue == params.task_queue):
            queue = await UndoQueues(runtime.ledger, runtime.namespace_id, within).choose(
                origin, params.step.tool
            )
            if queue != params.task_queue:
                return StepQueueCheck(undo=origin.undo.model_copy(update={"queue": queue}))
            if version:
                return StepQueueCheck()
        if await has_workers(get_client(), runtime.ledger, params.task_queue, within=within):
            return StepQueueCheck()
        reason = (
            f"no worker polls the step's task queue {params.task_queue!r}, and it is never undone on another. Start a "
            "worker there, or undo the step manually"
        )
        check = await escalate(params.step, reason)
        # A step in doubt has an alert of its own, but one whose attempts had no effect closes without any.
        is_absent = check.escalated is not None and check.escalated.state is RecordState.ABSENT
        if is_absent and (
            params.was_completed or await find_earlier_completion(params.step, origin) is not None
        ):
            await report_unused_completion(runtime, params.step)
        return check

    @activity.defn(name=CHECK_TOOL_ACTIVITY.name)
    async def check_tool(params: StepRef) -> StepQueueCheck:
        if tool := runtime.catalogue.get(params.tool):
            return StepQueueCheck(undo=build_undo_spec(tool))
        return await escalate(params, format_missing_tool(params.tool))

    return (check_queue, check_tool)

"""Finds the step that a call undoes for `_legacy_compensation.py`. Without a step, the call runs as written.

Delete it together with `Patch.EXACT_COMPENSATION`.
"""

from collections.abc import Callable
from typing import Any

from temporalio import activity

from rescind._core.compat._find_step_payloads import FIND_COMPENSATED_STEP_ACTIVITY, FindCompensatedStepInput
from rescind._core.own_undo._activities import iter_matches, record_overlap
from rescind._core.own_undo._matching import find_compensated_tools
from rescind._core.protocol._keys import SagaId, parse_saga_id
from rescind._core.protocol._payloads import BeginUnwindResult
from rescind._core.protocol._saga_activities import RecordOverlappingCallInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._runtime import WorkerRuntime


def create_find_step_activity(runtime: WorkerRuntime) -> Callable[..., Any]:
    """Return the activity for a worker to register."""

    @activity.defn(name=FIND_COMPENSATED_STEP_ACTIVITY.name)
    async def find_compensated_step(params: FindCompensatedStepInput) -> BeginUnwindResult:
        saga = parse_saga_id(params.saga)
        call = params.call
        root = str(SagaId(saga.workflow_id, saga.first_run_id))
        tools = list(find_compensated_tools(call.service, call.name))
        matches = [
            match
            async for match in iter_matches(runtime, root, tools, call)
            if params.is_eligible(match)
            and (match.state is RecordState.UNDONE or not match.has_further_arguments)
        ]
        if not matches:
            await record_overlap(runtime, RecordOverlappingCallInput(root=root, tools=tools, call=call))
            return BeginUnwindResult(standing=[])
        newest = max(matches, key=lambda match: match.seq)
        return BeginUnwindResult(standing=[newest])

    return find_compensated_step

"""The workflow that times a last look in the background. `worker/undo/_last_look.py` starts it, and has the rules."""

from datetime import timedelta

from temporalio import workflow

from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._system_workflows import (
    LAST_LOOK_ACTIVITY,
    LAST_LOOK_WORKFLOW,
    LastLookInput,
    LastLookResult,
)
from rescind._core.saga._scheduling import start_internal_activity

_LOOK_ACTIVITY = ActivitySpec(LAST_LOOK_ACTIVITY, LastLookInput, LastLookResult)

_MAX_WORKER_WAIT = timedelta(days=7)
"""The workflow fails if no worker has the step's tool for so long, because it has then been removed."""


@workflow.defn(name=LAST_LOOK_WORKFLOW)
class LastLookWorkflow:
    """Looks for the effect of one undone step, which its lookup had not shown by the time of the undo."""

    @workflow.run
    async def run(self, params: LastLookInput) -> None:
        """Run the activity when it is due, and again for as long as it asks for that."""
        look_at = params.due_at
        while True:
            if look_at > workflow.now():
                await workflow.sleep(look_at - workflow.now())
            result = await start_internal_activity(
                _LOOK_ACTIVITY,
                params,
                None,
                f"look for a late effect of {params.step}",
                queue=params.task_queue,
                start_to_close=params.timeout,
                schedule_to_close_timeout=_MAX_WORKER_WAIT,
            )
            if result.repeat_at is None:
                return
            look_at = result.repeat_at
            params = params.model_copy(update={"was_seen": result.was_seen})

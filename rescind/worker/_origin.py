"""Records where a step runs."""

from temporalio import activity

from rescind.contract._catalogue import AnyTool
from rescind.protocol._origin import StepOrigin
from rescind.protocol._payloads import build_undo_spec


def build_origin(tool: AnyTool) -> StepOrigin:
    """Describe the current forward activity."""
    info = activity.info()
    return StepOrigin(
        task_queue=info.task_queue,
        workflow_id=info.workflow_id or "",
        run_id=info.workflow_run_id or "",
        workflow_type=info.workflow_type or "",
        activity_id=info.activity_id,
        scheduled_at=None if info.is_local else info.scheduled_time,
        undo=build_undo_spec(tool).model_copy(update={"queue": info.task_queue}),
        risk=tool.risk,
        undo_within=tool.undo_within.total_seconds() if tool.undo_within else None,
    )

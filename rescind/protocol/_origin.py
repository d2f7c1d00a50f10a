"""Where and in which context a step ran. The ledger stores this with the step's effect."""

from datetime import datetime

from pydantic import Field, JsonValue

from rescind.contract._models import FrozenModel
from rescind.contract._tool import Risk
from rescind.protocol._payloads import UndoSpec


class StepOrigin(FrozenModel):
    """Everything except the receipt that is needed to undo a step without its workflow.

    Attributes:
        task_queue: The task queue that ran the step.
        workflow_id: The workflow that called the step. For a step of a child saga, this is the child.
        run_id: That workflow's run.
        workflow_type: That workflow's type.
        activity_id: The ID of the forward activity.
        scheduled_at: When that activity was scheduled, or None for a local activity.
        headers: The headers in `RescindPlugin(stored_headers=...)`, each a serialized payload in base64.
        dropped_headers: The names of the other headers that the step received.
        header_checksums: Checksums of the dropped headers of a local activity, whose history does not have them.
        undo: How to settle and undo the step. Its `queue` is set, and `compensate` is None if it is irreversible.
        risk: The tool's risk.
        undo_within: The undo window in seconds, or None for no limit.
        parameters: The parameter names of an `undoable` activity, in order.
        may_duplicate: Whether the step is retried although an earlier attempt may have had an effect of its own.
        concurrent_steps: See `ForwardInput`.
    """

    task_queue: str
    workflow_id: str
    run_id: str
    workflow_type: str
    activity_id: str
    scheduled_at: datetime | None = None
    headers: dict[str, str] = Field(default={})
    dropped_headers: tuple[str, ...] = ()
    header_checksums: dict[str, str] = Field(default={})
    undo: UndoSpec
    risk: Risk
    undo_within: float | None = None
    parameters: tuple[str, ...] = ()
    may_duplicate: bool = False
    concurrent_steps: tuple[str, ...] | None = None


def parse_origin(stored: JsonValue) -> StepOrigin | None:
    """Parse an origin from the ledger. Steps recorded before ledger version 5 have none."""
    return None if stored is None else StepOrigin.model_validate(stored)

"""Payloads and activities for a workflow's own call to a step's compensation."""

from rescind.adapters._compensation_calls import CompensationCall
from rescind.protocol._activity_spec import ActivitySpec
from rescind.protocol._checkpoint import SagaCheckpoint
from rescind.protocol._payloads import BeginUnwindResult, SagaRef, StepRef, StepResult
from rescind.protocol._states import RecordState

COMPENSATED_STATES = (RecordState.APPLIED, RecordState.UNDOING, RecordState.UNDONE, RecordState.STUCK)
"""The states of a step whose compensation the saga has run, or would run."""


class FindCompensatedStepInput(SagaRef):
    """Requests the newest step of an earlier run or a child saga that `call` compensates.

    Attributes:
        call: The workflow's call.
        inherited: The steps of the workflow's earlier runs.
        children: The step names of the child sagas that have ended in this run.
        claimed: The steps that other calls have matched.
    """

    call: CompensationCall
    inherited: SagaCheckpoint
    children: list[str]
    claimed: list[str]


class RecordExplicitUndoInput(SagaRef):
    """The `step` is nested, because an input with a `tool` is routed to that tool's workers."""

    step: StepRef


FIND_COMPENSATED_STEP_ACTIVITY = ActivitySpec(
    "rescind.find_compensated_step", FindCompensatedStepInput, BeginUnwindResult
)
RECORD_EXPLICIT_UNDO_ACTIVITY = ActivitySpec(
    "rescind.record_explicit_undo", RecordExplicitUndoInput, StepResult
)

"""The input and definition of the activity with which `_legacy_compensation.py` finds the step that a call undoes.

Delete it together with `Patch.EXACT_COMPENSATION`.
"""

from rescind._core.own_undo._matching import CompensationCall
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._checkpoint import SagaCheckpoint
from rescind._core.protocol._payloads import BeginUnwindResult, SagaRef
from rescind._core.protocol._saga_activities import COMPENSATED_STATES, MatchedStep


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

    def is_eligible(self, match: MatchedStep) -> bool:
        """Return whether the run can undo this step."""
        inherited = (self.inherited.step_prefix + step for step in self.inherited.standing())
        is_childs_step = match.step.startswith(tuple(f"{child}/" for child in self.children))
        is_known = is_childs_step or match.step in inherited
        is_free = match.step not in self.claimed and match.state in COMPENSATED_STATES
        return match.saga == self.saga and is_known and is_free


FIND_COMPENSATED_STEP_ACTIVITY = ActivitySpec(
    "rescind.find_compensated_step", FindCompensatedStepInput, BeginUnwindResult
)

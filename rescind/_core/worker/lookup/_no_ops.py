"""Tells a repair that a step which reported no change may have made one in a lost attempt."""

from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._models import Repeat
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._step_row import StepRow
from rescind._core.worker.runtime._attempt import get_activity_state


def note_lost_change(tool: AnyTool, no_op: StepRow) -> None:
    """Mark the activity's result if no lookup has ruled out the step's lost attempt.

    The workflow still sees a no-op, but a `Tool`'s compensation is called and checks for itself. That of an `undoable`
    activity relies on a baseline, which a repair lacks, so it could remove a record that existed before.
    """
    was_repeated_without_lookup = bool(no_op.unproven) and tool.repeats is Repeat.DEDUPLICATED
    if was_repeated_without_lookup and not get_step_kind(tool).keeps_temporal_semantics:
        get_activity_state().memory.recorded["may_have_changed"] = True

"""Lets a forward activity request approval for something that it discovers while it runs."""

from contextvars import ContextVar

from rescind.contract._errors import truncate_and_escape
from rescind.protocol._approval_reason import StepNeedsApproval

approved_reason: ContextVar[str | None] = ContextVar("rescind_approved_reason", default=None)


def require_approval(reason: str) -> None:
    """Return if the step was approved for this reason. Otherwise end the attempt and request approval.

    Call it at most once in a tool's forward activity, before anything takes effect. The saga shows `reason` to
    approvers, even if the tool is pre-approved, and runs the activity again once they approve.

    Args:
        reason: What approvers must know. A different text needs a new approval, so leave out counts and times.

    Raises:
        rescind.evidence.Refused: The reason has not been approved. Do not catch this error.
    """
    reason = truncate_and_escape(reason) or "the tool requires approval"
    if approved_reason.get() != reason:
        raise StepNeedsApproval(reason)

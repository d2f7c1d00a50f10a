"""Validates approval decisions and determines how many approvers a step needs.

Workflows choose commands by these answers, so a changed one needs a `Patch`:

- `approvals_for` and `count_approvers` decide whether a step waits. `worker/internal/_approvals.py` and the checks of
  `rescind/plans/` ask too, and must get the same answer.
- `is_denied` decides whether a saga past its pivot waits for an operator, and whether a plan or an agent goes on.
- `parse_approval_decision` and `match_decision_to_step` run in the Update's handler (`saga/_decision_router.py`), so a
  replay applies them to decisions that were accepted earlier. The CLI and the console parse a decision in advance.

`tests/rescind/approvals/test_decisions.py` has a table of cases for these rules.
"""

from enum import StrEnum

from pydantic import Field
from temporalio.exceptions import ApplicationError

from rescind._core.contract._errors import StepFailed
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._tool import AnyTool, Risk
from rescind._core.protocol._operator_input import (
    OperatorName,
    OperatorNote,
    Proof,
    StepName,
    parse_update_input,
)
from rescind._core.protocol._report import PendingApproval

NOT_APPROVED = "NotApproved"
"""The failure type of a step whose approval was rejected or has expired."""


class Verdict(StrEnum):
    """An approver's choices. The values are the Update names."""

    APPROVE = "approve"
    REJECT = "reject"


class ApprovalDecision(FrozenModel, extra="forbid", strict=True):
    """The argument of the `approve` and `reject` Updates.

    Either `step` or `digest` is required, so that a decision cannot apply to the wrong step. If the Update's response
    is lost, send the Update again with the same Update ID.

    Attributes:
        step: The step name and number, such as `notify#1`.
        digest: A hash of the request that the approver reviewed. Copy it from the workflow's "Current Details" in the
            Web UI. The decision is not accepted if the pending request differs. The digest is required to approve a
            request that a deploy has changed, so that a retried script cannot approve arguments that nobody has read.
        who: The approver's name for the journal. A name that a worker verifies from `proof` replaces it.
        note: The reason. Required for a rejection.
        proof: The approver's proof of identity. Workers with an operator policy need it.
    """

    step: StepName | None = None
    digest: str | None = Field(default=None, min_length=8, max_length=64)
    who: OperatorName
    note: OperatorNote | None = None
    proof: Proof | None = None


def approvals_for(tool: AnyTool, request: object = None) -> int:
    """Return the number of approvers that a step with this tool and request needs."""
    if tool.read_only or (tool.is_reversible and not tool.loses(request)):
        return 0
    return count_approvers(tool)


def count_approvers(tool: AnyTool) -> int:
    """Return the number of approvers that an irreversible call of this tool needs."""
    return 2 if tool.risk is Risk.CRITICAL else 1


def is_denied(failed: StepFailed) -> bool:
    """Return whether the step's approval was rejected or expired. Callers should not work around such a failure."""
    cause = failed.__cause__
    return isinstance(cause, ApplicationError) and cause.type == NOT_APPROVED


def make_invalid_decision_error(reason: str, outcome: str | None = None) -> ApplicationError:
    """Build the error for a decision that is not accepted."""
    return ApplicationError(
        f"{reason}. {outcome or 'Nothing was changed'}", type="NotTaken", non_retryable=True
    )


def format_changed_request(step: str, digest: str) -> str:
    """Say why an approval without the new request's digest is not accepted."""
    return (
        f"{step}: the request has changed since it was first made. Review the new one, and approve it in the console, "
        f"at a prompt or with its whole digest, {digest}"
    )


def parse_approval_decision(verdict: Verdict, argument: object) -> ApprovalDecision:
    """Parse the Update's argument, or raise an `ApplicationError` that lists its problems."""
    decision = parse_update_input(ApprovalDecision, verdict, argument, make_invalid_decision_error)
    if decision.step is None and decision.digest is None:
        raise make_invalid_decision_error(f"{verdict} needs a step or a digest")
    if verdict is Verdict.REJECT and decision.note is None:
        raise make_invalid_decision_error("reject needs a note that gives the reason")
    return decision


def qualify_step(key: str, step: str) -> str:
    """Prefix a step's name with its saga's key, if any, to distinguish it from steps of the workflow's other sagas."""
    return f"{key}~{step}" if key else step


def match_decision_to_step(decision: ApprovalDecision, waiting: dict[str, PendingApproval]) -> str:
    """Return the pending step that matches the decision's step and digest, or raise `ApplicationError`."""
    matches = [step for step, pending in waiting.items() if _is_decision_about(decision, step, pending)]
    if len(matches) == 1:
        return matches[0]
    if decision.step in waiting:
        message = f"the digest does not match the request of {decision.step}; review the request again"
        raise make_invalid_decision_error(message)
    names = ", ".join(waiting) or "nothing"
    subject = f"the step {decision.step!r}" if decision.step else "the request with this digest"
    raise make_invalid_decision_error(
        f"{subject} is not waiting for approval: it has not been reached or is already decided. Waiting: {names}"
    )


def _is_decision_about(decision: ApprovalDecision, step: str, pending: PendingApproval) -> bool:
    """Return whether the step and the digest match, as far as the decision gives them. A digest may be abbreviated."""
    if decision.step is not None and decision.step != step:
        return False
    return decision.digest is None or pending.digest.startswith(decision.digest)

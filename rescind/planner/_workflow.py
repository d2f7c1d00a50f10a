"""The planning workflow. Model requests are its only side effect.

The planner returns a whole plan, so that a person can review it before anything takes effect. In exchange, the model
cannot inspect anything before it plans. By default, a plan may have only one irreversible step, because a second could
fail after the first has happened.
"""

from pydantic import ValidationError
from temporalio import workflow

from rescind.planner._constants import PROPOSE_PLAN_WORKFLOW
from rescind.plans import PlanRequest, Proposal, Question
from rescind.plans._replan import request_proposal


@workflow.defn(name=PROPOSE_PLAN_WORKFLOW, failure_exception_types=[ValidationError])
class ProposePlan:
    """A workflow that requests a plan from a model, validates it, and asks for up to three corrections."""

    @workflow.run
    async def run(self, ask: PlanRequest) -> Proposal:
        """Generate a plan without running it.

        Raises:
            ActivityError: The model request failed. The cause has type `ModelNotReady` or `ModelFailed`.
        """
        return await request_proposal(Question(ask=ask))

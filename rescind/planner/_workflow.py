"""The planning workflow. Model requests are its only side effect."""

from __future__ import annotations

from pydantic import ValidationError
from temporalio import workflow

from rescind.planner._constants import PROPOSE
from rescind.plans import Ask, Proposal, Question
from rescind.plans._replan import proposed


@workflow.defn(name=PROPOSE, failure_exception_types=[ValidationError])
class ProposePlan:
    """A workflow that requests a plan from a model, validates it, and asks for up to three corrections."""

    @workflow.run
    async def run(self, ask: Ask) -> Proposal:
        """Generate a plan without running it.

        Raises:
            ActivityError: The model request failed. The cause has type `ModelNotReady` or `ModelFailed`.
        """
        return await proposed(Question(ask=ask))

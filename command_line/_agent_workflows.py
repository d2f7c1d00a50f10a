"""Rescind's workflows for plans and agents, extended to notify the operations team when a model's run fails.

They keep Rescind's workflow types and inputs, so that any starter and any worker can be combined.
"""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from pydantic import ValidationError
from temporalio import workflow

from rescind import SagaReport, SagaUndone, UndoIncomplete
from rescind._core.saga._cancellation import run_shielded
from rescind._core.saga._failure_notices import send_failure_notices
from rescind.agents import AgentDone, RunAgent, RunAgentInput
from rescind.agents._payloads import RUN_AGENT_WORKFLOW
from rescind.plans import ExecutePlan, ExecutePlanInput, PlanDone
from rescind.plans._payloads import EXECUTE_PLAN_WORKFLOW, PROPOSED_BY_MEMO

with workflow.unsafe.imports_passed_through():
    from activities.operations import NOTICES


@workflow.defn(name=EXECUTE_PLAN_WORKFLOW, failure_exception_types=[ValidationError])
class ExecutePlanWithNotices(ExecutePlan):
    """Runs a plan, and reports the failure of one that came from the `agent` command."""

    @workflow.run
    async def run(self, order: ExecutePlanInput) -> PlanDone:
        """See `ExecutePlan.run`."""
        if not workflow.memo_value(PROPOSED_BY_MEMO, ""):
            return await super().run(order)
        async with _notify_on_failure(order.plan.goal):
            return await super().run(order)


@workflow.defn(name=RUN_AGENT_WORKFLOW, failure_exception_types=[ValidationError])
class RunAgentWithNotices(RunAgent):
    """Runs the agent loop, and reports its failure."""

    @workflow.run
    async def run(self, order: RunAgentInput) -> AgentDone:
        """See `RunAgent.run`."""
        async with _notify_on_failure(order.goal):
            return await super().run(order)


@asynccontextmanager
async def _notify_on_failure(goal: str) -> AsyncGenerator[None]:
    """Do what `Saga(on_failure=NOTICES)` does, for a saga that Rescind's workflow opens."""
    try:
        yield
    except (SagaUndone, UndoIncomplete) as failure:
        workflow.deprecate_patch("agent-failure-notices")  # an open run may have this marker in its history
        # A goal can have 2,000 characters, and the outcome must fit behind it in the email's subject.
        reference = f'The agent run "{goal[:80]}{"…" if goal[80:] else ""}"'
        report = SagaReport.model_validate(failure.details[0])
        await run_shielded(send_failure_notices(NOTICES, reference, report))
        raise

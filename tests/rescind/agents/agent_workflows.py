"""A workflow in which an agent of pydantic-ai makes things."""

from datetime import timedelta

from pydantic_ai import Agent, UsageLimits
from pydantic_ai.durable_exec.temporal import PydanticAIWorkflow, TemporalDurability
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider
from temporalio import activity, workflow
from temporalio.common import RetryPolicy

from rescind import Saga, undoable
from rescind.agents import Limits
from rescind.agents.pydantic_ai import SagaToolset
from tests.rescind.agents.scenarios import ASKED, Goal

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

maker = Agent(
    OpenAIChatModel("scripted", provider=OpenAIProvider(openai_client=ASKED)),
    name="maker",
    capabilities=[
        TemporalDurability(
            model_activity_config={
                "start_to_close_timeout": timedelta(minutes=1),
                "retry_policy": RetryPolicy(initial_interval=timedelta(milliseconds=100), maximum_attempts=2),
            }
        )
    ],
)


@activity.defn
async def borrow(world: str, name: str) -> int:
    """Borrow a thing."""
    toy.WORLDS[world].make(name, "borrowed")
    return len(name)


@activity.defn
async def bring_back(world: str, name: str) -> None:
    """Bring it back."""
    toy.WORLDS[world].take_away(name)


ACTIVITIES = [borrow, bring_back]
BORROW = undoable(borrow, undo=bring_back)


@workflow.defn
class MakeByAgent(PydanticAIWorkflow):
    """Everything that the agent makes, or nothing."""

    __pydantic_ai_agents__ = [maker]  # noqa: RUF012  (pydantic-ai reads it so)

    @workflow.run
    async def run(self, goal: Goal) -> str:
        """Let the agent make things; answer with its last words."""
        limits = Limits(calls=goal.calls, returns=goal.returns, keep=goal.keep, heard=goal.heard)
        async with Saga() as saga:
            done = await maker.run(
                goal.words,
                toolsets=[SagaToolset(saga, [*toy.TOOLS, BORROW], limits=limits)],
                usage_limits=UsageLimits(request_limit=goal.requests),
            )
            await saga.commit()
        return done.output

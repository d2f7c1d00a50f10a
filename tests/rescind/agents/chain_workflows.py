"""A workflow in which an agent of LangChain's `create_agent` makes things; it all runs there but for the model."""

from datetime import timedelta
from typing import Any

from langchain.agents import create_agent
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import BaseMessage, messages_from_dict, messages_to_dict
from langchain_core.outputs import ChatGeneration, ChatResult
from temporalio import activity, workflow

from rescind import Saga
from rescind.agents.langgraph import run_graph, saga_tools
from tests.rescind.agents.graph_workflows import MODELS
from tests.rescind.agents.scenarios import Goal

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


@activity.defn
async def ask_model(messages: list[dict[str, Any]]) -> dict[str, Any]:
    """Ask the scripted model."""
    answer = await MODELS[0].ainvoke(messages_from_dict(messages))
    return messages_to_dict([answer])[0]


class ActivityChatModel(BaseChatModel):
    """Asks by an activity."""

    @property
    def _llm_type(self) -> str:
        return "scripted"

    def bind_tools(self, *_: Any, **__: Any) -> "ActivityChatModel":
        """The model that is asked knows them."""
        return self

    def _generate(self, *_: Any, **__: Any) -> ChatResult:
        raise NotImplementedError

    async def _agenerate(self, messages: list[BaseMessage], *_: Any, **__: Any) -> ChatResult:
        patience = timedelta(minutes=1)
        said = await workflow.execute_activity(
            ask_model, messages_to_dict(messages), start_to_close_timeout=patience
        )
        return ChatResult(generations=[ChatGeneration(message=messages_from_dict([said])[0])])


@workflow.defn
class MakeByChain:
    """Everything that the agent makes, or nothing."""

    @workflow.run
    async def run(self, goal: Goal) -> str:
        """Let the agent make things; answer with its last words."""
        async with Saga() as saga:
            agent = create_agent(ActivityChatModel(), tools=saga_tools(saga, toy.TOOLS))
            done = await run_graph(agent, goal.words, {"recursion_limit": 2 * goal.requests})
            await saga.commit()
        return str(done["messages"][-1].content)

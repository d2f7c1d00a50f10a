"""A worker for the provider tests, run in a process of its own. The environment locates the endpoint."""

import asyncio
import os
from datetime import timedelta

from langchain_anthropic import ChatAnthropic
from langchain_core.tools import tool
from langchain_google_genai import ChatGoogleGenerativeAI
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from pydantic_ai.durable_exec.temporal import PydanticAIPlugin
from temporalio.client import Client
from temporalio.langgraph import LangGraphPlugin
from temporalio.openai_agents import OpenAIAgentsPlugin
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.agents import AgentOutcome
from rescind.agents.langgraph import add_tools, functions
from rescind.planner import planner_activities
from tests.rescind import toy_world
from tests.rescind.agents.driver import add_note
from tests.rescind.agents.provider_tools import MODELS, TOOLS
from tests.rescind.agents.provider_workflows import ThreeTurns
from tests.system.model.remote_state import FarWorlds

_CHAT_MODELS = {"openai": ChatOpenAI, "anthropic": ChatAnthropic, "gemini": ChatGoogleGenerativeAI}


class ModelNode:
    """Queries one provider."""

    def __init__(self, provider: str) -> None:
        url = {"base_url": os.environ["GOOGLE_GEMINI_BASE_URL"]} if provider == "gemini" else {}
        model = _CHAT_MODELS[provider](model=MODELS[provider].partition(":")[2], **url)
        self._model = model.bind_tools([*functions(TOOLS, chat=True), add_note, AgentOutcome])

    async def run(self, state: MessagesState) -> dict:
        return {"messages": [await self._model.ainvoke(state["messages"])]}


def _build_graph(provider: str) -> StateGraph:
    graph, options = (
        StateGraph(MessagesState),
        {"execute_in": "activity", "start_to_close_timeout": timedelta(minutes=1)},
    )
    graph.add_node("model", ModelNode(provider).run, metadata=options)
    graph.add_edge(START, "model")
    add_tools(graph, TOOLS, model="model", tool_node=ToolNode([tool(add_note)]))
    return graph


async def work(queue: str) -> None:
    toy_world.WORLDS = FarWorlds(os.environ["RESCIND_MODEL_WORLDS"])
    graphs = LangGraphPlugin(graphs={provider: _build_graph(provider) for provider in _CHAT_MODELS})
    workers = []
    for name, plugins in {
        "openai-agents": [OpenAIAgentsPlugin()],
        "others": [PydanticAIPlugin(), graphs],
    }.items():
        plugin = RescindPlugin(
            TOOLS, ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None, strict_sandbox=True
        )
        client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[*plugins, plugin])
        activities = planner_activities(TOOLS)
        workers.append(
            Worker(
                client,
                task_queue=f"{queue}-{name}",
                workflows=[ThreeTurns],
                activities=activities,
            )
        )
    print("ready", flush=True)  # noqa: T201
    await asyncio.gather(*(worker.run() for worker in workers))

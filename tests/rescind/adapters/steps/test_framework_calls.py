"""A framework's model requests and streams are not writes, and its model's failure is not a bug.

The types of Strands are stand-ins here. `tests/docs/test_agent_activities_page.py` runs the real framework.
"""

from typing import Any

import botocore.session
import pytest
from botocore.errorfactory import ClientExceptionsFactory
from langchain_core.messages import AIMessage
from langgraph.graph import START, MessagesState, StateGraph
from pydantic_ai import Agent
from pydantic_ai.durable_exec.temporal import TemporalDurability
from pydantic_ai.models.test import TestModel
from temporalio import activity
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import ActivityError
from temporalio.langgraph import LangGraphPlugin, graph

from rescind import Saga, undoable
from rescind.agents.langgraph import add_tools
from tests.compat.patches.scenario_framework_reads import ModelInput
from tests.rescind.adapters.steps.app import SECOND, call, in_saga, retries
from tests.rescind.adapters.steps.test_rejected import Tenants, insert

pytestmark = pytest.mark.ci


def list_untracked_calls(body):
    async def run():
        async with Saga() as saga:
            await body()
            return (await saga.rollback()).beside

    return run


@pytest.mark.parametrize(
    "name", ["invoke_model", "invoke_model_streaming", "agent__a__event_stream_handler", "crm-list-tools"]
)
async def test_name_is_a_read_only_with_a_type_of_the_framework(app, name):
    @activity.defn(name=name)
    async def run(request: Any) -> None: ...

    async with app.serve(run):
        assert await app.run(list_untracked_calls(lambda: call(run, ModelInput()))) == []
        assert await app.run(list_untracked_calls(lambda: call(run, {}))) == [name]


async def test_stream_handler_of_pydantic_ai_is_not_a_write(app):
    shown = []

    async def show(_, events):
        shown.extend([event async for event in events])

    agent = Agent(
        TestModel(),
        name="support",
        output_type=int,
        capabilities=[TemporalDurability(event_stream_handler=show)],
    )
    activities = TemporalDurability.from_agent(agent).temporal_activities
    async with app.serve(*activities, cache=10, client_options={"data_converter": pydantic_data_converter}):
        assert await app.run(list_untracked_calls(lambda: agent.run("Hello"))) == []
    assert shown


async def answer(state: MessagesState) -> dict:
    return {"messages": [AIMessage("Hello", id="answer")]}


async def save(state: MessagesState) -> dict:
    return {}


async def test_streamed_graph_lists_its_other_nodes_but_not_its_model(app):
    built = StateGraph(MessagesState).add_edge(START, "answer")
    for node in (answer, save):
        built.add_node(node, metadata={"execute_in": "activity", "start_to_close_timeout": 60 * SECOND})
    add_tools(built, [], model="answer", then="save")

    async def stream():
        return [update async for update in graph("chat").compile().astream({"messages": []})]

    async with app.serve(cache=10, worker_options={"plugins": [LangGraphPlugin(graphs={"chat": built})]}):
        assert await app.run(list_untracked_calls(stream)) == ["chat.save"]


class EventLoopException(Exception):
    """Strands wraps every error of a later model request in this."""

    __module__ = "strands.types.exceptions"

    def __init__(self, original_exception):
        super().__init__(str(original_exception))
        self.original_exception = original_exception


@pytest.mark.parametrize("is_caught", [False, True])
async def test_wrapped_permanent_error_of_bedrock_rolls_back_and_keeps_its_type(app, is_caught):
    model = botocore.session.Session().get_service_model("bedrock-runtime")
    errors, tenants = ClientExceptionsFactory().create_client_exceptions(model), Tenants("")
    undoable(Tenants.insert, undo=Tenants.delete, idempotent=True, undo_idempotent=True, creates=True)

    @activity.defn
    async def invoke_model(request: Any) -> None:
        kind = errors.ThrottlingException if activity.info().attempt == 1 else errors.ValidationException
        raise kind({}, "ConverseStream")

    async def run_agent():
        await insert()
        try:
            await call(invoke_model, ModelInput(), retry_policy=retries(0))
        except ActivityError as error:
            raise EventLoopException(error) from error

    async def catch():
        try:
            return await in_saga(run_agent)()
        except EventLoopException as error:
            return error.original_exception.cause.type

    async with app.serve(invoke_model, *tenants.activities):
        outcome = await app.run(catch if is_caught else in_saga(run_agent))
    assert outcome == ("ValidationException" if is_caught else "EventLoopException")
    assert (tenants.attempts, tenants.rows) == (1, set())

"""The support agent in each framework, as a single saga and as a chat. The sandbox imports this module for each run."""

from contextlib import suppress
from dataclasses import replace
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, FailureError

from rescind import Saga, SagaReport, SagaUndone, UndoIncomplete

with workflow.unsafe.imports_passed_through():
    import agents
    import pydantic_ai
    from langchain_core.messages import HumanMessage, ToolMessage
    from temporalio.contrib.workflow_streams import WorkflowStream
    from temporalio.langgraph import graph
    from temporalio.openai_agents.workflow import activity_as_tool

    from rescind.agents import AgentCalls, AgentOutcome, ChatTurn
    from rescind.agents.langgraph import get_outcome, run_graph
    from rescind.agents.openai_agents import saga_tools
    from rescind.agents.pydantic_ai import SagaToolset
    from tests.system.conversations.models import PYDANTIC_AGENT, STREAMING_PYDANTIC_AGENT, TIMEOUT, ask_model
    from tests.system.conversations.scripts import ON_OPENAI, Conversation
    from tests.system.conversations.tools import APPROVED, EMAIL, IMMEDIATE_ACTIVITIES, LIMITS, TOOLS

_SAGA_OPTIONS = {"approved": APPROVED, "read_only_calls": ["ask_model", "delegate"]}
_ACTIVITY_OPTIONS = {
    "retry_policy": RetryPolicy(maximum_attempts=4, non_retryable_error_types=["BadRequest"]),
    **TIMEOUT,
}


def _show_errors(tool: agents.FunctionTool) -> agents.FunctionTool:
    """Pass a failure to the model, as `function_tool` and most other frameworks do."""

    async def invoke(context: Any, arguments: str) -> Any:
        try:
            return await tool.on_invoke_tool(context, arguments)
        except FailureError as error:
            return f"Error: {error.cause if isinstance(error, ActivityError) else error}"

    return replace(tool, on_invoke_tool=invoke)


class _SupportAgent:
    def __init__(self, saga: Saga, conversation: Conversation) -> None:
        self._saga, self._conversation = saga, conversation

    async def run(self, goal: str) -> None:
        """Raise unless the model reports success."""
        run = {
            "pydantic-ai": self._run_pydantic_ai,
            "langgraph": self._run_langgraph,
            "agent-calls": self._run_loop,
            **dict.fromkeys(ON_OPENAI, self._run_openai),
        }[self._conversation.framework]
        (await run(goal)).require_success()

    async def delegate(self, goal: str) -> str:
        try:
            async with self._saga.savepoint():
                await self.run(goal)
        except (FailureError, ExceptionGroup, agents.AgentsException, pydantic_ai.AgentRunError) as error:
            return f"The colleague failed: {error}"
        return "The colleague succeeded."

    async def _run_pydantic_ai(self, goal: str) -> AgentOutcome:
        agent = STREAMING_PYDANTIC_AGENT if self._conversation.streams else PYDANTIC_AGENT
        own = pydantic_ai.FunctionToolset([pydantic_ai.Tool(self.delegate, durable=False)], id="own")
        return (await agent.run(goal, toolsets=[SagaToolset(self._saga, TOOLS, limits=LIMITS), own])).output

    def _build_openai_tools(self) -> list[agents.Tool]:
        if self._conversation.framework == "openai-agents":
            return saga_tools(self._saga, TOOLS, limits=LIMITS)
        tools = [activity_as_tool(each, **_ACTIVITY_OPTIONS) for each in IMMEDIATE_ACTIVITIES]
        if self._conversation.shows_errors:
            tools = [*map(_show_errors, tools)]
        return [*tools, *saga_tools(self._saga, [EMAIL], limits=LIMITS)]

    async def _run_openai(self, goal: str) -> AgentOutcome:
        colleague = agents.Agent(name="colleague", tools=self._build_openai_tools(), output_type=AgentOutcome)
        delegations = colleague.as_tool("ask", "Ask a colleague."), agents.function_tool(self.delegate)
        agent = colleague.clone(name="support", tools=[*colleague.tools, *delegations])
        if not self._conversation.streams:
            return (await agents.Runner.run(agent, goal, max_turns=20)).final_output
        result = agents.Runner.run_streamed(agent, goal, max_turns=20)
        async for _ in result.stream_events():
            pass
        return result.final_output

    async def _run_langgraph(self, goal: str) -> AgentOutcome:
        state = {"messages": [HumanMessage(goal, id=goal)]}
        while True:
            if self._conversation.streams:
                state = [
                    each async for each in graph("support").compile().astream(state, stream_mode="values")
                ][-1]
            else:
                state = await run_graph("support", state)
            if not (call := state["messages"][-1].additional_kwargs.get("delegation")):
                return get_outcome(state)
            output = await self.delegate(**call["args"])
            state["messages"].append(ToolMessage(output, tool_call_id=call["id"], id=call["id"]))

    async def _run_loop(self, goal: str) -> AgentOutcome:
        calls, outputs = AgentCalls(self._saga, TOOLS, limits=LIMITS), {}
        while True:
            reply = await workflow.execute_activity(ask_model, args=[goal, outputs], **_ACTIVITY_OPTIONS)
            match reply.calls:
                case []:
                    return AgentOutcome(success=False, summary=reply.text)
                case [(_, "AgentOutcome", arguments)]:
                    return AgentOutcome(**arguments)
                case [(call_id, "delegate", arguments)]:
                    outputs[call_id] = await self.delegate(**arguments)
                case _:
                    results = await calls.call_all((name, arguments) for _, name, arguments in reply.calls)
                    outputs.update(zip((call[0] for call in reply.calls), results, strict=True))


@workflow.defn
class SupportRequest:
    """Handles one request in one saga."""

    def __init__(self) -> None:
        self._stream = WorkflowStream()

    @workflow.run
    async def run(self, conversation: Conversation) -> SagaReport:
        async with Saga(**_SAGA_OPTIONS) as saga:
            await _SupportAgent(saga, conversation).run(f"{conversation.name}.1")
            await saga.commit(final=True)
        return saga.report()


@workflow.defn
class SupportChat:
    """Runs a turn for each Update."""

    @workflow.init
    def __init__(self, conversation: Conversation) -> None:
        self._conversation, self._turn, self._stream = conversation, 0, WorkflowStream()

    @workflow.run
    async def run(self, conversation: Conversation) -> None:
        await workflow.wait_condition(
            lambda: self._turn == len(conversation.turns) and workflow.all_handlers_finished()
        )

    @workflow.update
    async def say(self) -> SagaReport:
        self._turn += 1
        with suppress(SagaUndone, UndoIncomplete):
            async with ChatTurn(self._turn, **_SAGA_OPTIONS) as saga:
                await _SupportAgent(saga, self._conversation).run(f"{self._conversation.name}.{self._turn}")
                await saga.commit()
        return saga.report()

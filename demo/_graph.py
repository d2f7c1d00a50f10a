"""A LangGraph agent that provisions an environment with the five tools of `ProvisionEnvironment`."""

from datetime import timedelta
from typing import Any

from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from langchain_core.messages import AIMessage, convert_to_messages
    from langgraph.graph import START, MessagesState, StateGraph

    from activities.chat import NOTIFY
    from activities.ecs_services import DEPLOY_SERVICE
    from activities.git_branches import CREATE_BRANCH
    from activities.operations import NOTICES
    from activities.postgres_schema import MIGRATE
    from activities.s3_buckets import CREATE_BUCKET
    from demo._environment_plan import GOAL, build_steps
    from rescind.agents.langgraph import add_tools, get_outcome, run_graph

GRAPH = "provision"
TOOLS = (CREATE_BRANCH, CREATE_BUCKET, MIGRATE, DEPLOY_SERVICE, NOTIFY)


@workflow.defn
class ProvisionWithGraph:
    """Runs the graph in a saga, in which each tool call is a step."""

    @workflow.run
    async def run(self, name: str) -> str:
        """Commit if the model reports success. Otherwise roll back, and notify the operations team."""
        async with Saga(reference=f"Environment {name}", on_failure=NOTICES) as saga:
            outcome = get_outcome(await run_graph(GRAPH, f"{GOAL}: {name}"))
            outcome.require_success()
            await saga.commit()
        return outcome.summary


def build_graph() -> StateGraph[Any, Any, Any, Any]:
    """Return a graph that alternates between the model and the tools that it calls."""
    options = {"execute_in": "activity", "start_to_close_timeout": timedelta(minutes=2)}
    graph = StateGraph(MessagesState)
    graph.add_node("call_model", call_model, metadata=options)
    graph.add_edge(START, "call_model")
    add_tools(graph, TOOLS, model="call_model")  # adds the `tools` node and its edges
    return graph


async def call_model(state: MessagesState) -> dict[str, list[AIMessage]]:
    """Answer as a model would: call the next tool, or report the outcome after the last call or a failed one.

    To use a real model, bind it with `bind_tools([*functions(TOOLS), AgentOutcome])`, and return its answer to
    `state["messages"]`.
    """
    goal, *replies = convert_to_messages(state["messages"])
    steps = build_steps(goal.text.removeprefix(f"{GOAL}: "))
    results = [reply.text for reply in replies if reply.type == "tool"]
    arguments: dict[str, Any]
    if results and not results[-1].startswith("{"):  # a result is a JSON object, and an error is a sentence
        function, arguments = "AgentOutcome", {"success": False, "summary": results[-1]}
    elif len(results) == len(steps):
        function, arguments = "AgentOutcome", {"success": True, "summary": "The environment is ready."}
    else:
        step = steps[len(results)]
        function, arguments = step["tool"].replace(".", "-"), step["arguments"]
    call = {"id": f"call-{len(results)}", "name": function, "args": arguments}
    return {"messages": [AIMessage(content="", tool_calls=[call])]}

"""Runs LangGraph and LangChain tool calls as saga steps, using Temporal's LangGraph integration.

Install Rescind's `langgraph` extra and the package for your model, such as `langchain-openai`. Bind
`functions(TOOLS)` and `AgentOutcome` to the model, and let `add_tools` add the node that runs the model's calls. In the
worker, add `LangGraphPlugin(graphs={"orders": graph})` from `temporalio.langgraph` to the client's plugins. Inside the
saga, run the graph with `run_graph`. The repository has a complete program in `docs/samples/agents/`, in the files
`order_graph.py` and `with_langgraph.py`.

The model reports success by calling `AgentOutcome`. If it ends with plain text instead, the saga is undone, so ask for
that call in the model's instructions. If your model supports forced tool calls, also pass `tool_choice="any"` to
`bind_tools`.

LangGraph's `recursion_limit` counts nodes. Each model request and its tool calls pass through two nodes, so set the
limit to twice the number of requests that you allow.

The sample uses `ChatOpenAI`. For another model provider, replace it with one of these classes:

- `ChatAnthropic` from `langchain_anthropic`.
- `ChatGoogleGenerativeAI` from `langchain_google_genai`.
- `ChatBedrockConverse` from `langchain_aws`. Pass it `timeout=600`, because boto3 waits only a minute by default.

A node's activity sends no heartbeats. If the worker crashes during a model request, Temporal retries the request only
after its `start_to_close_timeout`.

If you extend the graph, write the functions of conditional edges with `async def`, and keep side effects out of the
model's node. `add_tools` says how to add further model nodes, and tools that have no undo.

You can also run a LangChain agent instead of your own graph. Build the agent inside the saga with
`create_agent(model, tools=saga_tools(saga, TOOLS), response_format=AgentOutcome)`, and pass it to `run_graph` in place
of a graph's name. The agent runs in the workflow, so `model` must make its requests in an activity, as `TemporalModel`
from `temporalio-deepagents` does.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar, copy_context
from datetime import timedelta
from typing import Any, cast
from uuid import UUID

from langchain_core.callbacks import AsyncCallbackHandler
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import merge_configs, var_child_runnable_config
from langchain_core.tools import BaseTool, StructuredTool
from langgraph.graph import END, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.prebuilt.tool_node import ToolCallRequest
from langgraph.pregel import Pregel
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.langgraph import graph as registered

from rescind._core.contract._errors import ToolRefused
from rescind._core.contract._tool import AnyTool
from rescind._core.saga._agent_frameworks import ActivityKind, activity_classifier, node_classifiers
from rescind._core.saga._model_calls import ToolFunction
from rescind._core.saga._patches import Patch
from rescind._core.saga._saga import get_current_saga
from rescind._temporal_compat import hook_langgraph_tools
from rescind.agents._errors import GivenUp, agent_config_error
from rescind.agents._function_calls import note_rejected_call, run_tool_function
from rescind.agents._functions import build_function_definitions, index_tools
from rescind.agents._langchain_messages import (
    State,
    assign_message_ids,
    find_last_response,
    get_messages,
    get_tool_calls,
)
from rescind.agents._langgraph_nodes import (
    OUTCOME_KEY,
    TOOLS_NODE,
    UNTRACKED_NODE,
    LangChainCalls,
    ToolNodes,
    get_tool_function,
    list_undeclared_tools,
)
from rescind.agents._outcome import AgentOutcome
from rescind.agents._own_tools import (
    begin_own_call,
    may_write_through_steps,
    require_declared_tools,
    track_framework_tool,
)
from rescind.agents._payloads import Function
from rescind.agents._rich_output import unpack_output
from rescind.agents._state import (
    Limits,
    begin_tool_function,
    find_tool_functions_with,
    is_in_agent_run,
    mark_agent_run,
)
from rescind.agents._tool_calls import AgentCalls
from rescind.plans._call_arguments import replace_maps
from rescind.plans._model_schemas import to_portable_schema
from rescind.saga import Saga

_MODEL_NODE_KEY = "rescind_model_node"
_UNDECLARED_TOOLS_KEY = "rescind_undeclared_tools"
_SAGA_TOOL_TAG = "rescind"

_UNTRACKED_NODE_OPTIONS: dict[str, Any] = {
    "execute_in": "activity",
    "start_to_close_timeout": timedelta(minutes=2),
    "retry_policy": RetryPolicy(maximum_attempts=1),  # these tools are not known to be idempotent
}


def functions(tools: Iterable[AnyTool], *, chat: bool = False) -> list[dict[str, Any]]:
    """Return function definitions for `model.bind_tools(functions(TOOLS))`. They suit any provider.

    Args:
        tools: The tools that the model may call.
        chat: Include `history` and `undo`, for a graph that runs in a `ChatTurn`.
    """
    return [
        {"type": "function", "function": _describe_function(function, "parameters")}
        for function in build_function_definitions(tools, chat=chat)
    ]


def _describe_function(function: Function, schema_key: str) -> dict[str, Any]:
    """Omit strict mode, which Anthropic limits, and maps, whose value type LangChain's Gemini client drops."""
    return {
        "name": function.name,
        "description": function.description,
        schema_key: to_portable_schema(replace_maps(function.parameters)),
    }


def add_tools(
    graph: StateGraph[Any, Any, Any, Any],
    tools: Iterable[AnyTool],
    *,
    model: str,
    then: str = END,
    limits: Limits | None = None,
    tool_node: ToolNode | None = None,
    tool_node_options: Mapping[str, Any] | None = None,
) -> None:
    """Add a `tools` node that runs each tool call in the model's last message as a saga step.

    The model node routes to `tools` whenever it makes a call, even a malformed one, and `tools` routes back.
    After `interrupt()`, LangGraph runs a node again, and only its equal calls reuse their steps. See
    docs/agent-frameworks.md. Steps that require approval wait automatically.

    Give any other node that only queries a model the metadata `"model_request": True`, so that it counts as a read.
    Such a node should add its text as a user message, because Anthropic and Gemini reject a conversation that ends with
    an assistant message. Create one `LangGraphPlugin` per graph, because the plugin modifies the graph.

    Args:
        graph: A graph whose state has `messages`.
        tools: The tools that the model may call.
        model: Name of the model node. It must have no side effects.
        then: The next node if the model makes no tool call, or calls `AgentOutcome`.
        limits: Limits on calls, rollbacks and output size, per saga.
        tool_node: The graph's own tools, which have no undo. Each call runs in an activity, after Rescind's,
            and sees the state as JSON. `run_graph` refuses the graph unless the saga accepts them, for example
            in its `read_only_calls`.
        tool_node_options: That activity's options. By default it has two minutes and one attempt.

    Raises:
        ToolRefused: `tools` has something other than a Rescind tool, or shares a name with `tool_node`.
    """
    catalogue = tuple(index_tools(tools).values())
    for function in build_function_definitions(catalogue):
        if tool_node and function.name in tool_node.tools_by_name:
            raise ToolRefused(function.name, ["tool_node has a tool of the same name; remove it there"])
    options = {**_UNTRACKED_NODE_OPTIONS, **(tool_node_options or {})}
    is_in_workflow = options["execute_in"] == "workflow"
    nodes = ToolNodes(catalogue, limits, tool_node, model, then, is_in_workflow=is_in_workflow)
    undeclared = list_undeclared_tools(tool_node, is_in_workflow=is_in_workflow) if tool_node else []
    metadata = {"execute_in": "workflow", _MODEL_NODE_KEY: model, _UNDECLARED_TOOLS_KEY: undeclared}
    graph.add_node(TOOLS_NODE, nodes.run_saga_tools, metadata=metadata)
    graph.add_conditional_edges(model, nodes.route_response, [TOOLS_NODE, then])
    graph.add_conditional_edges(
        TOOLS_NODE, nodes.route_results, [model, then, *([UNTRACKED_NODE] if tool_node else [])]
    )
    if tool_node:
        graph.add_node(UNTRACKED_NODE, cast("Any", nodes.run_untracked_tool), metadata=options)
        graph.add_edge(UNTRACKED_NODE, model)


def saga_tools(saga: Saga, tools: Iterable[AnyTool], *, limits: Limits | None = None) -> list[BaseTool]:
    """Return tools for LangChain's `create_agent`. It runs in the workflow, so model requests must use an activity.

    Args:
        saga: The open saga.
        tools: The tools that the model may call.
        limits: Limits on calls, rollbacks and output size.
    """
    calls = LangChainCalls(saga, tools, limits=limits)
    return [_to_langchain_tool(calls, function) for function in calls.functions]


async def run_graph(
    graph: str | Pregel[Any, Any, Any, Any], state: str | State, config: RunnableConfig | None = None
) -> dict[str, Any]:
    """Run a graph in the workflow and return its final state.

    Args:
        graph: A name registered with Temporal's `LangGraphPlugin`, or an agent from `create_agent`.
        state: The goal in natural language, or the initial state.
        config: LangGraph configuration, such as `{"recursion_limit": 50}`.

    Raises:
        ApplicationError: With type `AgentRefused` if the graph cannot run in a workflow, or has a tool that a rollback
            would not undo. No step was started.
        GivenUp: The graph was interrupted or left a tool call unhandled. The saga undoes all steps.
    """
    compiled = _compile_graph(graph) if isinstance(graph, str) else graph
    if not is_in_agent_run():
        require_declared_tools(_iter_undeclared_tools(compiled))
    tracker = _CallTracker()
    outer_classifier = activity_classifier.get()
    if get_current_saga() and Patch.AGENT_STATE.is_active():
        config = merge_configs(config, {"callbacks": [tracker]})
    activity_classifier.set(tracker.classify_activity)
    try:
        with mark_agent_run(), find_tool_functions_with(tracker.find_tool_function):
            final_state = cast("dict[str, Any]", await compiled.ainvoke(assign_message_ids(state), config))
    finally:
        activity_classifier.set(outer_classifier)
    if "__interrupt__" in final_state:
        raise GivenUp(
            "its graph stopped at `interrupt()`, which `run_graph` cannot resume. To wait for an answer, follow "
            '"Ask the user with interrupt()" in docs/agent-frameworks.md. Steps that require approval wait '
            "automatically"
        )
    last = final_state["messages"][-1] if final_state.get("messages") else None
    if isinstance(last, AIMessage) and get_tool_calls(last):
        raise GivenUp("its last tool call was malformed or not handled")
    return final_state


def _iter_undeclared_tools(graph: Pregel[Any, Any, Any, Any]) -> Iterator[str]:
    """Yield the tools without an undo that `add_tools` or `create_agent` was given."""
    for node in graph.nodes.values():
        yield from (node.metadata or {}).get(_UNDECLARED_TOOLS_KEY, ())
        if isinstance(node.bound, ToolNode):
            yield from list_undeclared_tools(node.bound, is_in_workflow=True)


def get_outcome(state: State) -> AgentOutcome:
    """Return the `AgentOutcome` with which the model ended. A reply in plain text is not a success.

    Offer it with `bind_tools([..., AgentOutcome])`, or with `create_agent(..., response_format=AgentOutcome)`.
    """
    if isinstance(structured := state.get("structured_response"), AgentOutcome):
        return structured
    for message in reversed(state["messages"]):  # a later node may have added a reply
        if OUTCOME_KEY in message.response_metadata:
            return AgentOutcome.model_validate(message.response_metadata[OUTCOME_KEY])
        if message.type in ("human", "tool"):
            break
    response = find_last_response(state)
    return AgentOutcome(success=False, summary=response.text if response else "")


def _classify_node_activity(activity: str) -> ActivityKind:
    """Classify an activity named `<graph>.<node>`. It may belong to a graph that another graph's node runs."""
    name, _, node = activity.rpartition(".")
    try:
        nodes = copy_context().run(registered, name).nodes  # the lookup would reset the caller's node cache
    except KeyError, RuntimeError:
        return None
    if node not in nodes:
        return None
    model = (nodes[TOOLS_NODE].metadata or {}).get(_MODEL_NODE_KEY) if TOOLS_NODE in nodes else None
    if node == model or (nodes[node].metadata or {}).get("model_request"):
        return "model request"
    return "tracked elsewhere" if model and node == UNTRACKED_NODE else None


node_classifiers.append(_classify_node_activity)

_current_model_run = ContextVar[UUID | None]("rescind_model_run", default=None)


class _CallTracker(AsyncCallbackHandler):
    """Observes the chat models and tools that run in workflow code. Inline handlers share their caller's context."""

    run_inline = raise_error = True

    def __init__(self) -> None:
        self._model_runs = set[UUID | None]()
        self._functions: dict[object, ToolFunction | None] = {}
        self._endings: dict[UUID, Callable[[], None]] = {}

    def find_tool_function(self) -> ToolFunction | None:
        """LangChain gives a tool's function, but not its callbacks, a configuration whose parent is the tool's run."""
        callbacks = (var_child_runnable_config.get() or {}).get("callbacks")
        return self._functions.get(getattr(callbacks, "parent_run_id", None))

    def classify_activity(self, activity: str) -> ActivityKind:
        is_in_chat_model = _current_model_run.get() in self._model_runs
        return "model request" if is_in_chat_model else _classify_node_activity(activity)

    async def on_chat_model_start(self, *_: Any, run_id: UUID, **__: Any) -> None:
        _current_model_run.set(run_id)
        self._model_runs.add(run_id)

    async def on_llm_end(self, *_: Any, run_id: UUID, **__: Any) -> None:
        self._model_runs.discard(run_id)

    async def on_llm_error(self, *_: Any, run_id: UUID, **__: Any) -> None:
        self._model_runs.discard(run_id)

    async def on_tool_start(
        self, serialized: dict[str, Any], *_: Any, run_id: UUID, tags: list[str] | None = None, **__: Any
    ) -> None:
        self._functions[run_id] = begin_tool_function("langchain_core")
        if _SAGA_TOOL_TAG not in (tags or ()):
            track_framework_tool(serialized["name"], is_watched=True)
            self._endings[run_id] = begin_own_call(serialized["name"])

    async def on_tool_end(self, *_: Any, run_id: UUID, **__: Any) -> None:
        if function := self._functions.get(run_id):
            function.end()
        if end := self._endings.pop(run_id, None):
            end()

    async def on_tool_error(self, *_: Any, run_id: UUID, **__: Any) -> None:
        await self.on_tool_end(run_id=run_id)


async def _run_tool_call(request: ToolCallRequest, invoke: Callable[[], Awaitable[Any]]) -> Any:
    """Run one call of a `ToolNode`, such as that of `create_agent`, which never receives the malformed ones."""
    if not workflow.in_workflow():
        return await invoke()
    call = request.tool_call
    tool = request.tool
    messages = list[Any]()
    with suppress(KeyError, AttributeError):  # the application's state may keep them elsewhere
        messages = get_messages(request.state)
    response = find_last_response({"messages": messages})
    if any(isinstance(each["args"], str) for each in get_tool_calls(response)):
        note_rejected_call()

    def refuse(message: str) -> ToolMessage:
        return ToolMessage(message, name=call["name"], tool_call_id=call["id"], status="error")

    if tool and _SAGA_TOOL_TAG not in (tool.tags or ()) and may_write_through_steps(get_tool_function(tool)):
        goals = (each.id for each in reversed(messages) if getattr(each, "type", None) == "human")
        run = next(goals, None) or object()
        result = await run_tool_function(tool, call["args"], run=run, invoke=invoke, refuse=refuse)
    else:
        result = await invoke()
    if isinstance(result, ToolMessage) and result.status == "error":
        note_rejected_call()
    return result


hook_langgraph_tools(_run_tool_call)


class _NullCache(dict[str, Any]):
    """Disables the integration's cache, which would skip a node that receives the same input twice."""

    def __bool__(self) -> bool:
        return True

    def __setitem__(self, key: str, value: Any) -> None:
        pass


def _compile_graph(name: str) -> Pregel[Any, Any, Any, Any]:
    try:
        graph = registered(name, cache=_NullCache())
    except (KeyError, RuntimeError) as error:
        raise agent_config_error(str(error.args[0]), "Register the graph with LangGraphPlugin") from None
    for node, branches in graph.branches.items():
        for path, branch in branches.items():
            if getattr(branch.path, "func", None):  # set only for synchronous conditions
                raise agent_config_error(
                    f"the condition {path} after the node {node} is a `def`, which LangGraph runs in a thread, but "
                    "workflows cannot use threads",
                    "Make it an `async def`",
                )
    try:
        return cast("Pregel[Any, Any, Any, Any]", graph.compile())
    except ValueError as error:
        raise agent_config_error(f"the graph {name} is invalid: {error}", "Fix its nodes and edges") from None


def _to_langchain_tool(calls: AgentCalls, function: Function) -> BaseTool:
    async def call(**arguments: Any) -> tuple[Any, Any]:
        return unpack_output(await calls.call_or_error_text(function.name, arguments))

    return StructuredTool(
        **_describe_function(function, "args_schema"),
        coroutine=call,
        response_format="content_and_artifact",
        tags=[_SAGA_TOOL_TAG],
    )

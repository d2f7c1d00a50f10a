"""Reads and repairs LangChain messages, which activities and replay would otherwise change."""

from collections.abc import Mapping, Sequence
from typing import Any, TypeAlias, TypedDict, cast

from langchain_core.messages import AIMessage, AnyMessage, BaseMessage, HumanMessage, ToolCall
from langchain_core.messages.utils import convert_to_messages
from temporalio import workflow

State: TypeAlias = Mapping[str, Any]


class RawToolCall(TypedDict):
    """A tool call from a model message. `args` is a string if it could not be parsed."""

    id: str
    name: str
    args: dict[str, Any] | str


def assign_message_ids(state: str | State) -> State:
    """Give each message a deterministic ID. LangGraph's random IDs would differ on replay."""
    if isinstance(state, str):
        return {"messages": [HumanMessage(state, id=new_message_id())]}
    if "messages" not in state:
        return state
    value: list[Any] | str | BaseMessage = state["messages"]
    messages = value if isinstance(value, list) else [value]
    return {**state, "messages": [_ensure_message_id(message) for message in convert_to_messages(messages)]}


def _ensure_message_id(message: BaseMessage) -> BaseMessage:
    return message if message.id else message.model_copy(update={"id": new_message_id()})


def new_message_id() -> str:
    """Return an ID that is the same on replay."""
    return str(workflow.uuid4())


def get_messages(state: Any) -> list[Any]:
    """Return the messages of a state that is a mapping or an object."""
    messages: list[Any] = cast("State", state)["messages"] if isinstance(state, Mapping) else state.messages
    return messages


def find_last_response(state: Any) -> AIMessage | None:
    """Return the model's latest message."""
    return next(
        (message for message in reversed(get_messages(state)) if isinstance(message, AIMessage)), None
    )


def get_tool_calls(message: BaseMessage | None) -> list[RawToolCall]:
    """Return all of a message's tool calls. Activity serialization moves invalid ones to `additional_kwargs`."""
    if not isinstance(message, AIMessage):
        return []
    calls: list[Any] = [
        *message.tool_calls,
        *message.invalid_tool_calls,
        *message.additional_kwargs.get("invalid_tool_calls", ()),
    ]
    return [
        RawToolCall(id=call["id"] or "", name=call["name"] or "", args=call["args"] or {}) for call in calls
    ]


def repair_malformed_calls(response: AIMessage, tool_calls: Sequence[RawToolCall]) -> list[AnyMessage]:
    """Return a replacement message if a call is malformed. Providers reject tool results that match no call."""
    if all(isinstance(call["args"], dict) for call in tool_calls):
        return []
    calls = [
        ToolCall(
            id=call["id"],
            name=call["name"],
            args=call["args"] if isinstance(call["args"], dict) else {"unreadable": call["args"]},
        )
        for call in tool_calls
    ]
    extras = {name: value for name, value in response.additional_kwargs.items() if "tool_calls" not in name}
    return [AIMessage(response.content, id=response.id, tool_calls=calls, additional_kwargs=extras)]

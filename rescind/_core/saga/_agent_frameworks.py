"""Recognizes the activities and errors of third-party agent frameworks by their names.

This is all that the core knows about agents. It cannot be registered by `rescind.agents`, because an application can
run a framework's agent in a saga, with `undoable` activities as its tools, and never import that package.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextvars import ContextVar
from typing import Literal, TypeAlias
from weakref import WeakKeyDictionary

from temporalio.api.common.v1 import Payload
from temporalio.worker import StartActivityInput, StartLocalActivityInput

from rescind._core.protocol._payloads import MODEL_REQUEST_HEADER
from rescind._core.saga._patches import Patch
from rescind._core.saga._state import SagaContext

_MODEL_REQUEST_PATTERN = re.compile(
    r"agent__.+__model_(request|request_stream|count_tokens|compact_messages|cancel_suspended_response)"
    r"|invoke_model_activity(_streaming)?|deepagents\.invoke_model(_streaming)?"
)
_DISCOVERY_PATTERN = re.compile(
    r"agent__.+__(get_tools|get_instructions|validate_args)|.+-state(less|ful)-(list-tools|list-prompts|get-prompt.*)"
)
_TOOL_CALL_PATTERN = re.compile(r"agent__.+__call_tool")
AGENT_STOP_ERRORS = {"agents.exceptions.AgentsException", "langgraph.errors.GraphRecursionError"}
"""Raised when an agent hits a turn limit or guardrail. Temporal treats them as bugs. `rescind.agents` adds its own."""

ActivityKind: TypeAlias = Literal["model request", "tracked elsewhere"] | None

activity_classifier = ContextVar[Callable[[str], ActivityKind]](
    "rescind_activity_kind", default=lambda _: None
)
"""Set by a framework whose activities have no fixed names."""

model_request_counts = WeakKeyDictionary[SagaContext, int]()
"""The number of recognized model requests of each saga that has made any."""


def is_agent_stop_error(error: BaseException) -> bool:
    """Return whether the error was raised to stop an agent."""
    return any(f"{base.__module__}.{base.__qualname__}" in AGENT_STOP_ERRORS for base in type(error).__mro__)


def track_activity_call(context: SagaContext, call: StartActivityInput | StartLocalActivityInput) -> None:
    """Note an activity that is not a step, unless it only reads. Mark a model request for the worker."""
    if name := get_untracked_name(call):
        context.track_call(name)
        return
    if activity_classifier.get()(call.activity) == "model request" or _MODEL_REQUEST_PATTERN.fullmatch(
        call.activity
    ):
        call.headers = {**call.headers, MODEL_REQUEST_HEADER: Payload(metadata={"encoding": b"binary/null"})}
        model_request_counts[context] = model_request_counts.get(context, 0) + 1
    if context.undoable_only and not Patch.AGENT_STATE.is_active():
        context.track_call(call.activity)


def get_untracked_name(call: StartActivityInput | StartLocalActivityInput) -> str | None:
    """Return a call's name for the report, or None for a framework's own activity that is not listed.

    The toolsets of pydantic-ai share one activity, so their calls are listed by the tool's name.
    """
    is_read = _MODEL_REQUEST_PATTERN.fullmatch(call.activity) or _DISCOVERY_PATTERN.fullmatch(call.activity)
    if is_read or activity_classifier.get()(call.activity):
        return None
    if _TOOL_CALL_PATTERN.fullmatch(call.activity) and call.args:
        return str(getattr(call.args[0], "name", call.activity))
    return call.activity

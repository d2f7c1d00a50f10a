"""Checks a model's call to one of the application's tool functions, before that function runs.

The framework drops a misspelt field and reads `42.00` as 42, so the function's steps no longer show the slip. Nor do
they show a repeat, because a function may make two equal steps on purpose. The model's own call shows all of these.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from pydantic import JsonValue
from temporalio import workflow

from rescind._core.adapters._signature import build_value_model
from rescind._core.contract._errors import SagaRefused
from rescind._core.saga._agent_frameworks import implicit_adapters
from rescind._core.saga._model_calls import FunctionWrites, ModelCall, function_writes
from rescind._core.saga._model_writes import fill_defaults, record_refusal
from rescind._core.saga._patches import Patch
from rescind._core.saga._saga import get_saga_context, saga_of_this_workflow
from rescind._core.saga._state import SagaContext
from rescind.agents._errors import CallFailed
from rescind.agents._framework_tools import read_argument_type
from rescind.agents._state import set_variable
from rescind.agents._tool_calls import INVALID_ARGUMENTS, CallArguments, parse_call_arguments
from rescind.parsing import _request_defaults
from rescind.parsing._ignored_fields import explain_ignored_fields
from rescind.parsing._typed_input import explain_refused_arguments


@dataclass(eq=False)
class _AdmittedCall:
    """A call that has passed the checks. Calls are equal if their `key` is."""

    key: tuple[object, str, JsonValue]
    writes: FunctionWrites = field(default_factory=FunctionWrites)
    has_ended: bool = False


_admitted_calls = WeakKeyDictionary[SagaContext, list[_AdmittedCall]]()


def find_checking_saga() -> SagaContext | None:
    """Return the current task's open saga, unless it began before these checks. This may write a marker."""
    saga = saga_of_this_workflow() if workflow.in_workflow() else None
    context = get_saga_context(saga) if saga else None
    if context is None or context.progress.is_closed:
        return None
    return context if Patch.CHECK_MODEL_WRITES.is_active_for(context.key) else None


def are_hooks_active(adapter: str) -> bool:
    """Return False if only the plugin has imported this module, and the saga began without it. May write a marker."""
    return find_checking_saga() is not None or adapter not in implicit_adapters


def note_rejected_call() -> None:
    """Hold back the response's messages, because the framework has answered one of its calls with an error."""
    if context := find_checking_saga():
        ModelCall.in_latest_response(context).note_failure(context, "another call")


async def run_tool_function[T](
    tool: Any,
    arguments: CallArguments,
    *,
    run: object,
    invoke: Callable[[], Awaitable[T]],
    refuse: Callable[[str], T],
) -> T:
    """Return the result of `invoke`, or that of `refuse` if the call is invalid or a repeat.

    Args:
        tool: The framework's tool.
        arguments: The arguments as the model gave them.
        run: Identifies the agent's run. Another run may have another context, such as the next customer's order.
        invoke: Runs the function.
        refuse: Turns a message for the model into the framework's result.
    """
    context = find_checking_saga()
    if context is None:
        return await invoke()
    model_call = ModelCall.in_latest_response(context)
    try:
        call = _AdmittedCall((run, tool.name, _check_arguments(tool, arguments)))
        await _admit(context, model_call, call)
    except (CallFailed, SagaRefused) as error:
        model_call.note_failure(context, tool.name)
        return refuse(str(error))
    try:
        with set_variable(function_writes, call.writes):
            return await invoke()
    finally:
        call.has_ended = True


def _check_arguments(tool: Any, given: CallArguments) -> JsonValue:
    """Return the arguments with their defaults, or raise `CallFailed` if the function would misread them."""
    arguments: Mapping[str, JsonValue] | None = None
    with suppress(CallFailed):  # the framework answers malformed JSON, unless the tool reads any text
        arguments = parse_call_arguments(given)
    kind = None if arguments is None else read_argument_type(tool, arguments)
    data: JsonValue = {"arguments": str(given) if arguments is None else dict(arguments)}
    problems = ""
    if kind is not None:
        model = build_value_model("arguments", kind)
        text = f'{{"arguments": {given or "{}"}}}' if isinstance(given, str) else ""
        problems = explain_ignored_fields(model, data) or explain_refused_arguments(model, data, text=text)
        data = _request_defaults.fill_defaults(model, data)
    if record_refusal("arguments", is_refused=bool(problems)):
        raise CallFailed(INVALID_ARGUMENTS.format(problems))
    return data


async def _admit(context: SagaContext, model_call: ModelCall, call: _AdmittedCall) -> None:
    """Raise `SagaRefused` if an equal call has made a step that is in effect, unless the model insists."""
    calls = _admitted_calls.setdefault(context, [])
    equal = [each for each in calls if each.key == call.key]
    calls.append(call)
    try:
        if not _have_shown_writes(equal):
            await workflow.wait_condition(partial(_have_shown_writes, equal))
        steps = (
            context.model_writes.find_equal_step(context.steps.records, tool, fill_defaults(tool, request))
            for each in equal
            for tool, request in each.writes
        )
        _, name, arguments = call.key
        model_call.reject_unconfirmed_repeat(context, name, arguments, next(filter(None, steps), None))
    except BaseException:
        call.has_ended = True
        raise


def _have_shown_writes(calls: list[_AdmittedCall]) -> bool:
    """Until a running function makes its first step, nothing shows whether it writes."""
    return all(call.has_ended or call.writes for call in calls)

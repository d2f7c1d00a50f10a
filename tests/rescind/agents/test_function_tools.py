"""`undoable_tool` keeps what each framework's tool accepts, and rejects what an activity cannot provide."""

import asyncio
import uuid
from datetime import date, datetime
from typing import Annotated, Any

import pytest
from agents import RunContextWrapper, function_tool
from langchain_core.tools import InjectedToolArg, ToolException, tool
from pydantic import BaseModel, Field
from pydantic_ai import ModelRetry, RunContext, ToolReturn
from pydantic_ai import Tool as PydanticTool
from temporalio.testing import ActivityEnvironment

from rescind import Call, Receipt, ToolRefused
from rescind._core.adapters._declaration import get_adapter
from rescind._core.plugin._payload_converter import MixedPayloadConverter
from rescind.agents import undoable_tool
from rescind.agents._functions import build_function_definitions
from rescind.agents.pydantic_ai import _PydanticAICalls
from rescind.evidence import Refused

ENVIRONMENT = ActivityEnvironment()
ENVIRONMENT.payload_converter = MixedPayloadConverter()  # as on a worker
CALLS: list[Any] = []
FORMS = {
    "function": lambda function: function,
    "pydantic-ai": PydanticTool,
    "openai": function_tool,
    "langchain": tool,
}


class Guest(BaseModel):
    """A nested argument."""

    name: str


async def book(guest: Guest, *, day: date, nights: Annotated[int, Field(gt=0)] = 2) -> str:
    """Book a room.

    Args:
        guest: Who stays.
        day: The day of arrival.
        nights: How long.
    """
    if guest.name == "retry":
        raise ModelRetry("choose another guest")
    if guest.name == "timeout":
        raise ToolException("try again") from TimeoutError()
    CALLS.append(("book", guest, day, nights))
    return "booking-17"


def cancel(booking: str, *, day: date, fee: int = Field(default=0)) -> None:
    """Cancel a booking."""
    CALLS.append(("cancel", booking, day, fee))


def wrap(function: Any, **options: Any) -> Any:
    options = {"undo": cancel, "undo_args": lambda args, result: [result, args.day]} | options
    return undoable_tool(function, name=f"function.test_{uuid.uuid4().hex}", **options)


async def run(wrapped: Any, **arguments: Any) -> Receipt:
    call = Call[wrapped.request_type](request=arguments, key="key", undo_key="undo-key")
    result = await ENVIRONMENT.run(wrapped.forward, call)
    return Receipt[wrapped.request_type, wrapped.result_type](call=call, result=result)


@pytest.mark.parametrize("form", FORMS)
async def test_call_and_undo(form: str) -> None:
    """Types, defaults, constraints and descriptions carry over, for the tool and for its undo."""
    CALLS.clear()
    wrapped, day = wrap(FORMS[form](book), undo=FORMS[form](cancel)), date(2027, 1, 10)
    receipt = await run(wrapped, guest={"name": "Ada"}, day=str(day))
    ENVIRONMENT.run(wrapped.compensate, receipt)
    assert [("book", Guest(name="Ada"), day, 2), ("cancel", "booking-17", day, 0)] == CALLS
    with pytest.raises(Refused, match="nights"):
        await run(wrapped, guest={"name": "Ada"}, day=str(day), nights=0)
    definition = build_function_definitions([wrapped])[0]
    assert (definition.name, [*definition.parameters["properties"]]) == ("book", ["guest", "day", "nights"])
    assert "The day of arrival" in definition.model_dump_json()


async def test_errors_for_the_model() -> None:
    """A tool's own rejection had no effect. One that wraps another error may have had one."""
    wrapped = wrap(tool(book).model_copy(update={"handle_tool_error": True}))
    with pytest.raises(Refused, match="another guest"):
        await run(wrapped, guest={"name": "retry"}, day="2027-01-10")
    with pytest.raises(ToolException):
        await run(wrapped, guest={"name": "timeout"}, day="2027-01-10")


async def with_deps(ctx: RunContext[str], day: date) -> str:
    return ctx.deps


async def with_context(ctx: RunContextWrapper[str], day: date) -> str:
    return ctx.context


@pytest.mark.parametrize("function", [PydanticTool(with_deps), function_tool(with_context)])
async def test_tool_with_context_receives_deps_and_is_rejected_without_them(function: Any) -> None:
    assert (await run(wrap(function, deps="client"), day="2027-01-10")).result.value == "client"
    with pytest.raises(ToolRefused, match="deps="):
        wrap(function)


async def test_async_undo_wrapped_in_lambda_is_awaited() -> None:
    """Its coroutine is awaited."""
    CALLS.clear()

    async def release(day: date) -> None:
        CALLS.append(day)

    wrapped = wrap(book, undo=lambda day: release(day), undo_args=None)  # noqa: PLW0108
    receipt = await run(wrapped, guest={"name": "Ada"}, day="2027-01-10")
    await asyncio.to_thread(ENVIRONMENT.run, wrapped.compensate, receipt)
    assert CALLS[-1] == date(2027, 1, 10)


async def test_lookup_receives_arguments_by_name_and_rejects_unknown_names() -> None:
    async def find(nights: int, day: date) -> str:
        return f"{nights} from {day}"

    wrapped = wrap(book, lookup=find)
    call = (await run(wrapped, guest={"name": "Ada"}, day="2027-01-10")).call
    assert (await ENVIRONMENT.run(wrapped.lookup, call)).result.value == "2 from 2027-01-10"
    with pytest.raises(ToolRefused, match="booking"):
        wrap(book, lookup=lambda booking: None)


class Letter(BaseModel):
    """Has an alias."""

    sender: str = Field(alias="from")


async def post(letter: Letter) -> str:
    return letter.sender


def test_schemas_are_those_of_the_framework() -> None:
    """pydantic-ai shows a single model's fields directly."""
    flat, nested = (
        build_function_definitions([wrap(form(post), undo=post, undo_args=None)])[0]
        for form in (PydanticTool, function_tool)
    )
    assert (
        [*flat.parameters["properties"]] == [*nested.parameters["$defs"]["Letter"]["properties"]] == ["from"]
    )


def test_tool_without_result_check_logs_one_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    name = wrap(book).name
    undoable_tool(book, name=name, undo=lambda: None)  # as the workflow sandbox does
    for option in ("failed_if", "state", "lookup"):
        wrap(book, acts_on=("days/{day}",), **{option: lambda day: None})
    assert ["failed_if=" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("annotation", [ToolReturn, Any])
def test_tool_return_metadata_is_hidden_from_model(annotation: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def save(day: date):
        return ToolReturn("saved", content=["a remark"], metadata={"for": "the application"})

    save.__annotations__["return"] = annotation
    monkeypatch.setattr("temporalio.workflow.now", datetime.now)
    signature = get_adapter(wrap(save)).signature
    value = signature.restore_result(signature.encode_result(save(date.min)).value)
    assert object.__new__(_PydanticAICalls)._render_value(value) == "saved\n\na remark"


def stream(day: date):
    yield day


def with_injection(day: date, user: Annotated[str, InjectedToolArg]) -> None:
    """Needs the graph."""


@pytest.mark.parametrize(
    "function",
    [
        PydanticTool(book, requires_approval=True),
        function_tool(book, needs_approval=True),
        tool(with_injection),
        lambda day: None,
        "book",
        stream,
    ],
)
def test_unsupported_tool_is_rejected(function: Any) -> None:
    with pytest.raises(ToolRefused):
        wrap(function)

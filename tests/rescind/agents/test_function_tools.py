"""`undoable_tool` keeps what each framework's tool accepts, and rejects what an activity cannot provide."""

import asyncio
import io
import sqlite3
import uuid
from contextlib import closing
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Annotated, Any

import pytest
from agents import RunContextWrapper, function_tool
from langchain_core.tools import InjectedToolArg, ToolException, tool
from pydantic import BaseModel, Field
from pydantic_ai import ModelRetry, RunContext
from pydantic_ai import Tool as PydanticTool
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind import Call, Receipt, Repeat, Risk, ToolRefused
from rescind._core.own_undo._matching import find_reversed_tools
from rescind._core.plugin._payload_converter import MixedPayloadConverter
from rescind.agents import undoable_tool
from rescind.agents._functions import build_function_definitions
from rescind.evidence import Refused, Unproven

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
    options = {"failed_if": lambda _: False} | options
    if options["undo"]:
        options = {"creates": True, "undo_idempotent": True} | options
    if "lookup" in options:
        options = {"lookup_by_key": False} | options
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


@pytest.mark.parametrize("undo_args", [None, lambda _, result: result])
async def test_undo_receives_the_whole_result(undo_args: Any) -> None:
    def cancel_booking(booking: str) -> None:
        CALLS.append(booking)

    wrapped = wrap(book, undo=cancel_booking, undo_args=undo_args)
    ENVIRONMENT.run(wrapped.compensate, await run(wrapped, guest={"name": "Ada"}, day="2027-01-10"))
    assert CALLS[-1] == "booking-17"


async def test_undo_receives_a_result_that_cannot_be_serialized() -> None:
    class Booking:
        id = "booking-17"

    async def reserve() -> Any:
        return Booking()

    def release(booking: Any) -> None:
        CALLS.append(booking.id)

    wrapped = wrap(reserve, undo=release, undo_args=None)
    ENVIRONMENT.run(wrapped.compensate, await run(wrapped))
    assert CALLS[-1] == "booking-17"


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


type Context = RunContext[str]


async def with_alias(ctx: Context, day: date) -> str:
    return ctx.deps


@pytest.mark.parametrize("function", [PydanticTool(with_deps), function_tool(with_context), with_alias])
async def test_tool_with_context_receives_deps_and_is_rejected_without_them(function: Any) -> None:
    assert (await run(wrap(function, deps="client"), day="2027-01-10")).result.value == "client"
    with pytest.raises(ToolRefused, match="deps="):
        wrap(function)


def test_type_that_is_not_yet_defined_is_named() -> None:
    async def book_later(day: date) -> Booking: ...

    with pytest.raises(ToolRefused, match="Booking"):
        wrap(book_later)

    class Booking(BaseModel):
        """Defined too late."""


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


@pytest.mark.parametrize(
    "options",
    [{}, {"lookup": lambda day: None}, {"undo": None, "undo_args": None, "risk": Risk.HIGH}],
)
def test_tool_that_may_return_an_error_needs_failed_if(options: dict[str, Any]) -> None:
    def unannotated(day: date): ...

    def silent(day: date) -> None: ...

    for function in (book, unannotated):
        with pytest.raises(ToolRefused) as refused:
            wrap(function, failed_if=None, **options)
        assert ["failed_if=" in problem for problem in refused.value.problems] == [True]
    wrap(silent, failed_if=None, **options)


IRREVERSIBLE = {"undo": None, "undo_args": None, "risk": Risk.HIGH}


@pytest.mark.parametrize(
    ("options", "unused"),
    [
        ({"undoes_remainder": True, "idempotent": True}, []),
        ({"undoes_remainder": True, **IRREVERSIBLE}, ["undoes_remainder"]),
        ({"undo_timeout": timedelta(1), **IRREVERSIBLE}, ["undo_timeout"]),
        ({"undo_timeout": timedelta(1), "lookup": lambda day: None, **IRREVERSIBLE}, []),
        ({"idempotent": True, "repeat": Repeat.NEVER}, ["idempotent"]),
        ({"deps": "client"}, ["deps"]),
        ({"deps": "client", "lookup": with_deps}, []),
    ],
)
def test_option_without_effect_logs_a_warning(
    options: dict[str, Any], unused: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    wrap(book, failed_if=lambda _: False, **options)
    assert [record.args[0] for record in caplog.records] == unused


async def test_refused_names_the_type_of_an_application_error() -> None:
    async def pay(day: date) -> None:
        raise ApplicationError("no funds", type="Declined")

    with pytest.raises(Refused):
        await run(wrap(pay, refused=["Declined"]), day="2027-01-10")
    with pytest.raises(ApplicationError, check=lambda error: error.type == "Declined"):
        await run(wrap(pay, refused=["Busy"]), day="2027-01-10")


@pytest.mark.parametrize("listed", [ToolException, ModelRetry, "Exception"])
def test_catch_all_is_refused(listed: Any) -> None:
    with pytest.raises(ToolRefused, match=r"classify_error=http\.proves"):
        wrap(book, refused=[listed])


@pytest.mark.parametrize("form", FORMS)
def test_irreversible_tool_is_the_opposite_of_those_that_its_function_undoes(form: str) -> None:
    def release(booking: str, day: date) -> None:
        """Release a room."""

    undone = {wrap(book, undo=other(release)).name for other in FORMS.values()}
    wrap(book)
    assert find_reversed_tools(wrap(FORMS[form](release), **IRREVERSIBLE).name).keys() == undone
    assert not find_reversed_tools(wrap(FORMS[form](release)).name)


async def test_callbacks_receive_an_unread_cursor() -> None:
    with closing(sqlite3.connect(":memory:")) as database:

        async def create(day: date):
            return database.execute("select '17' union all select '18'")

        wrapped = wrap(
            create,
            failed_if=lambda cursor: cursor.fetchone() is None,
            undo_args=lambda args, cursor: [cursor.fetchone()[0], args.day],
        )
        ENVIRONMENT.run(wrapped.compensate, await run(wrapped, day="2027-01-10"))
    assert CALLS[-1][:2] == ("cancel", "17")


async def test_cursor_that_undo_args_used_up_does_not_prove_a_failure() -> None:
    with closing(sqlite3.connect(":memory:")) as database:

        async def create(day: date):
            return database.execute("select '17'")

        wrapped = wrap(
            create,
            failed_if=lambda cursor: not cursor.fetchall(),
            undo_args=lambda args, cursor: [cursor.fetchone()[0], args.day],
        )
        with pytest.raises(Unproven):
            await run(wrapped, day="2027-01-10")


class Record:
    """Like the objects of an API client."""

    def __init__(self) -> None:
        self.client, self._row = type("Client", (), {"key": "hunter2"})(), {"id": "17"}

    @property
    def id(self) -> str:
        return self._row["id"]

    def json(self) -> dict[str, str]:
        return self._row


@dataclass
class Row:
    """Loses its type in JSON."""

    id: str


@pytest.mark.parametrize(
    ("value", "annotation", "select"),
    [
        (Record(), Record, lambda result: result.json()["id"]),
        (io.StringIO("17"), Any, lambda result: result.getvalue()),
        ({"rows": [Record()]}, dict, lambda result: result["rows"][0].id),
        ((Row("17"),), Any, lambda result: result[0].id),
        (Row("17"), Any, lambda result: result.id),
        (Row("17"), Any, lambda result: result["id"]),  # as 0.4.0 required
        ({"id": "17", "log": "x" * 3_000_000}, Any, lambda result: result["id"]),
        ({"id": "17", "rescind.snapshot": {"outputs": {"undo_args": []}}}, Any, lambda result: result["id"]),
    ],
)
async def test_undo_args_and_lookup_work_with_any_result(value: Any, annotation: Any, select: Any) -> None:
    async def create(day: date):
        return value

    create.__annotations__["return"] = annotation
    wrapped = wrap(
        create,
        lookup=create,
        undo_args=lambda args, result: [select(result), args.day],
        failed_if=lambda result: result is not value,
    )
    receipt = await run(wrapped, day="2027-01-10")
    stored = receipt.model_dump_json()
    assert (len(stored) < 1_000_000, "hunter2" in stored) == (True, False)
    assert (await ENVIRONMENT.run(wrapped.lookup, receipt.call)).result == receipt.result
    CALLS.clear()
    ENVIRONMENT.run(wrapped.compensate, type(receipt).model_validate_json(stored))
    assert [("cancel", "17", date(2027, 1, 10), 0)] == CALLS


@pytest.mark.parametrize("value", [Record(), Row("17")])
async def test_undo_that_takes_the_whole_result_can_read_its_attributes(value: Any) -> None:
    async def create():
        return value

    CALLS.clear()
    wrapped = wrap(create, undo=lambda record: CALLS.append(record.id), undo_args=lambda _, result: [result])
    ENVIRONMENT.run(wrapped.compensate, await run(wrapped))
    assert CALLS == ["17"]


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


@pytest.mark.parametrize(
    "options",
    [{"undo_args": lambda args, _: [args.typo, 1]}, {"failed_if": lambda: 0}, {"effect_id": lambda _: 0}],
)
def test_invalid_callback_is_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(ToolRefused, match=next(iter(options))):
        wrap(book, **options)

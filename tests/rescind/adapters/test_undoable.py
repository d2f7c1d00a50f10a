"""What `undoable` makes of an activity, and what it refuses."""

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest
from pydantic import ValidationError
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Catalogue,
    Receipt,
    Repeat,
    Restoration,
    ToolRefused,
    undoable,
)
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, build_undoable_tools
from rescind.plans import entries
from tests.rescind.adapters import converted

CALL: dict[str, Any] = {"key": "rsc-1", "undo_key": "rsc-2"}


@dataclass
class Parcel:
    """What is sent."""

    to: str
    grams: int


SENT: dict[str, Parcel] = {}


@activity.defn
async def send(parcel: Parcel, quickly: bool = True) -> str:
    """Send a parcel."""
    SENT[parcel.to] = parcel
    return f"{parcel.to}-{quickly}"


@activity.defn
async def call_back(to: str) -> None:
    """Call it back, unless nobody listens."""
    if to != "nowhere":
        SENT.pop(to, None)


@activity.defn
async def send_again(id: str) -> int:  # noqa: A002  (the name that the test is about)
    """Takes the id of an order."""
    return len(id)


@activity.defn
async def call_back_number(id: int) -> None:  # noqa: A002  (the name that the test is about)
    """Takes the id of a parcel."""


async def find(parcel: Parcel, quickly: bool = True) -> str | None:
    """Whether it is under way."""
    return f"{parcel.to}-{quickly}" if parcel.to in SENT else None


@activity.defn
async def register(to: str) -> None:
    """Register a parcel."""


@activity.defn
async def strike_out(to: str) -> Restoration:
    """Compares by itself."""
    return Restoration.exact()


undoable(register, undo=strike_out, idempotent=True, undo_idempotent=True, creates=True)
SEND = undoable(
    send,
    undo=call_back,
    undo_args=lambda args, _: [args.parcel.to],
    lookup=find,
    idempotent=False,
    lookup_by_key=False,
    creates=True,
)


def call(**request: Any) -> Any:
    """A call of the tool."""
    return Call[SEND.request_type](request=SEND.request_type.model_validate(request), **CALL)  # type: ignore[name-defined]


async def test_adapted_lookup_finds_the_effect_until_it_is_undone() -> None:
    assert (SEND.repeats, SEND.is_reversible, SEND.name) == (Repeat.LOOKED_UP, True, "activity.send")
    asked = call(parcel={"to": "Ada", "grams": 2.5}, quickly=False)
    assert await SEND.lookup(asked) == Absent()
    result = await SEND.forward(asked)
    assert (result.value, SENT["Ada"]) == ("Ada-False", Parcel("Ada", 2))
    assert await SEND.lookup(asked) == Applied[SEND.result_type](result=result)
    await SEND.compensate(Receipt[SEND.request_type, SEND.result_type](call=asked, result=result))
    assert await SEND.lookup(asked) == Absent()


def test_catalogue_entry_shows_argument_types_defaults_and_undo() -> None:
    """The types of the arguments, their defaults, and what undoes it."""
    (told,) = entries([SEND])
    assert told.request["properties"]["quickly"]["default"] is True
    assert told.request["properties"]["parcel"]["properties"]["grams"]["type"] == "integer"
    assert told.description == "Send a parcel. Undone by call_back."
    with pytest.raises(ValidationError):
        call(parcel={"to": "Ada", "grams": "many"})


@pytest.mark.parametrize(
    ("name", "lacks"),
    [
        ("send", []),
        (
            "reserve_seat",
            [
                "no lookup: a call whose reply is lost is undone to be safe",
                "no comparison: its undo is unverified",
            ],
        ),
        (
            "print_badge",
            [
                "no lookup: a call whose reply is lost must be resolved by an operator",
                "no comparison: its undo is unverified",
            ],
        ),
        ("register", ["no lookup: a call whose reply is lost must be resolved by an operator"]),
    ],
)
def test_catalogue_entry_lists_missing_lookup_and_comparison(name: str, lacks: list[str]) -> None:
    """The catalogue says it, until a lookup and a comparison are added; an undo may compare by itself."""
    (told,) = entries([UNDOABLE_ACTIVITIES[name].tool])
    assert told.lacks == lacks


def test_tools_bind_worker_methods_and_reject_unregistered_undo() -> None:
    """They are bound as they are in its list; an undo that is missing there is refused before the worker starts."""
    found = Catalogue(build_undoable_tools(converted.ACTIVITIES))
    assert {each.name for each in found} == {"activity.reserve_seat", "activity.print_badge"}
    for do, undo in (
        (converted.printer.print_badge, "shred_badge"),
        (converted.reserve_seat, "release_seat"),
    ):
        with pytest.raises(ToolRefused, match=f"the undo '{undo}' is not among the worker's activities"):
            build_undoable_tools([do])


async def test_mock_activities_replace_step_and_compensation() -> None:
    """The step and its undo are the test's own, which need not be written alike."""
    called = list[str]()

    @activity.defn(name="send")
    def pretend(parcel: Parcel, quickly: bool = True) -> str:
        called.append(f"send to {parcel.to}")
        return "pretended"

    @activity.defn(name="call_back")
    def pretend_to_call_back(to: str) -> None:
        called.append(f"call back from {to}")

    (tool,) = build_undoable_tools([pretend, pretend_to_call_back])
    request = tool.request_type.model_validate({"parcel": {"to": "Ada", "grams": 2}})
    asked = Call[tool.request_type](request=request, **CALL)  # type: ignore[name-defined]
    result = tool.forward(asked)
    receipt = Receipt[tool.request_type, tool.result_type](call=asked, result=result)  # type: ignore[name-defined]
    assert tool.compensate
    await asyncio.to_thread(tool.compensate, receipt)
    assert (result.value, called) == ("pretended", ["send to Ada", "call back from Ada"])


def _no_activity() -> None: ...


@pytest.mark.parametrize(
    ("do", "undo", "words"),
    [
        (
            send_again,
            call_back_number,
            "takes 'id', which has another type in the activity; correct it, or pass undo_args=lambda",
        ),
        (send_again, lambda _to, _by: None, "takes '_to' and '_by', which the activity does not take"),
        (
            _no_activity,
            call_back,
            "not a named activity; decorate it with @activity.defn",
        ),
        (send, call_back, "already declared undoable"),
    ],
)
def test_invalid_declaration_is_rejected_and_registers_no_tool(do: Any, undo: Any, words: str) -> None:
    """It is refused when the module is imported, and leaves no tool behind."""
    known = dict(UNDOABLE_ACTIVITIES)
    with pytest.raises(ToolRefused) as refused:
        undoable(do, undo=undo, idempotent=True, undo_idempotent=True, creates=True)
    assert words in str(refused.value)
    assert known == UNDOABLE_ACTIVITIES


def test_callbacks_may_name_types_that_only_a_type_checker_imports() -> None:
    """Python evaluates annotations on demand, so they need no quotes."""
    callbacks: dict[str, Any] = {}
    exec(
        "def lookup() -> Missing: ...\n"
        "def system(args: Missing): return 'mail'\n"
        "def undo_args(args: Missing, result): return [args.to]\n",
        {"__name__": __name__},
        callbacks,
    )

    @activity.defn(name="send_with_lazy_annotations")
    def do(to: str) -> str:
        return to

    known = len(UNDOABLE_ACTIVITIES)
    undoable(do, undo=call_back, idempotent=False, lookup_by_key=False, creates=True, **callbacks)
    assert len(UNDOABLE_ACTIVITIES) == known + 1

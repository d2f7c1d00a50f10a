"""The workflow logic that all frameworks share in the scenarios, and the tools that it adds to the toy world's."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, Literal

from langchain_core.tools import tool as langchain_tool
from pydantic import BaseModel
from pydantic_ai import Tool as PydanticTool
from temporalio import activity, workflow
from temporalio.exceptions import TemporalError

from rescind import (
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Saga,
    SagaUndone,
    Tool,
    UndoIncomplete,
    remember,
    undoable,
)
from rescind.agents import AgentOutcome, ChatTurn, Limits, undoable_tool
from rescind.evidence import Conflict
from tests.rescind import toy_world as toy


class Goal(BaseModel):
    """What an agent is told, and what it may do.

    Attributes:
        turns: How often the agent runs, each time with new tools.
        conversations: If given, the conversation of each turn of a chat. Otherwise all turns share one saga.
        doubt_in: A world in which the workflow first makes a step without a lookup, and ignores its error.
        between: What the workflow does after each turn but the last.
        on_failure: How the workflow handles a failed turn in a shared saga.
    """

    words: str = "make it"
    requests: int = 10
    calls: int = 100
    returns: int = 5
    keep: list[str] = []
    defer: list[str] = []
    approved: list[str] = []
    heard: int = 4_000
    graph: str = "maker"
    turns: int = 1
    conversations: list[str] = []
    undoable_only: bool | None = False
    read_only_calls: list[str] = []
    has_sub_agent: bool = False
    extra_tool: Literal["plain", "unregistered"] | None = None
    doubt_in: str | None = None
    between: toy.MakeThing | None = None
    on_failure: Literal["raise", "ignore", "savepoint"] = "raise"

    @property
    def limits(self) -> Limits:
        return Limits(
            calls=self.calls, returns=self.returns, keep=self.keep, heard=self.heard, defer=self.defer
        )

    def list_tools(self, plain: Any) -> list[Any]:
        return (
            [*TOOLS, {"plain": plain, "unregistered": toy.SHOUT}[self.extra_tool]]
            if self.extra_tool
            else TOOLS
        )


RunTurn = Callable[[Saga, Goal], Awaitable[AgentOutcome]]


async def drive(goal: Goal, run_turn: RunTurn) -> str:
    """Run the turns, commit on success, and return the last summary, or one line for each turn of a chat."""
    if goal.conversations:
        return "\n".join([await _chat(goal, run_turn, *turn) for turn in enumerate(goal.conversations, 1)])
    summary = ""
    async with Saga(
        undoable_only=goal.undoable_only, read_only_calls=goal.read_only_calls, approved=goal.approved
    ) as saga:
        if goal.doubt_in:
            with suppress(TemporalError):
                await saga.step(toy.MAKE_BLIND, toy.MakeThing(world=goal.doubt_in, name="lost"))
        for turn in range(goal.turns):
            if turn and goal.between:
                await saga.step(toy.MAKE_THING, goal.between)
            with suppress(*(() if goal.on_failure == "raise" else (TemporalError,))):
                summary = await _run_to_success(saga, goal, run_turn)
        await saga.commit()
    return summary


async def _run_to_success(saga: Saga, goal: Goal, run_turn: RunTurn) -> str:
    async def run() -> str:
        outcome = await run_turn(saga, goal)
        outcome.require_success()
        return outcome.summary

    if goal.on_failure != "savepoint":
        return await run()
    async with saga.savepoint():
        return await run()


async def _chat(goal: Goal, run_turn: RunTurn, number: int, conversation: str) -> str:
    try:
        async with ChatTurn(
            number,
            conversation=conversation,
            approved=["toy.tell_world", "toy.make_dear"],
            undoable_only=False,
        ) as saga:
            summary = await _run_to_success(saga, goal, run_turn)
            await saga.commit()
    except (SagaUndone, UndoIncomplete) as error:
        return f"{error.type}: {error.message}"
    return summary


class Line(BaseModel):
    """A part of an order."""

    quantity: int = 1


class Order(Request):
    """Has defaults at two depths."""

    world: str
    lines: list[Line]
    limit: int | None = 5_000


@activity.defn
async def place_order(call: Call[Order]) -> Result:
    request = call.request
    toy.WORLDS[request.world].log.append(f"order {[line.quantity for line in request.lines]} {request.limit}")
    return Result()


@activity.defn
async def cancel_order(_: Receipt[Order, Result]) -> Restoration:
    return Restoration.exact()


class Text(BaseModel):
    """A before-image."""

    text: str


@activity.defn
async def set_text(call: Call[toy.MakeThing]) -> Result:
    """Set a thing's text to the padding. The texts `held` and `meet` wait until two calls have set `meet`."""
    request, world = call.request, toy.WORLDS[call.request.world]
    world.log.append(f"set {request.padding}")
    while request.padding in ("held", "meet") and world.log.count("set meet") < 2:  # noqa: ASYNC110
        await asyncio.sleep(0.02)
    await remember(Text(text=world.things[request.name]))
    world.things[request.name] = request.padding
    return Result()


@activity.defn
async def restore_text(receipt: Receipt[toy.MakeThing, Result]) -> Restoration:
    request, world = receipt.call.request, toy.WORLDS[receipt.call.request.world]
    if world.things[request.name] != request.padding:
        raise Conflict("the text was changed since")
    world.things[request.name] = receipt.before_as(Text).text
    return Restoration.exact()


@activity.defn
async def borrow(world: str, name: str) -> int:
    """Borrow a thing."""
    toy.WORLDS[world].make(name, "borrowed")
    return len(name)


@activity.defn
async def bring_back(world: str, name: str) -> None:
    """Bring it back."""
    toy.WORLDS[world].take_away(name)


@activity.defn
async def give_tip(world: str, gift: int) -> None:
    """Give a tip."""
    toy.WORLDS[world].log.append(f"tip {gift}")


@activity.defn
async def take_tip(world: str) -> None: ...


@activity.defn
async def send_card(world: str, name: str, padding: str | None = None) -> None:
    """Send a card, which can only be corrected."""
    toy.WORLDS[world].make(name, "sent")


async def lend(world: str) -> int:
    """Borrow a ladder from workflow code."""
    return await workflow.execute_activity(
        borrow, args=[world, "ladder"], start_to_close_timeout=timedelta(minutes=1)
    )


async def add_note(world: str, text: str) -> str:
    """Add a note that nothing removes."""
    toy.WORLDS[world].next(f"note {text}")
    return "noted"


def pin(world: str, *, name: str) -> str:
    """Pin a thing."""
    if name == "nothing":
        raise LookupError("there is no such thing")
    toy.WORLDS[world].make(name, "pinned")
    if name == "loose":
        raise ConnectionResetError("the reply was lost")
    return f"{name} is pinned"


class Label(BaseModel):
    """The only argument of a tool."""

    world: str
    text: str


async def set_label(label: Label) -> None:
    """Label the world."""
    toy.WORLDS[label.world].make("label", label.text)


async def remove_label(label: Label) -> None:
    toy.WORLDS[label.world].take_away("label")


def unpin(world: str, name: str) -> None:
    """Remove the pin."""
    toy.WORLDS[world].take_away(name)


def save_note(world: str, name: str) -> str:
    """Save a new note. Its annotation is wrong, and it reports a failure as text."""
    if name in toy.WORLDS[world].things:
        return "Error: exists"
    toy.WORLDS[world].make(name, "saved")
    return {"id": name}  # type: ignore[return-value]


def hand_back(world: str, name: str):
    """Make a thing, and return the value that the test has planned for it."""
    toy.WORLDS[world].make(name, "made")
    return toy.WORLDS[world].plan[f"return {name}"][0]


def hand_back_pair(world: str, name: str):
    """Make a thing, and return content with an artifact."""
    return hand_back(world, name)


def set_status(world: str, status: str) -> str:
    """Set the ticket's status, and return the previous one."""
    things = toy.WORLDS[world].things
    previous, things["ticket"] = things["ticket"], status
    return previous


def send_email(world: str) -> None:
    """Send an email."""
    toy.WORLDS[world].make("email", "sent")


TOOLS = [
    toy.MAKE_THING,
    toy.MAKE_BLIND,
    toy.MAKE_DEAR,
    toy.TELL_WORLD,
    toy.COUNT_THINGS,
    Tool(
        name="toy.order",
        description="Order.",
        forward=place_order,
        compensate=cancel_order,
        is_reversible=True,
    ),
    Tool(
        name="toy.set_text",
        description="Set a text.",
        forward=set_text,
        compensate=restore_text,
        is_reversible=True,
        acts_on=("texts/{world}/{name}",),
        detect_conflicts=True,
    ),
    undoable(borrow, undo=bring_back, idempotent=True, undo_idempotent=True, creates=True),
    undoable(give_tip, undo=take_tip, idempotent=True, undo_idempotent=True, creates=True),
    undoable(
        send_card,
        undo=bring_back,
        stands_if=("padding", "leave"),
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    ),
    undoable_tool(hand_back, undo=unpin, failed_if=lambda _: False, undo_idempotent=True, creates=True),
    undoable_tool(
        langchain_tool(hand_back_pair, response_format="content_and_artifact"),
        undo=unpin,
        failed_if=lambda _: False,
        undo_idempotent=True,
        creates=True,
    ),
    undoable_tool(
        pin, undo=unpin, refused=[LookupError], failed_if=lambda _: False, undo_idempotent=True, creates=True
    ),
    undoable_tool(
        save_note,
        undo=unpin,
        undo_args=lambda args, result: [args.world, result["id"]],
        failed_if=lambda result: result == "Error: exists",
        undo_idempotent=True,
        creates=True,
    ),
    undoable_tool(
        set_status,
        undo=set_status,
        undo_args=lambda args, result: [args.world, result],
        failed_if=lambda _: False,
        acts_on=("tickets/{world}",),
        undo_idempotent=True,
        creates=True,
    ),
    undoable_tool(PydanticTool(send_email, requires_approval=True), undo=None, risk=Risk.HIGH),
    undoable_tool(
        PydanticTool(set_label),
        undo=remove_label,
        acts_on=("label",),
        lock=True,
        undo_idempotent=True,
        creates=True,
    ),
]

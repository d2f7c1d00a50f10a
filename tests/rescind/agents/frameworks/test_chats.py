"""Chats in which each turn is a saga that the model can undo later."""

import threading

import pytest

from embedded.scripted_model import Held, Scripted, calls
from rescind._core.ledger._report import build_report_from_ledger
from tests.rescind.agents.chat_scenarios import chat, read_output, undo
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.frameworks.conftest import AGENTS, THIRD_PARTY, Agent, run_on, run_on_one_of
from tests.rescind.agents.scenarios import (
    DONE,
    GIVE_UP,
    SAVEPOINT,
    UNDO_TO,
    make,
    note,
    report_outcome,
    set_text,
)
from tests.rescind.sagas import Handle, Sagas, eventually, get_undone_things
from tests.rescind.toy_world import World

pytestmark = pytest.mark.release

HISTORY = calls(("history", {"before": None}))


def read_statuses(model: Scripted, request: int) -> list[tuple[int, str]]:
    return [(result["turn"], result["status"]) for result in read_output(model, request)]


async def read_outcome(sagas: Sagas, handle: Handle, turn: int) -> str:
    view = await sagas.ledger.show(f"{await sagas.saga_id(handle)}~turn:{turn:06d}")
    return build_report_from_ledger(view).outcome


@run_on(*AGENTS)
async def test_undo_an_earlier_turn(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """No savepoint is needed, a failed turn undoes only itself, and the model learns of the residue."""
    world.plan["unmake a"] = ["scratch"]
    model.answers = [
        *(calls(make(world, "a")), DONE),
        *(calls(make(world, "b")), DONE),
        *(calls(make(world, "c")), GIVE_UP),
        *(HISTORY, undo(1, dry_run=True), undo(1), undo(1), HISTORY, DONE),
    ]
    handle = await sagas.start(agent.run, chat(4))
    replies = (await handle.result()).splitlines()
    assert [reply.partition(":")[0] for reply in replies] == ["done", "done", "SagaUndone", "done"]
    assert (list(world.things), get_undone_things(world)) == (["b"], ["c", "a"])
    before, after = (read_output(model, request)["turns"] for request in (7, 11))
    assert [(turn["turn"], turn["state"]) for turn in before] == [
        (3, "undone"),
        (2, "applied"),
        (1, "applied"),
    ]
    assert [read_statuses(model, n) for n in (8, 9, 10)] == [
        [(1, "ready")],
        [(1, "undone")],
        [(1, "already_undone")],
    ]
    assert "a scratch where a was" in read_output(model, 9)[0]["residue"][0]
    assert (after[2]["state"], after[2]["residue"]) == ("undone", read_output(model, 9)[0]["residue"])
    assert [await read_outcome(sagas, handle, turn) for turn in (1, 2)] == ["undone", "completed"]


@run_on_one_of(*AGENTS)
async def test_undo_conflicts_with_a_later_turn(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The conflict changes nothing and needs no operator. Undoing both turns together works."""
    world.things["doc"] = "original"
    model.answers = [
        *(calls(set_text(world, "first")), DONE),
        *(calls(set_text(world, "second")), DONE),
        *(undo(1), undo(1, 2, dry_run=True), HISTORY, undo(1, 2), DONE),
    ]
    await (await sagas.start(agent.run, chat(3))).result()
    assert read_statuses(model, 5) == [(1, "conflict")]
    assert read_statuses(model, 6) == [(2, "ready"), (1, "ready")]
    assert [turn["state"] for turn in read_output(model, 7)["turns"]] == ["applied", "applied"]
    assert (read_statuses(model, 8), world.things) == ([(2, "undone"), (1, "undone")], {"doc": "original"})


@run_on_one_of(*AGENTS)
async def test_undo_meets_an_outside_edit(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Only the compensation can see it, so the edit stays, the turn needs an operator, and the chat continues."""
    world.things["doc"], edited = "original", threading.Event()
    model.answers = [calls(set_text(world, "first")), DONE, Held(undo(1), edited), HISTORY, DONE]
    handle = await sagas.start(agent.run, chat(2))
    await eventually(lambda: len(model.asked) == 3, within=60)
    world.things["doc"] = "edited"
    edited.set()
    assert await handle.result() == "done\ndone"
    assert (read_statuses(model, 3), world.things) == ([(1, "incomplete")], {"doc": "edited"})
    assert read_output(model, 4)["turns"][0]["state"] == "needs an operator"
    assert await read_outcome(sagas, handle, 1) == "incomplete"


@run_on_one_of(*AGENTS)
async def test_what_a_model_may_not_undo(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Another conversation's turn is invisible. Irreversible, critical and kept steps protect their whole turn."""
    model.answers = [
        *(calls(make(world, "theirs")), DONE),
        *(calls(make(world, "a"), make(world, "mail", "tell_world")), DONE),
        *(calls(make(world, "dear", "make_dear")), DONE),
        *(calls(make(world, "kept", "make_blind")), DONE),
        *(HISTORY, undo(1), undo(2), undo(3), undo(4), undo(5), undo(-1), DONE),
    ]
    goal = Goal(conversations=["other", *["turn"] * 4], keep=["toy.make_blind"])
    await (await sagas.start(agent.run, goal)).result()
    assert [turn["turn"] for turn in read_output(model, 9)["turns"]] == [4, 3, 2]
    assert [read_statuses(model, 9 + turn) for turn in range(1, 5)] == [
        [(n, "rejected")] for n in range(1, 5)
    ]
    assert "current turn" in model.heard(14)[0]
    assert "Invalid arguments" in model.heard(15)[0]
    assert (len(world.things), get_undone_things(world)) == (5, [])


@run_on_one_of(*AGENTS)
async def test_a_turn_fails_after_an_undo(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The undo stays, so the turn's report names it. The call limit applies to each turn separately."""
    model.answers = [
        calls(make(world, "a")),
        calls(make(world, "b")),
        DONE,
        undo(1),
        *[calls(make(world, "c"))] * 2,
    ]
    first, second = (await (await sagas.start(agent.run, chat(2, calls=2))).result()).splitlines()
    assert (first, world.things) == ("done", {})
    assert "more than 2 calls" in second
    assert "undo of turn 1" in second


@run_on_one_of(*AGENTS)
async def test_undo_needs_a_lock_of_the_current_turn(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The undo conflicts while the later step is applied, and does not wait for the lock afterwards."""
    first, second = (
        calls(("set_label", {"world": world.name, "text": text})) for text in ("first", "second")
    )
    model.answers = [first, DONE, SAVEPOINT, second, undo(1), UNDO_TO, undo(1), DONE, undo(1), DONE]
    await (await sagas.start(agent.run, chat(3))).result()
    assert [read_statuses(model, request)[0][1] for request in (5, 7, 9)] == [
        "conflict",
        "rejected",
        "undone",
    ]


@run_on_one_of(*THIRD_PARTY)
async def test_undo_a_turn_with_an_unwrapped_tool(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The model and the ledger learn that its effect remains."""
    model.answers = [calls(note(world), make(world, "a")), DONE, undo(1), DONE]
    handle = await sagas.start(agent.run, chat(2))
    await handle.result()
    view = await sagas.ledger.show(f"{await sagas.saga_id(handle)}~turn:000001")
    assert (world.things, read_output(model, 3)[0]["untracked"]) == ({}, ["add_note"])
    assert view.report["beside"] == ["add_note"]


@run_on_one_of(*THIRD_PARTY)
async def test_a_repeated_change_is_undone_and_reported_as_unverified(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    world.things["ticket"], reopened = "open", threading.Event()
    close = calls(("set_status", {"world": world.name, "status": "closed"}))
    ask = report_outcome(success=False, summary="What next?")
    model.answers = [close, DONE, Held(close, reopened), DONE, undo(2, dry_run=True), undo(2), ask]
    handle = await sagas.start(agent.run, chat(3))
    await eventually(lambda: len(model.asked) == 3, within=60)
    world.things["ticket"] = "open"
    reopened.set()
    assert (await handle.result()).endswith("SagaUndone: What next?\n\nRan without an undo: undo of turn 2")
    results = [read_output(model, request)[0] for request in (5, 6)]
    assert [(result["status"], len(result["unverified"])) for result in results] == [
        ("ready", 1),
        ("undone", 1),
    ]
    assert world.things == {"ticket": "open"}

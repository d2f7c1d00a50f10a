"""Agents that also have tools of their framework. Each framework's file imports these tests and runs them."""

import threading
from typing import Any

import pytest

from embedded.scripted_model import Held, Scripted, calls
from tests.rescind.agents.chat_scenarios import chat, read_output, undo
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.scenarios import DONE, GIVE_UP, SAVEPOINT, UNDO_TO, Agent, make, report_outcome
from tests.rescind.approvals.conftest import People
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_world import World


def note(world: World) -> tuple[str, dict[str, Any]]:
    return "add_note", {"world": world.name, "text": "hello"}


@pytest.mark.release
async def test_an_unwrapped_tool(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """It runs once, in the same response as a step, and the report names it and nothing else."""
    model.answers = [calls(note(world), make(world, "a")), GIVE_UP]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, world.log.count("note hello"), report.beside) == ({}, 1, ["add_note"])
    assert sorted(model.heard(1)) == ["noted", '{"name":"a","note":""}']


@pytest.mark.release
@pytest.mark.parametrize("reads", [[], ["add_note"]])
async def test_an_unwrapped_tool_with_undoable_only(
    reads: list[str], agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """It runs only if it is declared as a read."""
    model.answers = [calls(make(world, "a")), calls(note(world)), GIVE_UP]
    report = await sagas.report(await sagas.start(agent.run, Goal(undoable_only=True, read_only_calls=reads)))
    assert (world.things, report.beside, world.log.count("note hello")) == ({}, [], len(reads))
    assert ("undoable_only" in report.error) is not bool(reads)


@pytest.mark.release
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


@pytest.mark.release
@pytest.mark.parametrize("ending", ["gives up", "exceeds the limit", "loses a response"])
async def test_a_sub_agent_fails(
    ending: str, agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The lead receives the error as text, but can neither continue nor commit."""
    world.plan["make lost"] = ["lose_reply"]
    last = {
        "gives up": [GIVE_UP],
        "exceeds the limit": [calls(make(world, "c")), calls(make(world, "d"))],
        "loses a response": [calls(make(world, "lost", "make_blind"))],
    }[ending]
    delegate = calls(("helper", {"input": "go"}))
    model.answers = [
        calls(make(world, "a")),
        delegate,
        calls(make(world, "b")),
        *last,
        calls(make(world, "z")),
        DONE,
    ]
    goal = Goal(has_sub_agent=True, calls=3)
    report = await sagas.report(await sagas.start(agent.run, goal))
    assert list(world.things) == (["lost"] if ending == "loses a response" else [])
    assert (world.was_made("b"), world.was_made("z"), model.answers) == (True, False, [DONE])
    assert "helper" not in report.beside or agent.names_sub_agents


@pytest.mark.release
async def test_a_step_of_a_frameworks_own_tool(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """A tool in workflow code calls an undoable activity. The step is the model's, so it can be rolled back."""
    model.answers = [SAVEPOINT, calls(("lend", {"world": world.name})), UNDO_TO, DONE]
    await (await sagas.start(agent.run, Goal(has_sub_agent=True))).result()
    assert (world.things, world.makes["ladder"]) == ({}, 1)


@pytest.mark.release
async def test_a_wrapped_tools_results_reach_the_model_and_a_failure_is_not_undone(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """A turn in which nothing took effect ends with the model's words. One with an undo names its grade."""
    world.things["plan"], question = "a person's", "That exists.\nWhich name should I use?"
    existing, new = (("save_note", {"world": world.name, "name": name}) for name in ("plan", "new"))
    ask = report_outcome(success=False, summary=question)
    model.answers = [calls(existing), ask, calls(new), ask]
    replies = await (await sagas.start(agent.run, chat(2))).result()
    assert (model.heard(1), model.heard(3)) == (["Error: exists"], [agent.rendered])
    assert (world.things, world.was_made("new")) == ({"plan": "a person's"}, True)
    _, first, second = replies.split("SagaUndone: ")
    assert (first, "unverified" in second) == (f"{question}\n", True)


@pytest.mark.release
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


@pytest.mark.release
async def test_an_irreversible_wrapped_tool_waits_for_approval(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [calls(("send_email", {"world": world.name})), DONE]
    people = People(await sagas.start(agent.run, Goal()))
    assert ((await people.asked("send_email#1")).risk, world.things) == ("high", {})
    await people.say("approve", step="send_email#1", who="anna")
    assert (await people.handle.result(), dict(world.makes)) == ("done", {"email": 1})

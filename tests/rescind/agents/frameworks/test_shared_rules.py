"""Approvals, savepoints, limits and wrapped tools, whose code all frameworks share."""

from typing import Any

import pytest

from embedded.scripted_model import Scripted, calls
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.frameworks.conftest import AGENTS, THIRD_PARTY, Agent, run_on, run_on_one_of
from tests.rescind.agents.scenarios import DONE, GIVE_UP, SAVEPOINT, UNDO_TO, make, report_outcome, set_text
from tests.rescind.approvals.conftest import People
from tests.rescind.sagas import Sagas, get_undone_things
from tests.rescind.toy_world import MakeThing, World

pytestmark = pytest.mark.release


@run_on(*AGENTS)
async def test_a_person_says_no(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The call lasts until then; the model is told who said no, and may not ask the same again."""
    model.answers = [calls(make(world, "a")), *[calls(make(world, "t", "tell_world"))] * 2, DONE]
    handle = await sagas.start(agent.run, Goal())
    people = People(handle)
    await people.asked("tell_world#1")
    await people.say("reject", step="tell_world#1", who="anna", note="not today")
    assert await handle.result() == "done"
    assert list(world.things) == ["a"]
    assert "rejected by anna: not today" in model.heard(2)[0]
    assert "already denied approval" in model.heard(3)[0]


@run_on_one_of(*AGENTS)
async def test_a_reported_failure(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Half of the work is not committed."""
    model.answers = [calls(make(world, "a")), report_outcome(success=False, summary="b is taken")]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world)) == ({}, ["a"])
    assert "b is taken" in report.error


@run_on_one_of(*AGENTS)
async def test_giving_up_is_ignored(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Neither a later step of the workflow nor the commit gets past it."""
    own = MakeThing(world=world.name, name="own")
    for goal in (Goal(on_failure="ignore"), Goal(on_failure="ignore", turns=2, between=own)):
        model.answers = [calls(make(world, "a")), GIVE_UP]
        report = await sagas.report(await sagas.start(agent.run, goal))
        assert (world.things, world.was_made("own"), report.error) == (
            {},
            False,
            "the agent has given up: no",
        )


@run_on_one_of(*AGENTS)
async def test_giving_up_in_a_savepoint(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The workflow's savepoint undoes that agent's steps, and another agent can try."""
    model.answers = [calls(make(world, "a")), GIVE_UP, calls(make(world, "b")), DONE]
    assert await (await sagas.start(agent.run, Goal(on_failure="savepoint", turns=2))).result() == "done"
    assert (list(world.things), get_undone_things(world)) == (["b"], ["a"])


@run_on_one_of(*AGENTS)
async def test_a_savepoint_of_an_earlier_toolset(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """It works two turns later, and the model learns of the residue."""
    world.plan["unmake a"] = ["scratch"]
    model.answers = [SAVEPOINT, calls(make(world, "a")), DONE, DONE, UNDO_TO, DONE]
    await (await sagas.start(agent.run, Goal(turns=3))).result()
    assert (world.things, get_undone_things(world)) == ({}, ["a"])
    assert "a scratch where a was" in model.heard()[0]


@run_on_one_of(*AGENTS)
async def test_a_savepoint_before_a_step_of_the_workflow(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """A model cannot undo what it did not ask for."""
    model.answers = [SAVEPOINT, calls(make(world, "a")), DONE, UNDO_TO, DONE]
    await (
        await sagas.start(agent.run, Goal(turns=2, between=MakeThing(world=world.name, name="own")))
    ).result()
    assert list(world.things) == ["a", "own"]


@run_on_one_of(*AGENTS)
async def test_limits_of_an_earlier_toolset(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """Calls and rollbacks are counted across toolsets."""
    model.answers = [SAVEPOINT, UNDO_TO, DONE, calls(make(world, "a")), UNDO_TO, calls(make(world, "b"))]
    report = await sagas.report(await sagas.start(agent.run, Goal(turns=2, calls=4, returns=1)))
    assert "rollback limit" in model.heard()[0]
    assert (world.things, world.was_made("b"), "more than 4 calls" in report.error) == ({}, False, True)


@run_on_one_of(*AGENTS)
async def test_calls_on_one_resource(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """They run in order although the first is held until the calls on other resources have overlapped."""
    original = {"doc": "original", "left": "original", "right": "original"}
    world.things.update(original)
    texts = [("held", "doc"), ("next", "doc"), ("meet", "left"), ("meet", "right")]
    model.answers = [calls(*(set_text(world, *text) for text in texts)), GIVE_UP]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, report.outcome, report.tally.undone, world.log[-1]) == (
        original,
        "undone",
        4,
        "set next",
    )


@run_on_one_of(*AGENTS)
async def test_null_arguments(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Null selects the default at every depth, as the schema says."""
    order = {"world": world.name, "lines": [{"quantity": None}, {"quantity": 2}], "limit": None}
    model.answers = [calls(("toy-order", order)), DONE]
    await (await sagas.start(agent.run, Goal())).result()
    assert world.log == ["order [1, 2] 5000"]
    assert "null means 5000" in str(model.asked[0]["tools"])


@run_on_one_of(*AGENTS)
@pytest.mark.parametrize(
    ("extra", "named"),
    [("plain", ["add_note", "undoable_tool"]), ("unregistered", ["toy.shout", "RescindPlugin"])],
)
async def test_an_unusable_tool(
    extra: Any, named: list[str], agent: Agent, model: Scripted, sagas: Sagas
) -> None:
    """The workflow fails before any model request, and the message names the tool and the remedy."""
    failure = await sagas.failure(await sagas.start(agent.run, Goal(extra_tool=extra)))
    assert (model.asked, [name for name in named if name not in failure.message]) == ([], [])


@run_on_one_of(*AGENTS)
async def test_a_wrapped_tool(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """It keeps its name and result and is undone. After an unexplained error it is not repeated, but escalated."""
    pins = [calls(("pin", {"world": world.name, "name": name})) for name in ("a", "nothing", "loose")]
    model.answers = pins
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (model.heard(1), "there is no such thing" in model.heard(2)[0]) == (["a is pinned"], True)
    assert (list(world.things), dict(world.makes)) == (["loose"], {"a": 1, "loose": 1})
    assert [(step.tool, step.state) for step in report.left] == [("function.pin", "in_doubt")]


@run_on_one_of(*THIRD_PARTY)
async def test_an_irreversible_wrapped_tool_waits_for_approval(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [calls(("send_email", {"world": world.name})), DONE]
    people = People(await sagas.start(agent.run, Goal()))
    assert ((await people.asked("send_email#1")).risk, world.things) == ("high", {})
    await people.say("approve", step="send_email#1", who="anna")
    assert (await people.handle.result(), dict(world.makes)) == ("done", {"email": 1})

"""Each adapter knows which calls belong to one response, and queues deferred ones."""

import pytest

from embedded.scripted_model import Raw, Scripted, calls
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.frameworks.conftest import AGENTS, THIRD_PARTY, Agent, run_on
from tests.rescind.agents.scenarios import DONE, SAVEPOINT, UNDO_TO, make, note
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World

pytestmark = pytest.mark.release

TELL = ["toy.tell_world"]


@run_on(*AGENTS)
@pytest.mark.parametrize("has_sub_agent", [False, True])
async def test_confirmation_of_a_failed_booking_is_not_sent(
    has_sub_agent: bool, agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """A sub-agent's model request in between does not start a new response."""
    world.plan["make room"] = ["refuse"]
    delegation = [("helper", {"input": "go"})] * (has_sub_agent and agent is not AGENTS["loop"])
    model.answers = [
        calls(make(world, "room"), *delegation, make(world, "booked", "tell_world")),
        *[DONE for _ in delegation],
        *[calls(("toy-make_thing", Raw("{")), make(world, "cut off", "tell_world"))] * (not has_sub_agent),
        calls(make(world, "sorry", "tell_world")),
        DONE,
    ]
    await (await sagas.start(agent.run, Goal(approved=TELL, has_sub_agent=has_sub_agent))).result()
    assert dict(world.makes) == {"sorry": 1}


@run_on(*AGENTS)
async def test_deferred_message_follows_the_last_step(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    world.plan["make room"] = ["refuse"]
    mail, dropped, booked = (make(world, name, "tell_world") for name in ("mail", "dropped", "booked"))
    model.answers = [
        calls(mail),
        SAVEPOINT,
        calls(dropped, mail),
        UNDO_TO,
        calls(booked, ("savepoint", {}), make(world, "room")),
        calls(make(world, "last")),
        DONE,
    ]
    await (await sagas.start(agent.run, Goal(approved=TELL, defer=TELL))).result()
    assert list(world.makes.items()) == [("last", 1), ("mail", 1)]


@run_on(*THIRD_PARTY)
@pytest.mark.parametrize("is_declared", [False, True])
async def test_frameworks_own_tool_is_not_run_once_a_step_is_in_doubt(
    is_declared: bool, agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The workflow has caught the error of its own step, so no adapter has seen it."""
    world.plan["make lost"] = ["lose_reply"]
    model.answers = [calls(("lend", {"world": world.name}) if is_declared else note(world)), DONE]
    goal = Goal(has_sub_agent=is_declared, read_only_calls=["lend"], doubt_in=world.name)
    await sagas.failure(await sagas.start(agent.run, goal))
    assert (bool(model.asked), world.log) == (True, ["make lost"])

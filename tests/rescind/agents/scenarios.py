"""What a model does, and what its agent leaves behind; each framework's file imports these tests and runs them."""

import threading
from dataclasses import dataclass
from typing import Any

from openai import AsyncOpenAI
from pydantic import BaseModel

from embedded.scripted_model import Held, Raw, Scripted, Words, calls
from tests.rescind.approvals.conftest import People
from tests.rescind.sagas import Sagas, eventually, get_undone_things
from tests.rescind.toy_world import World

DONE = Words("done")
ASKED = AsyncOpenAI(base_url="http://nobody.invalid", api_key="none", max_retries=0)
"""Asks the scripted model, once a test has said where it is."""


class Goal(BaseModel):
    """What an agent is told, and what it may do."""

    words: str = "make it"
    requests: int = 10
    calls: int = 100
    returns: int = 5
    keep: list[str] = []
    heard: int = 4_000
    graph: str = "maker"


@dataclass(frozen=True)
class Agent:
    """An agent of a framework, in a workflow that commits what it did.

    Attributes:
        run: The workflow.
        too_many: What the framework says of a model that never ends.
    """

    run: Any
    too_many: str


def make(world: World, name: str, tool: str = "make_thing") -> tuple[str, dict[str, Any]]:
    """A call as a model writes it."""
    return f"toy-{tool}", {"world": world.name, "name": name, "padding": None}


async def test_two_things(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """They stand, and the model has heard what came of each call."""
    model.answers = [calls(make(world, "a")), calls(make(world, "b")), DONE]
    handle = await sagas.start(agent.run, Goal())
    assert await handle.result() == "done"
    assert list(world.things) == ["a", "b"]
    assert (model.heard(1), model.heard(2)) == (['{"name":"a","note":""}'], ['{"name":"b","note":""}'])


async def test_a_thing_that_is_refused(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """What was called for beside it stands; the model is told the provider's words, and makes another."""
    world.plan["make b"] = ["refuse"]
    model.answers = [calls(make(world, "a"), make(world, "b")), calls(make(world, "c")), DONE]
    handle = await sagas.start(agent.run, Goal())
    assert await handle.result() == "done"
    assert sorted(world.things) == ["a", "c"]
    assert "The call failed with no effect: b is not allowed" in model.heard(1)[1]


async def test_it_gives_up(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Everything is taken back, last first, and the failure has the model's reason."""
    model.answers = [*(calls(make(world, name)) for name in "ab"), calls(("give_up", {"reason": "no c"}))]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world)) == ({}, ["b", "a"])
    assert "the agent has given up: no c" in str(report.error)


async def test_it_never_ends(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The framework's own limit ends it, and everything is taken back."""
    model.answers = [calls(make(world, name)) for name in "abcdef"]
    report = await sagas.report(await sagas.start(agent.run, Goal(requests=3)))
    assert (world.things, get_undone_things(world)) == ({}, ["c", "b", "a"])
    assert agent.too_many in str(report.error)


async def test_a_call_in_doubt_beside_others(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """What is known is taken back, and the failure names the step that a person has to look at."""
    world.plan["make b"] = ["lose_reply"]
    model.answers = [calls(make(world, "a"), make(world, "b", "make_blind"), make(world, "c")), DONE]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert [step.step for step in report.left] == ["make_blind#1"]
    assert list(world.things) == ["b"]
    assert len(model.asked) == 1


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


async def test_cancelled_while_the_model_thinks(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """What was done is taken back, and the workflow closes as cancelled."""
    model.answers = [calls(make(world, "a")), Held(DONE, free := threading.Event())]
    handle = await sagas.start(agent.run, Goal())
    await eventually(lambda: len(model.asked) == 2, within=60)
    await handle.cancel()
    await sagas.cancelled(handle)
    free.set()
    assert (world.things, get_undone_things(world)) == ({}, ["a"])


async def test_a_model_that_fails_for_good(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """It is asked again as often as the activity's retries say, and then everything is taken back."""
    model.answers = [calls(make(world, "a"))]  # and a 500 for each question after that
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world), len(model.asked)) == ({}, ["a"], 3)
    assert "500" in str(report.error)


async def test_a_call_that_can_not_be_read(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The model is told, and goes on; its end is not taken for the goal's."""
    half = calls(("toy-make_thing", Raw('{"world": "')))
    model.answers = [half, calls(make(world, "a")), DONE]
    handle = await sagas.start(agent.run, Goal())
    assert await handle.result() == "done"
    assert (list(world.things), len(model.asked)) == (["a"], 3)

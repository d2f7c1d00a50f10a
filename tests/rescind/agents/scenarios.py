"""What a model does, and what its agent leaves behind; each framework's file imports these tests and runs them."""

import gc
import json
import threading
from dataclasses import dataclass
from typing import Any

import pytest
from openai import AsyncOpenAI

from embedded.scripted_model import Held, Http, Raw, Scripted, Words, calls
from rescind import Saga
from tests.rescind.agents.driver import Goal
from tests.rescind.approvals.conftest import People
from tests.rescind.sagas import Sagas, eventually, get_undone_things
from tests.rescind.toy_world import MakeThing, World


def report_outcome(*, success: bool, summary: str) -> Any:
    """Return a response with the structured result, in the form that the request offers."""

    def respond(request: dict[str, Any]) -> Any:
        offered = {tool["function"]["name"] for tool in request["tools"]} & {
            "final_result",
            "AgentOutcome",
            "finish",
        }
        outcome = {"success": success, "summary": summary}
        return calls((offered.pop(), outcome)) if offered else Words(json.dumps(outcome))

    return respond


DONE = report_outcome(success=True, summary="done")
GIVE_UP = calls(("give_up", {"reason": "no"}))
SAVEPOINT = calls(("savepoint", {}))
UNDO_TO = calls(("undo_to", {"savepoint": "savepoint-1"}))
ASKED = AsyncOpenAI(base_url="http://nobody.invalid", api_key="none", max_retries=0)
"""Asks the scripted model, once a test has said where it is."""


@dataclass(frozen=True)
class Agent:
    """An agent of a framework, in a workflow that commits what it did.

    Attributes:
        run: The workflow.
        too_many: What the framework says of a model that never ends.
        names_sub_agents: Whether a sub-agent is an ordinary tool, which the report lists.
        rendered: How the framework shows the model the result `{"id": "new"}`.
    """

    run: Any
    too_many: str
    names_sub_agents: bool = False
    rendered: str = '{"id":"new"}'


def make(world: World, name: str, tool: str = "make_thing") -> tuple[str, dict[str, Any]]:
    """A call as a model writes it."""
    return f"toy-{tool}", {"world": world.name, "name": name, "padding": None}


def set_text(world: World, text: str, name: str = "doc") -> tuple[str, dict[str, Any]]:
    return "toy-set_text", {"world": world.name, "name": name, "padding": text}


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


async def test_a_permanent_provider_error(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """An outage is retried. A rejected request is not, although the retry policy has no limit."""
    model.answers = [Http(503), calls(make(world, "a")), Http(400)]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world), len(model.asked)) == ({}, ["a"], 3)
    assert "400" in str(report.error)
    assert report.beside == []


async def test_a_call_that_can_not_be_read(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The model is told, and goes on; its end is not taken for the goal's."""
    half = calls(("toy-make_thing", Raw('{"world": "')))
    model.answers = [half, calls(make(world, "a")), DONE]
    handle = await sagas.start(agent.run, Goal())
    assert await handle.result() == "done"
    assert (list(world.things), len(model.asked)) == (["a"], 3)


async def test_a_reported_failure(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Half of the work is not committed."""
    model.answers = [calls(make(world, "a")), report_outcome(success=False, summary="b is taken")]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world)) == ({}, ["a"])
    assert "b is taken" in report.error


@pytest.mark.release
async def test_an_apology_in_text(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Without the structured result nothing is committed."""
    model.answers = [calls(make(world, "a")), *[Words("Sorry, b is taken.")] * 5]
    await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world)) == ({}, ["a"])


@pytest.mark.release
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


@pytest.mark.release
async def test_giving_up_in_a_savepoint(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The workflow's savepoint undoes that agent's steps, and another agent can try."""
    model.answers = [calls(make(world, "a")), GIVE_UP, calls(make(world, "b")), DONE]
    assert await (await sagas.start(agent.run, Goal(on_failure="savepoint", turns=2))).result() == "done"
    assert (list(world.things), get_undone_things(world)) == (["b"], ["a"])


@pytest.mark.release
async def test_a_savepoint_of_an_earlier_toolset(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """It works two turns later, and the model learns of the residue."""
    world.plan["unmake a"] = ["scratch"]
    model.answers = [SAVEPOINT, calls(make(world, "a")), DONE, DONE, UNDO_TO, DONE]
    await (await sagas.start(agent.run, Goal(turns=3))).result()
    assert (world.things, get_undone_things(world)) == ({}, ["a"])
    assert "a scratch where a was" in model.heard()[0]


@pytest.mark.release
async def test_a_savepoint_before_a_step_of_the_workflow(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """A model cannot undo what it did not ask for."""
    model.answers = [SAVEPOINT, calls(make(world, "a")), DONE, UNDO_TO, DONE]
    await (
        await sagas.start(agent.run, Goal(turns=2, between=MakeThing(world=world.name, name="own")))
    ).result()
    assert list(world.things) == ["a", "own"]


@pytest.mark.release
async def test_limits_of_an_earlier_toolset(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """Calls and rollbacks are counted across toolsets."""
    model.answers = [SAVEPOINT, UNDO_TO, DONE, calls(make(world, "a")), UNDO_TO, calls(make(world, "b"))]
    report = await sagas.report(await sagas.start(agent.run, Goal(turns=2, calls=4, returns=1)))
    assert "rollback limit" in model.heard()[0]
    assert (world.things, world.was_made("b"), "more than 4 calls" in report.error) == ({}, False, True)


@pytest.mark.release
async def test_calls_on_one_resource(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """They run in order although the first is slower, and calls on other resources run concurrently."""
    original = {"doc": "original", "left": "original", "right": "original"}
    world.things.update(original)
    texts = [("slow", "doc"), ("fast", "doc"), ("meet", "left"), ("meet", "right")]
    model.answers = [calls(*(set_text(world, *text) for text in texts)), GIVE_UP]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, report.outcome, report.tally.undone, world.log[-1]) == (
        original,
        "undone",
        4,
        "set fast",
    )


@pytest.mark.release
async def test_null_arguments(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Null selects the default at every depth, as the schema says."""
    order = {"world": world.name, "lines": [{"quantity": None}, {"quantity": 2}], "limit": None}
    model.answers = [calls(("toy-order", order)), DONE]
    await (await sagas.start(agent.run, Goal())).result()
    assert world.log == ["order [1, 2] 5000"]
    assert "null means 5000" in str(model.asked[0]["tools"])


@pytest.mark.release
async def test_undoable_only(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """A model request is a read."""
    model.answers = [calls(make(world, "a")), DONE]
    assert await (await sagas.start(agent.run, Goal(undoable_only=True))).result() == "done"
    assert list(world.things) == ["a"]


@pytest.mark.release
async def test_a_misspelled_tool(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The model is told, and continues."""
    name, arguments = make(world, "a")
    model.answers = [calls((name.replace("-", "_"), arguments)), calls((name, arguments)), DONE]
    assert await (await sagas.start(agent.run, Goal())).result() == "done"
    assert (list(world.things), "toy_make_thing" in model.heard(1)[0]) == (["a"], True)


@pytest.mark.release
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


@pytest.mark.release
async def test_success_in_the_same_response_as_a_failure(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The model has not seen the failure, so its claim commits nothing."""
    world.plan["make b"] = ["refuse"]

    def respond(request: dict[str, Any]) -> Any:
        return calls(make(world, "a"), make(world, "b"), *getattr(DONE(request), "calls", ()))

    model.answers = [respond, GIVE_UP]
    await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world)) == ({}, ["a"])


@pytest.mark.release
async def test_a_wrapped_tool(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """It keeps its name and result and is undone. After an unexplained error it is not repeated, but escalated."""
    pins = [calls(("pin", {"world": world.name, "name": name})) for name in ("a", "nothing", "loose")]
    model.answers = pins
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (model.heard(1), "there is no such thing" in model.heard(2)[0]) == (["a is pinned"], True)
    assert (list(world.things), dict(world.makes)) == (["loose"], {"a": 1, "loose": 1})
    assert [(step.tool, step.state) for step in report.left] == [("function.pin", "in_doubt")]


@pytest.mark.release
async def test_finished_workflows_are_released(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """No saga stays in memory after a commit, a rollback or a chat."""

    def count_sagas() -> int:
        gc.collect()
        sagas_alive = (each for each in gc.get_objects() if issubclass(type(each), Saga))
        return sum(saga.report().saga.startswith(world.name) for saga in sagas_alive)

    model.answers = [calls(make(world, "a")), Held(DONE, counted := threading.Event())]
    handle = await sagas.start(agent.run, Goal(), id=f"{world.name}-1")
    await eventually(lambda: len(model.asked) == 2, within=60)
    assert count_sagas() == 1
    counted.set()
    await handle.result()
    model.answers = [calls(make(world, "b")), GIVE_UP, calls(make(world, "c")), DONE, DONE]
    await sagas.failure(await sagas.start(agent.run, Goal(), id=f"{world.name}-2"))
    await (await sagas.start(agent.run, Goal(conversations=["turn"] * 2), id=f"{world.name}-3")).result()
    await eventually(lambda: not count_sagas())

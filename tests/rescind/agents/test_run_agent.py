"""Rescind's own agent: a model that sees what came of each step, and whose work stands only when it has finished."""

from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from embedded.scripted_model import Http, Raw, Scripted, Words, calls
from rescind.agents import AgentCheckInput, AgentDone, RunAgent, RunAgentInput
from rescind.planner import planner_activities
from tests.rescind.agents.scenarios import make
from tests.rescind.sagas import Sagas, get_undone_things
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_worker

pytestmark = pytest.mark.usefixtures("worker")

FINISH = ("finish", {"summary": "all is there", "success": True})


def order(**more: Any) -> RunAgentInput:
    """Asks for things in the toy world."""
    given: dict[str, Any] = {"tools": ["toy.make_thing"], "goal": "make it", "model": "openai-chat:scripted"}
    return RunAgentInput(**given | more)


@activity.defn
async def require_two_steps(params: AgentCheckInput) -> str | None:
    return None if len(params.report.steps) == 2 else "b is missing"


worker = define_worker(workflows=[RunAgent], activities=[*planner_activities(TOOLS), require_two_steps])
"""One worker that has the model's key, and replays each task from the start."""


async def test_agent_undoes_to_savepoint_and_commits_remaining_steps(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """What it has taken back is gone, the rest stands once it has finished, and its end has to stand alone."""
    world.plan["make c"] = ["refuse"]
    model.answers = [
        calls(make(world, "a")),
        calls(("savepoint", {})),
        calls(make(world, "b"), make(world, "c")),
        calls(("undo_to", {"savepoint": "savepoint-1"})),
        calls(make(world, "d"), FINISH),
        calls(FINISH),
    ]
    handle = await sagas.start(RunAgent.run, order())
    assert AgentDone.model_validate(await handle.result()) == AgentDone(words="all is there", requests=6)
    assert (list(world.things), get_undone_things(world)) == (["a", "d"], ["b"])
    assert model.heard(3)[1] == "The call failed with no effect: c is not allowed"
    assert model.heard(5)[1].startswith("You have not finished")


async def test_three_responses_without_tool_call_undo_saga(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """It is reminded, and after three answers without a call everything is taken back."""
    model.answers = [calls(make(world, "a")), *[Words("let me think")] * 3]
    report = await sagas.report(await sagas.start(RunAgent.run, order()))
    assert (world.things, get_undone_things(world)) == ({}, ["a"])
    assert report.error == "the agent has given up: it made no tool call in 3 consecutive responses"
    assert f"- {report.steps[0].summary}" in model.heard()[0]
    assert report.beside == []  # what Rescind asks by itself is none of the workflow's calls


async def test_rejected_api_key_undoes_saga_without_retry(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """Nobody asks again; what was done is taken back, and the error says what to look at."""
    model.answers = [calls(make(world, "a")), Http(401)]
    report = await sagas.report(await sagas.start(RunAgent.run, order()))
    assert (world.things, get_undone_things(world), len(model.asked)) == ({}, ["a"], 2)
    assert "the API key was rejected" in str(report.error)


async def test_unknown_tool_is_rejected_before_model_request(model: Scripted, sagas: Sagas) -> None:
    """It is refused before the model is asked."""
    failure = await sagas.failure(await sagas.start(RunAgent.run, order(tools=["toy.fly"])))
    assert isinstance(failure, ApplicationError)
    assert (failure.type, model.asked) == ("AgentRefused", [])
    assert "this worker has no tool toy.fly. The agent has started no step" in failure.message


async def test_malformed_or_rejected_finish_does_not_commit_and_agent_continues(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """Neither a malformed `finish` nor a rejected one commits, and the model can complete the work."""
    malformed = calls(("finish", Raw('{"summary": "')))
    model.answers = [
        calls(make(world, "a")),
        malformed,
        calls(FINISH),
        calls(make(world, "b")),
        calls(FINISH),
    ]
    await (await sagas.start(RunAgent.run, order(check="require_two_steps"))).result()
    assert (list(world.things), model.answers) == (["a", "b"], [])
    assert "b is missing" in model.heard(3)[0]

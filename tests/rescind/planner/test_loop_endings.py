"""The built-in loop commits no half of a task, and gives up no finished step for a busy provider."""

from embedded.scripted_model import Http, Words, calls
from rescind.agents import RunAgent, RunAgentInput
from rescind.planner import planner_activities
from tests.rescind.namespaces import define_task_queue
from tests.rescind.plans.conftest import FIND_NAMED
from tests.rescind.toy_world import TOOLS
from tests.support.app import define_client

client = define_client([*TOOLS, FIND_NAMED], scope="module")
task_queue = define_task_queue(workflows=[RunAgent], activities=planner_activities(TOOLS))

GOAL = RunAgentInput(goal="make it", model="openai-chat:scripted", tools=["toy.make_thing"])


def make(world, name):
    return calls(("toy-make_thing", {"world": world.name, "name": name}))


def finish(**more):
    return calls(("finish", {"summary": "That is all.", **more}))


async def test_finish_without_success_is_asked_again_and_then_rolls_back(model, sagas, world):
    model.answers = [make(world, "a"), Words("Hm."), finish(), finish(), finish()]
    await sagas.failure(await sagas.start(RunAgent.run, GOAL))
    assert (world.things, model.answers) == ({}, [])


async def test_finish_commits_once_the_model_adds_its_success(model, sagas, world):
    model.answers = [make(world, "a"), make(world, ["invalid"]), finish(), finish(success=True)]
    await (await sagas.start(RunAgent.run, GOAL)).result()
    assert (list(world.things), model.answers) == (["a"], [])


async def test_only_a_request_after_a_step_gets_the_long_retries(model, sagas, world):
    model.answers = [make(world, "a"), Http(429), finish(success=True)]
    await (handle := await sagas.start(RunAgent.run, GOAL)).result()
    scheduled = [
        event.activity_task_scheduled_event_attributes async for event in handle.fetch_history_events()
    ]
    limits = [
        each.retry_policy.maximum_attempts for each in scheduled if each.activity_id.startswith("think")
    ]
    assert (limits, list(world.things)) == ([5, 15], ["a"])


async def test_failed_read_reaches_the_model_and_stops_only_its_responses_irreversible_call(
    model, sagas, world
):
    world.plan["look b"] = ["refuse"]
    check, tell = (
        (f"toy-{name}", {"world": world.name, "name": "b"}) for name in ("find_named", "tell_world")
    )
    model.answers = [make(world, "a"), calls(check, tell), make(world, "c"), finish(success=True)]
    more = {"tools": [*GOAL.tools, FIND_NAMED.name, "toy.tell_world"], "pre_approved": ["toy.tell_world"]}
    await (await sagas.start(RunAgent.run, GOAL.model_copy(update=more))).result()
    assert (list(world.things), "nobody may look" in model.heard(2)[0]) == (["a", "c"], True)

"""What each framework's adapter must get right: errors, limits, cancellation and the framework's own tools."""

import gc
import threading
from typing import Any

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from embedded.scripted_model import Held, Http, Raw, Scripted, Words, calls
from rescind import RescindPlugin, Saga
from tests.rescind.agents.chat_scenarios import chat
from tests.rescind.agents.driver import TOOLS, Goal
from tests.rescind.agents.frameworks.conftest import AGENTS, THIRD_PARTY, Agent, run_on
from tests.rescind.agents.scenarios import (
    DONE,
    GIVE_UP,
    SAVEPOINT,
    UNDO_TO,
    make,
    note,
    report_outcome,
)
from tests.rescind.sagas import Sagas, eventually, get_undone_things
from tests.rescind.toy_world import World

pytestmark = pytest.mark.release


@run_on(*AGENTS)
async def test_it_never_ends(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The framework's own limit ends it, and everything is taken back."""
    model.answers = [calls(make(world, name)) for name in "abcdef"]
    report = await sagas.report(await sagas.start(agent.run, Goal(requests=3)))
    assert (world.things, get_undone_things(world)) == ({}, ["c", "b", "a"])
    assert agent.too_many in str(report.error)


@run_on(*AGENTS)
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


@run_on(*AGENTS)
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


@run_on(*AGENTS)
async def test_a_permanent_provider_error(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """An outage is retried. A rejected request is not, although the retry policy has no limit."""
    model.answers = [Http(503), calls(make(world, "a")), Http(400)]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world), len(model.asked)) == ({}, ["a"], 3)
    assert "400" in str(report.error)
    assert report.beside == []


@run_on(*AGENTS)
async def test_a_call_that_can_not_be_read(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The model is told, and goes on; its end is not taken for the goal's."""
    half = calls(("toy-make_thing", Raw('{"world": "')))
    model.answers = [half, calls(make(world, "a")), DONE]
    handle = await sagas.start(agent.run, Goal())
    assert await handle.result() == "done"
    assert (list(world.things), len(model.asked)) == (["a"], 3)


@run_on(*AGENTS)
async def test_an_apology_in_text(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """Without the structured result nothing is committed."""
    model.answers = [calls(make(world, "a")), *[Words("Sorry, b is taken.")] * 5]
    await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, get_undone_things(world)) == ({}, ["a"])


@run_on(*AGENTS)
async def test_undoable_only(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """A model request is a read."""
    model.answers = [calls(make(world, "a")), DONE]
    assert (
        await (await sagas.start(agent.run, Goal(undoable_only=True, read_only_calls=["add_note"]))).result()
        == "done"
    )
    assert list(world.things) == ["a"]


@run_on(*AGENTS)
async def test_a_misspelled_tool(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """The model is told, and continues."""
    name, arguments = make(world, "a")
    model.answers = [calls((name.replace("-", "_"), arguments)), calls((name, arguments)), DONE]
    assert await (await sagas.start(agent.run, Goal())).result() == "done"
    assert (list(world.things), "toy_make_thing" in model.heard(1)[0]) == (["a"], True)


@run_on(*AGENTS)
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


@run_on(*AGENTS)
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


@run_on(*THIRD_PARTY)
async def test_an_unwrapped_tool(agent: Agent, model: Scripted, world: World, sagas: Sagas) -> None:
    """It runs once, in the same response as a step, and the report names it and nothing else."""
    model.answers = [calls(note(world), make(world, "a")), GIVE_UP]
    report = await sagas.report(await sagas.start(agent.run, Goal()))
    assert (world.things, world.log.count("note hello"), report.beside) == ({}, 1, ["add_note"])
    assert sorted(model.heard(1)) == ["noted", '{"name":"a","note":""}']


@run_on(*THIRD_PARTY)
async def test_an_unwrapped_read_with_undoable_only(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [calls(make(world, "a")), calls(note(world)), GIVE_UP]
    goal = Goal(undoable_only=True, read_only_calls=["add_note"])
    report = await sagas.report(await sagas.start(agent.run, goal))
    assert (world.things, report.beside, world.log.count("note hello")) == ({}, [], 1)


@run_on(*THIRD_PARTY)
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
    assert "helper" not in report.beside


@run_on(*THIRD_PARTY)
async def test_a_step_of_a_frameworks_own_tool(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """A tool in workflow code calls an undoable activity. The step is the model's, so it can be rolled back."""
    model.answers = [SAVEPOINT, calls(("lend", {"world": world.name})), UNDO_TO, DONE]
    await (await sagas.start(agent.run, Goal(has_sub_agent=True))).result()
    assert (world.things, world.makes["ladder"]) == ({}, 1)


@run_on(*THIRD_PARTY)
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


@run_on("pydantic-ai", "openai")
async def test_rescind_plugin_may_come_first(
    agent: Agent,
    model: Scripted,
    world: World,
    sagas: Sagas,
    stack_environment: dict[str, str],
    ledger_dsn: str,
) -> None:
    """Each task replays, and the application's hooks for the OpenAI Agents SDK still run."""
    plugins = [RescindPlugin(TOOLS, ledger=ledger_dsn, sweeping=None), *agent.plugins()]
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"], plugins=plugins)
    model.answers = [calls(make(world, "a")), report_outcome(success=False, summary="no")]
    async with Worker(client, task_queue=world.name, workflows=agent.workflows, max_cached_workflows=0):
        handle = await sagas.start(agent.run, Goal(), task_queue=world.name)
        await sagas.report(handle)
    assert get_undone_things(world) == ["a"]
    if agent is AGENTS["openai"]:
        assert await (await handle.describe()).memo_value("hooks") == [1, 1]

"""A graph of LangGraph whose calls are steps: what it does stands together, or is taken back."""

import pytest
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner

from embedded.scripted_model import Http, Raw, Scripted, Words, calls
from rescind import RescindPlugin
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.frameworks.conftest import run_on
from tests.rescind.agents.graph_workflows import MakeByChain, MakeByGraph
from tests.rescind.agents.scenarios import DONE, make, note
from tests.rescind.sagas import Sagas, get_undone_things
from tests.rescind.toy_world import World

pytestmark = run_on("langgraph")


@pytest.mark.parametrize("worker", [0], indirect=True)
async def test_node_can_remove_messages_by_replay_stable_id(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """Messages have the same ids at each replay, so that a node may remove them."""
    model.answers = [calls(note(world)), *(calls(make(world, name)) for name in "bc"), DONE]
    handle = await sagas.start(MakeByGraph.run, Goal(graph="forgetful"))
    assert await handle.result() == "done"
    assert list(world.things) == ["b", "c"]
    assert [len(each["messages"]) for each in model.asked] == [1, 3, 5, 6]


async def test_plain_text_greeting_is_returned_as_reply(model: Scripted, sagas: Sagas) -> None:
    model.answers = [Words("Hello!")]
    handle = await sagas.start(MakeByGraph.run, Goal(conversations=["turn"]))
    assert await handle.result() == "SagaUndone: Hello!"


async def test_node_runs_again_for_identical_input(world: World, sagas: Sagas) -> None:
    """The node runs twice."""
    await sagas.failure(await sagas.start(MakeByGraph.run, Goal(graph="twice", words=world.name)))
    assert world.log == ["look", "look"]


async def test_interrupt_undoes_saga_with_explanation(model: Scripted, world: World, sagas: Sagas) -> None:
    """Nobody would answer it: what was done is taken back, and the error says how people are asked here."""
    model.answers = [calls(make(world, "a")), DONE]
    report = await sagas.report(await sagas.start(MakeByGraph.run, Goal(graph="asking")))
    assert get_undone_things(world) == ["a"]
    assert "stopped at `interrupt()`" in str(report.error)


async def test_sync_edge_condition_is_rejected_before_any_step(world: World, sagas: Sagas) -> None:
    """It is refused before anything is done, and the error says what to write."""
    failure = await sagas.failure(
        await sagas.start(MakeByGraph.run, Goal(graph="threaded", words=world.name))
    )
    assert "where_to after the node look is a `def`" in str(failure)
    assert "Make it an `async def`" in str(failure)
    assert world.log == []


@pytest.mark.parametrize("worker", [0], indirect=True)
async def test_langchain_agent_receives_step_failure_and_commits_other_steps(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """Its calls are steps, too: the model hears what was refused, and what it did stands at the end."""
    world.plan["make b"] = ["refuse"]
    model.answers = [calls(make(world, "a"), make(world, "b")), DONE]
    assert await (await sagas.start(MakeByChain.run, Goal())).result() == "done"
    assert list(world.things) == ["a"]
    assert "The call failed with no effect: b is not allowed" in model.heard()[1]


async def test_langchain_agent_with_malformed_tool_call_is_undone(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """A call that can't be read ends such an agent; that is no success, and everything is taken back."""
    model.answers = [calls(make(world, "a")), calls(("toy-make_thing", Raw('{"world": "')))]
    report = await sagas.report(await sagas.start(MakeByChain.run, Goal()))
    assert (get_undone_things(world), "malformed" in str(report.error)) == (["a"], True)


async def test_langchain_with_its_own_tool(model: Scripted, world: World, sagas: Sagas) -> None:
    """The report names the tool but not the model's activity, which a permanent error ends."""
    model.answers = [calls(note(world), make(world, "a")), Http(400)]
    report = await sagas.report(await sagas.start(MakeByChain.run, Goal()))
    assert (world.things, report.beside, len(model.asked)) == ({}, ["add_note"], 2)


async def test_calls_that_the_graph_answers(model: Scripted, world: World, sagas: Sagas) -> None:
    """A malformed call to an untracked tool, and an outcome that is premature or invalid, go back to the model."""
    premature = ("AgentOutcome", {"success": True, "summary": "early"})
    first = calls(("add_note", Raw('{"world": "')), note(world), premature)
    model.answers = [first, calls(("AgentOutcome", {"summary": "maybe"})), DONE]
    assert await (await sagas.start(MakeByGraph.run, Goal())).result() == "done"
    assert (world.log, len(model.heard(1)), "success" in model.heard(2)[0]) == (["note hello"], 3, True)


async def test_unknown_graph_fails_workflow(sagas: Sagas) -> None:
    """The workflow fails instead of retrying its task."""
    assert "LangGraphPlugin" in str(
        await sagas.failure(await sagas.start(MakeByGraph.run, Goal(graph="missing")))
    )


async def test_commands_and_a_later_node(model: Scripted, world: World, sagas: Sagas) -> None:
    """The reducer sees each call's update, and a reply after the outcome does not hide it."""
    model.answers = [calls(*(("add_to_cart", {"item": item}) for item in "ab")), DONE]
    assert await (await sagas.start(MakeByGraph.run, Goal(graph="shop", words=world.name))).result() == "done"
    assert world.log == ["a", "b"]


async def test_model_requests_in_nested_graph_are_recognized(
    model: Scripted, world: World, sagas: Sagas
) -> None:
    """Its model requests are recognized."""
    model.answers = [calls(make(world, "a")), Http(400)]
    await sagas.report(
        await sagas.start(
            MakeByGraph.run, Goal(graph="outer", undoable_only=True, read_only_calls=["add_note"])
        )
    )
    assert (get_undone_things(world), len(model.asked)) == (["a"], 2)


@pytest.mark.parametrize("worker", [0], indirect=True)
async def test_replay_of_a_rejected_tool_list(sagas: Sagas) -> None:
    """The marker decides, although the replayer has no tools at all."""
    handle = await sagas.start(MakeByGraph.run, Goal(extra_tool="unregistered"))
    await sagas.failure(handle)
    replayer = Replayer(
        workflows=[MakeByGraph],
        plugins=[RescindPlugin(ledger="dbname=unused")],
        workflow_runner=UnsandboxedWorkflowRunner(),
    )
    await replayer.replay_workflow(await handle.fetch_history())

"""Each adapter stops a model's ordinary slips, and an agent whose own tool has no undo."""

import pytest

from embedded.scripted_model import Raw, Scripted, calls
from tests.rescind.agents.driver import Goal
from tests.rescind.agents.frameworks.conftest import AGENTS, THIRD_PARTY, Agent, run_on
from tests.rescind.agents.scenarios import DONE, GIVE_UP, make
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import World


def order(world: World, **line: object) -> tuple[str, dict[str, object]]:
    return "toy-order", {"world": world.name, "lines": [line]}


def send_card(world: World, name: str) -> tuple[str, dict[str, str]]:
    return "activity-send_card", {"world": world.name, "name": name}


@run_on(*AGENTS)
@pytest.mark.parametrize("has_sub_agent", [False, True])
async def test_repeat_runs_only_once_the_model_has_read_its_refusal(
    has_sub_agent: bool, agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """With a sub-agent, LangChain's `create_agent` runs in place of the graph."""
    one, same = order(world), order(world, quantity=1)
    model.answers = [calls(order(world, quantty=2)), calls(one, same, one), calls(one, one, one), DONE]
    await (await sagas.start(agent.run, Goal(has_sub_agent=has_sub_agent))).result()
    assert world.log == ["order [1] 5000"] * 3
    assert sum("was not run" in output for output in model.heard(2)) == 2


@run_on(*AGENTS)
@pytest.mark.parametrize("message", ["first", "last"])
async def test_message_is_skipped_wherever_its_response_has_the_failure(
    message: str, agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The two wrapped functions run one after the other, and `savepoint` runs alone."""
    pins = [("pin", {"world": world.name, "name": name}) for name in ("a", "nothing")]
    others, card = [("savepoint", {}), *pins], send_card(world, "paid")
    response = [card, *others] if message == "first" else [*others, card]
    model.answers = [calls(*response), calls(send_card(world, "sorry"), make(world, "b")), DONE]
    await (await sagas.start(agent.run, Goal())).result()
    assert list(world.makes) == ["a", "b", "sorry"]


@run_on("loop", "pydantic-ai", "openai")
async def test_decimal_is_judged_as_the_model_wrote_it(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    def tip(number: str) -> tuple[str, Raw]:
        return "activity-give_tip", Raw(f'{{"world": "{world.name}", "gift": {number}}}')

    model.answers = [calls(tip("42.00")), calls(tip("2.0")), DONE]
    await (await sagas.start(agent.run, Goal())).result()
    assert world.log == ["tip 2"]


@run_on(*THIRD_PARTY)
@pytest.mark.parametrize("has_sub_agent", [False, True])
async def test_undeclared_tool_is_refused_before_the_first_request(
    has_sub_agent: bool, agent: Agent, model: Scripted, sagas: Sagas
) -> None:
    goal = Goal(undoable_only=None, has_sub_agent=has_sub_agent)
    failure = await sagas.failure(await sagas.start(agent.run, goal))
    assert (model.asked, failure.cause.type, "add_note" in failure.message) == ([], "AgentRefused", True)


@run_on(*THIRD_PARTY)
async def test_functions_that_make_steps_are_neither_refused_nor_listed(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    model.answers = [
        calls(("lend", {"world": world.name})),
        calls(("helper", {"input": "go"})),
        DONE,
        GIVE_UP,
    ]
    goal = Goal(undoable_only=None, has_sub_agent=True, read_only_calls=["add_note"])
    report = await sagas.report(await sagas.start(agent.run, goal))
    assert (world.things, world.makes["ladder"], report.beside) == ({}, 1, [])

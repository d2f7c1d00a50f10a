"""Each framework commits and rolls back."""

from embedded.scripted_model import Scripted, calls
from tests.rescind.agents.chat_scenarios import chat
from tests.rescind.agents.frameworks.conftest import AGENTS, Agent, run_on
from tests.rescind.agents.scenarios import DONE, GIVE_UP, make
from tests.rescind.sagas import Sagas, get_undone_things
from tests.rescind.toy_world import World


@run_on(*AGENTS)
async def test_agent_commits_one_turn_and_rolls_back_the_next(
    agent: Agent, model: Scripted, world: World, sagas: Sagas
) -> None:
    """The model sees each result and refusal. When it gives up, its turn is undone in reverse order."""
    world.plan["make b"] = ["refuse"]
    model.answers = [
        *(calls(make(world, "a"), make(world, "b")), DONE),
        *(calls(make(world, "c")), calls(make(world, "d")), GIVE_UP),
    ]
    first, second = (await (await sagas.start(agent.run, chat(2))).result()).splitlines()
    assert (first, second.partition(":")[0]) == ("done", "SagaUndone")
    assert "the agent has given up: no" in second
    assert (list(world.things), get_undone_things(world)) == (["a"], ["d", "c"])
    result, refusal = model.heard(1)
    assert result == '{"name":"a","note":""}'
    assert "The call failed with no effect: b is not allowed" in refusal

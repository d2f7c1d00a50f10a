"""Answers that can't be written as JSON, and words that can't be told: the effect is on record all the same."""

import pytest

from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import UNSERIALIZABLE_VALUES, World
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

task_queue = define_task_queue(workflows=[MakeThings], max_cached_workflows=0)


@pytest.mark.parametrize("odd", one_quick(UNSERIALIZABLE_VALUES))
async def test_unserializable_result_fails_step_and_is_undone(sagas: Sagas, world: World, odd: str) -> None:
    """One effect; the step has failed, says why, and is undone with what the lookup finds."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=[odd], tool="toy.make_odd"))
    cause = await sagas.failure(handle)
    assert cause.type == "SagaUndone"
    assert "not JSON-serializable" in cause.message
    assert (world.makes, world.things) == ({odd: 1}, {})
    assert "not JSON-serializable" in str((await sagas.view(handle)).journal[1].body)


async def test_unserializable_lookup_result_after_lost_response_is_undone(sagas: Sagas, world: World) -> None:
    """What the lookup finds can't be written either: one effect, and it is undone."""
    world.plan["make half an emoji"] = ["lose_reply"]
    plan = Plan(world=world.name, things=["half an emoji"], tool="toy.make_odd")
    assert (await sagas.failure(await sagas.start(MakeThings.run, plan))).type == "SagaUndone"
    assert (world.makes, world.things) == ({"half an emoji": 1}, {})

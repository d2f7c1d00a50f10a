"""An ended saga is released, both in a long-lived workflow and when its workflow closes."""

import gc
import os
from typing import Any

import pytest

from rescind._core.saga._state import SagaContext
from tests.rescind.conftest import NewWorker
from tests.rescind.saga.scripted import (
    BUG,
    COMMIT,
    FAIL,
    FINAL_COMMIT,
    ROLLBACK,
    WAIT,
    WORKER,
    finish,
    saga,
    start,
    step,
)
from tests.rescind.sagas import Handle, Sagas, eventually
from tests.rescind.toy_world import World

SAGAS = 1_000 if os.environ.get("RESCIND_SOAK") else 60
_WARM_UP = 30
"""More than the number of reports that a run keeps."""


def count_live_sagas(handle: Handle) -> int:
    gc.collect()
    return sum(type(each) is SagaContext and each.saga.startswith(handle.id) for each in gc.get_objects())


def count_rescind_objects() -> int:
    gc.collect()
    modules = (type(each).__module__ for each in gc.get_objects())
    return sum(str(module).startswith(("rescind._core.saga", "rescind._core.protocol")) for module in modules)


@pytest.mark.release
async def test_memory_is_flat_in_an_entity_workflow(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    async def run_sagas(numbers: range) -> int:
        for n in numbers:
            ending = {0: BUG, 1: ROLLBACK}.get(n % 10, COMMIT)
            await handle.execute_update("update", [["catch", saga(step(f"s{n}"), ending, key=str(n))]])
        return count_rescind_objects()

    async with new_worker(**WORKER, max_cached_workflows=10):
        handle = await start(sagas, world, WAIT)
        before, after = await run_sagas(range(_WARM_UP)), await run_sagas(range(_WARM_UP, SAGAS))
        assert count_live_sagas(handle) <= 1
        assert after - before < 20
        await finish(handle)
    assert len(world.things) == SAGAS * 8 // 10


@pytest.mark.ci
@pytest.mark.parametrize("ending", [COMMIT, FAIL])
async def test_no_saga_outlives_its_workflow(
    sagas: Sagas, world: World, new_worker: NewWorker, ending: Any
) -> None:
    async with new_worker(**WORKER, max_cached_workflows=10):
        handle = await start(sagas, world, ["catch", saga(step("a"), WAIT, ending)])
        await eventually(lambda: "a" in world.things)
        assert count_live_sagas(handle) == 1
        await finish(handle)
        await eventually(lambda: not count_live_sagas(handle))


@pytest.mark.ci
async def test_keyed_saga_is_released_when_its_block_exits_after_the_commit(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    async with new_worker(**WORKER, max_cached_workflows=10):
        handle = await start(sagas, world, WAIT)
        await handle.execute_update("update", [saga(step("a"), FINAL_COMMIT, ["log", "after"], key="a")])
        assert count_live_sagas(handle) == 0
        await finish(handle)

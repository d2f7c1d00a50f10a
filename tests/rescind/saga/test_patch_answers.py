"""A new run gets True from Rescind's patches, and a step needs its saga's locks whatever the answer."""

from typing import Any

import pytest
from temporalio import workflow

from tests.rescind.conftest import NewWorker
from tests.rescind.saga import scripted
from tests.rescind.saga.scripted import COMMIT, FINAL_COMMIT, WAIT, WORKER, saga, start, step
from tests.rescind.sagas import Sagas, until, until_called
from tests.rescind.toy_world import World


async def is_waiting_for(sagas: Sagas, lock: str, count: int = 1) -> bool:
    locks = await sagas.ledger.locks()
    return sum(each.resource == lock and each.state == "waiting" for each in locks) >= count


@pytest.mark.parametrize(
    "call",
    [
        ["call", "b"],
        pytest.param(step("b"), marks=pytest.mark.ci),
        pytest.param(["child", saga(["child", saga(step("b"), COMMIT)], COMMIT)], marks=pytest.mark.ci),
    ],
    ids=["undoable", "tool", "grandchild"],
)
async def test_step_takes_the_declared_locks_if_every_patch_is_inactive(
    sagas: Sagas, world: World, new_worker: NewWorker, monkeypatch: pytest.MonkeyPatch, call: Any
) -> None:
    monkeypatch.setattr(workflow, "patched", lambda _: False)
    async with new_worker(**WORKER):
        holder = await start(sagas, world, saga(step("a"), WAIT, FINAL_COMMIT, locks=[world.name]))
        await until_called(world, "make a")
        waiter = await start(sagas, world, saga(call, COMMIT, locks=[world.name]))
        await until(lambda: is_waiting_for(sagas, world.name))
        assert world.log == ["make a"]
        assert (await scripted.finish(holder), await waiter.result()) == ([], [])
    assert world.log == ["make a", "make b"]

"""The sweeper and the command line treat the keyed sagas of one workflow separately."""

import asyncio
import json
from datetime import timedelta

import pytest
from temporalio.client import WorkflowUpdateFailedError
from temporalio.common import RetryPolicy

from rescind.recovery import Sweeping
from tests.rescind.recovery.conftest import look_once
from tests.rescind.saga.scripted import (
    COMMIT,
    WAIT,
    WORKER,
    finish,
    saga,
    start,
    step,
)
from tests.rescind.saga.test_live_details import details
from tests.rescind.sagas import Sagas, eventually, until
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client, define_worker
from tests.support.forked import CommandResult, run

pytestmark = pytest.mark.release

client = define_client(TOOLS, own_namespace="keyed")
worker = define_worker(**WORKER, autouse=True)


async def test_saga_of_a_timed_out_run_is_undone_before_the_retry_starts(sagas: Sagas, world: World) -> None:
    policy = RetryPolicy(initial_interval=timedelta(hours=1))
    handle = await start(
        sagas,
        world,
        saga(["call", "a"], WAIT, key="a"),
        retry_policy=policy,
        run_timeout=timedelta(seconds=30),
    )
    await eventually(lambda: "a" in world.things)
    await sagas.until(handle, "workflow_execution_timed_out")
    await look_once(sagas.client, sagas.task_queue, Sweeping())
    await eventually(lambda: not world.things, within=60)
    await handle.terminate()


async def test_shown_approved_and_undone_separately(
    sagas: Sagas, world: World, stack_environment: dict[str, str]
) -> None:
    async def rescind(*args: str) -> CommandResult:
        environment = stack_environment | {"TEMPORAL_NAMESPACE": sagas.client.namespace}
        return await asyncio.to_thread(run, ["-m", "rescind", *args], environment)

    async def all_wait() -> bool:
        return sum("Send the Update" in line for line in await details(handle)) == 3

    handle = await start(sagas, world, WAIT)
    for key in ("a", "b/ü ~", "c"):
        await handle.signal(
            "signal", [["catch", saga(step(key, name="make_thing", ask=True), COMMIT, key=key)]]
        )
    await until(all_wait)
    assert (await rescind("approve", handle.id)).code == 2
    with pytest.raises(WorkflowUpdateFailedError):
        await handle.execute_update("approve", {"step": "make_thing#1", "who": "anna"})
    await handle.execute_update("approve", {"step": "a~make_thing#1", "who": "anna"})
    a, b, c = (f"{handle.id}~{key}" for key in ("a", "b/ü ~", "c"))
    assert (await rescind("approve", b)).code == 0
    assert (await rescind("reject", c, "--note", "no")).code == 0
    assert [(await rescind("watch", name)).code for name in (a, b, c)] == [0, 0, 1]
    assert (await rescind("undo", handle.id, "--yes")).code == 2
    undo = await rescind("undo", b, "--yes")
    assert (undo.code, list(world.things)) == (0, ["a"]), undo
    shown = [json.loads((await rescind("show", name, "--json")).out)["outcome"] for name in (a, b)]
    assert shown == ["completed", "undone"]
    assert any(line.startswith("| a | done |") for line in await details(handle))
    await finish(handle)

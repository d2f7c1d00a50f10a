"""More blocking tools than threads: they come one after the other, and none has failed by waiting."""

import asyncio
from datetime import timedelta

import pytest
from temporalio.worker import Worker

from tests.rescind.adapters import converted
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import ConnectApp


@pytest.mark.release
@pytest.mark.parametrize(("tool", "call"), [("toy.make_in_thread", "make"), ("toy.count_in_thread", "count")])
async def test_one_thread_for_five_tools(
    connect_app: ConnectApp, sagas: Sagas, world: World, tool: str, call: str
) -> None:
    """All complete, with one call each, though some wait longer than a tool's tries: that is no try."""
    client = await connect_app(TOOLS, threads=1, operations=False)
    names = [f"slow-{number}" for number in range(5)]
    for name in names:
        world.plan[f"{call} {name}"] = ["slow"]
    async with Worker(client, task_queue=sagas.task_queue, workflows=WORKFLOWS):
        plans = [
            Plan(world=world.name, things=[name], tool=tool, timeout=timedelta(seconds=4)) for name in names
        ]
        handles = [await sagas.start(MakeThings.run, plan) for plan in plans]
        await asyncio.gather(*(handle.result() for handle in handles))
    assert sorted(world.log) == [f"{call} {name}" for name in names]


@pytest.mark.usefixtures("toy_worker")
async def test_read_only_tool_fails_saga_after_exhausting_retries(sagas: Sagas, world: World) -> None:
    """A tool that only reads is asked as often as it says, and then the saga has failed as any other.

    So it does beside activities that are steps by `undoable`, whose callers see the error that they saw before.
    """
    assert converted.reserve_seat
    world.plan["count a"] = ["fail"] * 9
    handle = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["a"], tool="toy.count_in_thread")
    )
    assert "the provider is away" in (await sagas.failure(handle)).message
    assert world.log == ["count a"] * 3

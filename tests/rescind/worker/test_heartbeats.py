"""A tool tells Temporal how far it is, as any long activity does, and goes on from there."""

import asyncio
import threading
from dataclasses import replace
from datetime import timedelta

import pytest
from temporalio.testing import ActivityEnvironment

from rescind._core.worker.runtime._attempt import auto_heartbeat
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas, eventually, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

task_queue = define_task_queue(workflows=[MakeThings], max_cached_workflows=0)


@pytest.mark.parametrize("tool", ["toy.make_thing", "toy.make_in_thread"], ids=["async def", "def"])
async def test_details_of_a_heartbeat(sagas: Sagas, world: World, tool: str) -> None:
    """The next attempt has them."""
    world.plan["make a"] = ["half_way", "half_way"]
    await (await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], tool=tool))).result()
    assert [call for call in world.log if call.startswith("go on")] == [
        "go on with a at 0",
        "go on with a at 1",
    ]


async def test_short_attempt_sends_no_heartbeat() -> None:
    """A heartbeat is a write on the server, which most steps do not need."""
    environment, sent = ActivityEnvironment(), []
    environment.info = replace(environment.info, heartbeat_timeout=timedelta(hours=1))
    environment.on_heartbeat = lambda *details: sent.append(details)

    async def attempt() -> None:
        with auto_heartbeat():
            await asyncio.sleep(0)

    await environment.run(attempt)
    assert sent == []


async def test_long_attempt_keeps_sending_heartbeats() -> None:
    environment, sent = ActivityEnvironment(), []
    environment.info = replace(
        environment.info, heartbeat_timeout=timedelta(milliseconds=30), heartbeat_details=[7]
    )
    environment.on_heartbeat = lambda *details: sent.append(details)

    async def attempt() -> None:
        with auto_heartbeat():
            await eventually(lambda: len(sent) > 3)

    await environment.run(attempt)
    assert set(sent) == {(7,)}


async def test_worker_heartbeats_for_blocked_read_only_tool(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server records a heartbeat although the tool's thread sends none."""
    release = threading.Event()

    async def has_heartbeat() -> bool:
        return any(
            pending.last_heartbeat_time.ToDatetime() > pending.last_started_time.ToDatetime()
            for pending in (await handle.describe()).raw_description.pending_activities
        )

    monkeypatch.setattr(world, "count", release.wait)
    plan = Plan(world=world.name, things=["a"], tool="toy.count_in_thread")
    handle = await sagas.start(MakeThings.run, plan)
    try:
        await until(has_heartbeat)
    finally:
        release.set()
    await handle.result()
    assert world.log == ["count a"]

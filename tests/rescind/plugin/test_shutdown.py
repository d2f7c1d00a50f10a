"""An orderly shutdown waits for steps, but not for the application's other activities."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import CancelledError
from temporalio.worker import Worker

from rescind import Saga, undoable
from rescind.reconciliation import Alert
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import TOOLS, WORLDS, wait_for_release

pytestmark = pytest.mark.ci

SECOND = timedelta(seconds=1)


def is_working(world: str, name: str) -> bool:
    activity.heartbeat()
    if activity.is_cancelled():
        raise CancelledError
    return not WORLDS[world].is_released(name)


async def work(world: str, name: str) -> str:
    WORLDS[world].next(f"start {name}")
    try:
        while is_working(world, name):  # noqa: ASYNC110  (it polls for a cancellation)
            await asyncio.sleep(0.05)
    except BaseException:
        WORLDS[world].next(f"interrupted {name}")
        raise
    return name


@activity.defn
async def boot_server(world: str, name: str) -> str:
    return await work(world, name)


@activity.defn
def boot_server_in_thread(world: str, name: str) -> str:
    WORLDS[world].next(f"start {name}")
    try:
        while is_working(world, name):
            time.sleep(0.05)
    except BaseException:
        WORLDS[world].next(f"interrupted {name}")
        raise
    return name


@activity.defn
async def stop_server(world: str, name: str) -> None:
    await work(world, f"undo {name}")


@activity.defn
async def encode_video(world: str, name: str) -> str:
    return await work(world, name)


ACTIVITIES = [boot_server, boot_server_in_thread, stop_server, encode_video]
for step in (boot_server, boot_server_in_thread):  # the default grace period is a few seconds
    undoable(
        step,
        undo=stop_server,
        idempotent=False,
        timeout=SECOND,
        undo_timeout=SECOND,
        undo_idempotent=True,
        creates=True,
    )


@workflow.defn(sandboxed=False)
class CallInSaga:
    """Calls one activity, and then its compensation if the name says so."""

    @workflow.run
    async def run(self, world: str, name: str, function: str, seconds: int) -> str:
        options = {"args": [world, name], "start_to_close_timeout": seconds * SECOND}
        async with Saga() as saga:
            await workflow.execute_activity(function, **options)
            if name == "undone":
                await workflow.execute_activity(stop_server, **options)
            await saga.commit()
        return name


@pytest.fixture
async def serve(connect_app, task_queue):
    client = await connect_app(operations=False)
    with ThreadPoolExecutor(100) as executor:
        yield partial(
            Worker,
            client,
            task_queue=task_queue,
            workflows=[CallInSaga],
            activities=ACTIVITIES,
            activity_executor=executor,
        )


async def start_call(worker, world, name, function, seconds=600):
    handle = await worker.client.start_workflow(
        CallInSaga.run,
        args=[world.name, name, function, seconds],
        id=f"{world.name}-{name}",
        task_queue=worker.task_queue,
    )
    await eventually(lambda: f"start {name}" in world.log)
    return handle


async def test_shutdown_waits_for_steps_and_compensations_up_to_their_own_timeouts(serve, world):
    world.release("undone")
    async with serve() as worker:
        handles = [
            await start_call(worker, world, "async", "boot_server"),
            await start_call(worker, world, "sync", "boot_server_in_thread"),
            await start_call(worker, world, "undone", "boot_server"),
        ]
        await eventually(lambda: "start undo undone" in world.log)
        video = await start_call(worker, world, "video", "encode_video")
        hung = await start_call(worker, world, "hung", "boot_server_in_thread", seconds=6)
        stopping = asyncio.create_task(worker.shutdown())
        await eventually(lambda: "interrupted hung" in world.log)
        assert not stopping.done()
        world.release("async", "sync", "undo undone")
    assert [line for line in world.log if "interrupted" in line] == ["interrupted video", "interrupted hung"]

    await video.terminate()
    await hung.terminate()
    async with serve():
        assert [await handle.result() for handle in handles] == ["async", "sync", "undone"]
    assert len(world.log) == len(set(world.log))


@pytest.mark.release
async def test_stated_grace_period_also_ends_steps(serve, world):
    async with serve(graceful_shutdown_timeout=SECOND / 10) as worker:
        handles = [
            await start_call(worker, world, "async", "boot_server"),
            await start_call(worker, world, "sync", "boot_server_in_thread"),
        ]
    assert {"interrupted async", "interrupted sync"} <= set(world.log)
    await asyncio.gather(*(handle.terminate() for handle in handles))


@pytest.mark.release
@pytest.mark.parametrize("is_quick", [False, True], ids=["on the companion", "as a local activity"])
async def test_shutdown_waits_for_a_tool(connect_app, ledger, task_queue, world, caplog, is_quick):
    client = await connect_app(TOOLS, quick_steps=is_quick, operations=False)
    sagas, world.plan["make a"] = Sagas(client, ledger, task_queue), ["held"]
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS) as worker:
        handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
        await eventually(lambda: "make a" in world.log)
        caplog.set_level("INFO", "temporalio.worker")
        stopping = asyncio.create_task(worker.shutdown())
        await eventually(lambda: "Beginning worker shutdown" in caplog.text)
        world.release("make a")
        await stopping
    assert await sagas.states(handle) == ["applied"]
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS):
        assert await handle.result() == ["a"]
    assert world.log == ["make a"]


async def test_shutdown_returns_only_after_the_system_worker_has_stopped(
    connect_app, ledger, task_queue, world
):
    class SlowPager:
        name = "pager"

        async def send(self, _alert: Alert) -> None:
            world.next("page")
            await activity.wait_for_worker_shutdown()
            world.next("shutting down")
            await wait_for_release(world, "page")

    client = await connect_app(TOOLS, alerts=[SlowPager()], own_namespace="shutdown")
    world.plan["unmake a"] = ["refuse"]
    async with Worker(client, task_queue=task_queue, workflows=WORKFLOWS) as worker:
        await Sagas(client, ledger, task_queue).start(
            MakeThings.run, Plan(world=world.name, things=["a"], fail=True)
        )
        await eventually(lambda: "page" in world.log)
        stopping = asyncio.create_task(worker.shutdown())
        await eventually(lambda: "shutting down" in world.log)
        is_done = stopping.done()
        world.release("page")
    assert not is_done

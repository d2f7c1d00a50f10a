"""A new run gets True from Rescind's patches, and a step needs its saga's locks whatever the answer."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest
from temporalio import workflow
from temporalio.api.enums.v1 import TaskQueueKind
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice import v1 as api
from temporalio.service import RPCError

from tests.rescind.conftest import NewWorker
from tests.rescind.saga import scripted
from tests.rescind.saga.scripted import BUG, COMMIT, FINAL_COMMIT, WAIT, WORKER, catch, saga, start, step
from tests.rescind.sagas import Handle, Sagas, until, until_called
from tests.rescind.toy_world import World

pytestmark = pytest.mark.ci

NEEDS_PATCH = catch(saga(step("a"), WAIT, BUG), saga(step("b"), COMMIT, key="next"))
"""Without a patch, the first saga stays applied until the workflow ends."""


async def test_query_that_runs_new_code_leaves_patches_active(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    """The query's history ends with a workflow task that a worker has started, and which then fails.

    The server holds a new query back while a task is pending. So this one is sent first, to a sticky queue whose worker
    never answers, and it reaches the real worker after that queue's timeout. The test plays the other workers.
    """
    service, namespace = sagas.client.workflow_service, sagas.client.namespace
    normal = TaskQueue(name=sagas.task_queue)
    sticky = TaskQueue(name=world.name, kind=TaskQueueKind.TASK_QUEUE_KIND_STICKY, normal_name=normal.name)

    async def poll(queue: TaskQueue) -> api.PollWorkflowTaskQueueResponse:
        request = api.PollWorkflowTaskQueueRequest(namespace=namespace, task_queue=queue, identity="other")
        return await service.poll_workflow_task_queue(request)

    async def is_sticky_queue_polled() -> bool:
        request = api.DescribeTaskQueueRequest(namespace=namespace, task_queue=sticky)
        return bool((await service.describe_task_queue(request)).pollers)

    async with new_worker(**WORKER):
        handle = await start(sagas, world, NEEDS_PATCH, task_timeout=timedelta(minutes=2))
        await sagas.until(handle, "workflow_task_completed", 2)
    await handle.signal("signal", [])
    await service.respond_workflow_task_completed(
        api.RespondWorkflowTaskCompletedRequest(
            namespace=namespace,
            task_token=(await poll(normal)).task_token,
            sticky_attributes={"worker_task_queue": sticky, "schedule_to_start_timeout": {"seconds": 8}},
        )
    )
    unanswered = asyncio.create_task(poll(sticky))
    await until(is_sticky_queue_polled)
    query = asyncio.create_task(handle.query("rescind_report"))
    assert (await unanswered).HasField("query")
    await scripted.resume(handle)
    started = await poll(sticky)

    async with new_worker(**WORKER, max_cached_workflows=10):
        assert (await query)["steps"]
        await service.respond_workflow_task_failed(
            api.RespondWorkflowTaskFailedRequest(namespace=namespace, task_token=started.task_token)
        )
        await handle.result()
    assert world.log == ["make a", "unmake a", "make b"]


async def test_activation_callback_cannot_decline_rescinds_patches(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    async with new_worker(**WORKER, patch_activation_callback=lambda _: False):
        await scripted.finish(await start(sagas, world, NEEDS_PATCH))
    assert world.log == ["make a", "unmake a", "make b"]


async def is_waiting_for(sagas: Sagas, lock: str, count: int = 1) -> bool:
    locks = await sagas.ledger.locks()
    return sum(each.resource == lock and each.state == "waiting" for each in locks) >= count


@pytest.mark.parametrize(
    "call",
    [
        ["call", "b"],
        step("b"),
        ["child", saga(["child", saga(step("b"), COMMIT)], COMMIT)],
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


@pytest.mark.trial
@pytest.mark.timeout(900)
async def test_none_of_300_queried_sagas_acts_under_a_lock_with_a_cache_of_4(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    async def query_until_waiting() -> Handle:
        guest = saga(["call", "guest"], COMMIT, locks=[world.name], lock_timeout=3600)
        handle = await start(sagas, world, ["log", "quote"], guest)
        while (await sagas.events(handle)).count("activity_task_scheduled") < 2:
            with suppress(RPCError):
                await handle.query("__stack_trace", rpc_timeout=timedelta(seconds=3))
        return handle

    async with new_worker(**WORKER, max_cached_workflows=4):
        holder = await start(sagas, world, saga(step("a"), WAIT, locks=[world.name]))
        await until_called(world, "make a")
        for _ in range(10):
            guests = await asyncio.gather(*(query_until_waiting() for _ in range(30)))
            await until(lambda: is_waiting_for(sagas, world.name, 30))
            for guest in guests:  # each one asked on entry, so it got no wrong answer either
                assert "rescind-locks" in str((await guest.describe()).search_attributes)
                await guest.terminate()
        await holder.terminate()
    assert list(world.things) == ["a"]

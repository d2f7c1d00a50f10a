"""A tool's activity that a workflow calls directly, instead of with `saga.step`."""

import asyncio
from contextlib import AsyncExitStack
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import Call, Saga
from tests.rescind.conftest import NewWorker
from tests.rescind.sagas import Sagas, until
from tests.rescind.toy_world import World

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

Failure = tuple[str | None, bool, str]


@activity.defn
async def own_activity() -> None:
    """Makes the worker poll its task queue, so that no call has to be moved to its companion first."""


async def call_directly(function: Any, args: list[Any], *, is_local: bool) -> Failure:
    """Return the type of the first attempt's failure, whether it is final, and its message."""
    execute = workflow.execute_local_activity if is_local else workflow.execute_activity
    options = {
        "start_to_close_timeout": timedelta(seconds=60),
        "retry_policy": RetryPolicy(maximum_attempts=1),
    }
    try:
        await execute(function, args=args, **options)
    except ActivityError as error:
        failure = error.cause
    except ApplicationError as error:
        failure = error
    return failure.type, failure.non_retryable, failure.message


@workflow.defn
class CallDirectly:
    """Calls each kind of activity with each kind of argument."""

    @workflow.run
    async def run(self, world: str, is_in_saga: bool, is_local: bool) -> list[Failure]:
        request = toy.MakeThing(world=world, name="a")
        call = Call[toy.MakeThing](request=request, key="k", undo_key="u")
        values = [request, call, {"name": "a"}, {"saga": "Njal's"}, "a", 1, ["a"], b"a", None]
        calls = [(toy.make_thing, [value]) for value in values]
        for function in (toy.make_thing, toy.unmake_thing, toy.find_thing, toy.count_things):
            calls += [(function, []), (function, [request]), (function, [request, "a"])]
        failures = (call_directly(function, args, is_local=is_local) for function, args in calls)
        if not is_in_saga:
            return await asyncio.gather(*failures)
        async with Saga() as saga:
            results = await asyncio.gather(*failures)
            await saga.commit()
        return results


@workflow.defn
class CallAsNewerRelease:
    """Sends steps in formats that this release does not know."""

    @workflow.run
    async def run(self) -> list[Failure]:
        step = {
            "saga": "order/run",
            "epoch": 0,
            "step": "make#1",
            "seq": "a new format",
            "tool": "toy.make_thing",
        }
        return [
            await call_directly(toy.make_thing, args, is_local=False) for args in ([step], [step, "more"])
        ]


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("is_in_saga", [False, True])
async def test_direct_call_fails_for_good_without_running_and_names_saga_step(
    sagas: Sagas, world: World, new_worker: NewWorker, *, is_in_saga: bool, is_local: bool
) -> None:
    async with new_worker(workflows=[CallDirectly], activities=[own_activity], max_cached_workflows=10):
        failures = await sagas.client.execute_workflow(
            CallDirectly.run,
            args=[world.name, is_in_saga, is_local],
            id=world.name,
            task_queue=sagas.task_queue,
        )
    assert {(kind, is_final) for kind, is_final, _ in failures} == {("ContractBroken", True)}
    assert all("saga.step" in message for _, _, message in failures)
    names = {message.partition(" belongs to a tool and was not run")[0] for _, _, message in failures}
    assert names == {"make_thing", "unmake_thing", "find_thing", "count_things"}
    assert world.log == []


async def test_step_that_this_release_cannot_read_stays_retryable(
    sagas: Sagas, new_worker: NewWorker
) -> None:
    async with new_worker(workflows=[CallAsNewerRelease], activities=[own_activity]):
        failures = await sagas.client.execute_workflow(
            CallAsNewerRelease.run, id=sagas.task_queue, task_queue=sagas.task_queue
        )
    assert [is_final for _, is_final, _ in failures] == [False, False]


@workflow.defn
class CallPlainActivity:
    """Calls `make_thing` as a workflow did before that activity became a tool's."""

    @workflow.run
    async def run(self) -> str:
        retries = RetryPolicy(initial_interval=timedelta(milliseconds=50), backoff_coefficient=1)
        # An attempt is lost if the server sends it to a worker that is stopping.
        timeout = timedelta(seconds=2)
        return await workflow.execute_activity(
            "make_thing", "a", start_to_close_timeout=timeout, retry_policy=retries
        )


async def test_call_that_an_older_worker_began_is_left_for_that_worker(
    sagas: Sagas, new_worker: NewWorker
) -> None:
    is_provider_up = False

    @activity.defn(name="make_thing")
    async def make_plainly(name: str) -> str:
        if not is_provider_up:
            raise TimeoutError
        return name

    async def has_failed_with(text: str) -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return any(text in str(each.last_failure) for each in pending)

    client = await Client.connect(
        sagas.client.service_client.config.target_host, namespace=sagas.client.namespace
    )
    older = partial(Worker, client, task_queue=sagas.task_queue, activities=[make_plainly])
    async with older(
        workflows=[CallPlainActivity], workflow_runner=UnsandboxedWorkflowRunner(), max_cached_workflows=0
    ):
        handle = await client.start_workflow(
            CallPlainActivity.run, id=sagas.task_queue, task_queue=sagas.task_queue
        )
        await until(lambda: has_failed_with("TimeoutError"))
    async with new_worker(workflows=[CallPlainActivity], activities=[own_activity]):
        await until(lambda: has_failed_with("saga.step"))
    is_provider_up = True
    async with older(workflows=[CallPlainActivity], workflow_runner=UnsandboxedWorkflowRunner()):
        assert await handle.result() == "a"


@workflow.defn
class CallWithRetries:
    """Calls `make_thing` with unlimited attempts."""

    @workflow.run
    async def run(self, argument: Any, interval: float) -> str:
        retries = RetryPolicy(initial_interval=timedelta(seconds=interval), backoff_coefficient=1)
        timeout = timedelta(seconds=60)
        return await workflow.execute_activity(
            "make_thing", argument, start_to_close_timeout=timeout, retry_policy=retries
        )


async def test_first_attempt_on_a_newer_worker_is_left_for_an_older_one(
    sagas: Sagas, new_worker: NewWorker
) -> None:
    @activity.defn(name="make_thing")
    async def make_plainly(name: str) -> str:
        return name

    async def is_refused() -> bool:
        described = await handle.describe()
        pending = described.raw_description.pending_activities
        return bool(described.close_time) or any("saga.step" in str(each.last_failure) for each in pending)

    async with new_worker(workflows=[CallWithRetries], activities=[own_activity]):
        handle = await sagas.client.start_workflow(
            CallWithRetries.run, args=["a", 2], id=sagas.task_queue, task_queue=sagas.task_queue
        )
        await until(is_refused)
    client = await Client.connect(
        sagas.client.service_client.config.target_host, namespace=sagas.client.namespace
    )
    async with Worker(
        client,
        task_queue=sagas.task_queue,
        workflows=[CallWithRetries],
        activities=[make_plainly],
        workflow_runner=UnsandboxedWorkflowRunner(),
    ):
        assert await handle.result() == "a"


@pytest.mark.parametrize(
    ("argument", "interval", "workers", "attempts"),
    [("a", 0.01, 1, 5), ("a", 0.01, 2, 10), ({"request": {}, "key": "k", "undo_key": "u"}, 0.01, 1, 5)],
)
async def test_direct_call_that_no_worker_runs_ends_with_the_advice(
    sagas: Sagas, argument: Any, interval: float, workers: int, attempts: int
) -> None:
    async with AsyncExitStack() as stack:
        for number in range(workers):
            client = await Client.connect(
                sagas.client.service_client.config.target_host,
                namespace=sagas.client.namespace,
                identity=f"worker-{number}",
                plugins=sagas.client.config()["plugins"],
            )
            worker = Worker(
                client, task_queue=sagas.task_queue, workflows=[CallWithRetries], activities=[own_activity]
            )
            await stack.enter_async_context(worker)
        handle = await sagas.client.start_workflow(
            CallWithRetries.run, args=[argument, interval], id=sagas.task_queue, task_queue=sagas.task_queue
        )
        with pytest.raises(WorkflowFailureError) as failed:
            await handle.result()
    failure = failed.value.cause.cause
    assert (failure.type, "saga.step" in failure.message) == ("ContractBroken", True)
    events = (await handle.fetch_history()).events
    assert max(event.activity_task_started_event_attributes.attempt for event in events) == attempts

"""A step runs on the task queue that it declares. A worker that cannot make a call fails it without an operator."""

from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Increment, Saga, get_saga_report, undoable
from rescind.agents import AgentCalls
from tests.rescind.adapters.steps.app import App, call, call_locally, get_outcome, in_saga


class Quotas:
    """Only the workers that have this provider's credentials have an instance."""

    def __init__(self) -> None:
        self.calls: list[tuple[int, str]] = []

    @activity.defn
    async def add_quota(self, amount: int) -> None:
        """Add to the quota."""
        self.calls.append((amount, activity.info().task_queue))

    @activity.defn
    async def remove_quota(self, amount: int) -> None:
        self.calls.append((-amount, activity.info().task_queue))


def declare(**options: Any) -> Any:
    stated = {"writes": Increment(), "idempotent": True, "undo_idempotent": True}
    return undoable(Quotas.add_quota, undo=Quotas.remove_quota, **stated | options)


async def test_calls_that_name_no_queue_and_their_undo_reach_the_declared_one(app: App) -> None:
    infra, quotas = App(app.address, app.namespace, app.dsn), Quotas()
    tool = declare(task_queue=infra.queue)

    async def body() -> None:
        async with Saga() as saga:
            await call("add_quota", 1)
            await saga.step(tool, tool.request_type(amount=2))
            await AgentCalls(saga, [tool]).call("activity-add_quota", {"amount": 3})
            raise ApplicationError("a later step failed", type="Later")

    async with infra.serve(quotas.add_quota, quotas.remove_quota), app.serve(tools=[tool], cache=100):
        handle = await app.start(body)
        await get_outcome(handle)
        report = await get_saga_report(handle)
    assert quotas.calls == [(amount, infra.queue) for amount in (1, 2, 3, -3, -2, -1)]
    assert report.is_fully_undone  # each of a counter's calls has returned, and counts once


@pytest.mark.ci
async def test_call_keeps_its_own_queue_or_worker(app: App) -> None:
    quotas = Quotas()
    declare(task_queue="a queue without workers")

    async def body() -> None:
        await call("add_quota", 1, task_queue=app.queue)
        await call_locally("add_quota", 2)

    async with app.serve(quotas.add_quota, quotas.remove_quota, cache=100):
        assert await app.run(in_saga(body, fail=True)) == "Later"
        await app.run(lambda: call("add_quota", 3))  # outside a saga
    assert quotas.calls == [(amount, app.queue) for amount in (1, 2, -2, -1, 3)]


async def run_to_failure(app: App, tool: Any, **arguments: Any) -> list[str]:
    async def body() -> None:
        async with Saga() as saga:
            await saga.step(tool, tool.request_type(**arguments))

    async with app.serve(tools=[tool], cache=100):
        handle = await app.start(body)
        assert await get_outcome(handle) == "SagaUndone"
        return [step.state for step in (await get_saga_report(handle)).steps]


async def test_method_without_an_instance_fails_as_a_call_that_was_never_made(app: App) -> None:
    assert await run_to_failure(app, declare(), amount=1) == ["absent"]


async def test_resource_that_turns_out_to_be_a_whole_request_is_not_written(app: App) -> None:
    plans = {"acme": "starter"}

    @activity.defn
    async def set_plan(request) -> None:
        plans[request["tenant"]] = request["plan"]

    tool = undoable(
        set_plan,
        undo=lambda: None,
        state=lambda request: plans[request["tenant"]],
        acts_on=("plans/{request}",),
        idempotent=True,
    )
    assert await run_to_failure(app, tool, request={"tenant": "acme", "plan": "pro"}) == ["absent"]
    assert plans == {"acme": "starter"}

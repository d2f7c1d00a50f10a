"""Errors for which Temporal would close a workflow without its `finally`: the saga hears of them, and is undone."""

from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import Plan
from tests.rescind.toy_world import World
from tests.support.app import define_worker

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


@activity.defn
async def count(world: str) -> str:
    """Answer something that is no number."""
    return f"many in {world}"


@workflow.defn(failure_exception_types=[Exception])
class WaitInVain:
    """Wait in the saga's block, or before it, for what raises an error outside of it."""

    def __init__(self) -> None:
        self.said = ""

    @workflow.run
    async def run(self, plan: Plan) -> None:
        """Make a thing, and wait for what the plan names."""
        async with Saga() as saga:
            await saga.step(toy.MAKE_THING, toy.MakeThing(world=plan.world, name="a"))
            if plan.details == "condition":
                await workflow.wait_condition(self.answered)
            if plan.details == "activity":
                within = timedelta(seconds=60)
                await workflow.execute_activity(
                    "count", plan.world, result_type=int, start_to_close_timeout=within
                )
            if plan.details == "child":
                await workflow.execute_child_workflow("Count", plan.world, result_type=int)
            await saga.commit()

    def answered(self) -> bool:
        """Whether the customer has said yes."""
        if self.said == "no":
            raise ApplicationError("the customer said no", non_retryable=True)
        return bool(self.said)

    @workflow.signal
    def say(self, word: str) -> None:
        """Answer."""
        self.said = word


@workflow.defn
class Count:
    """A workflow that answers something that is no number."""

    @workflow.run
    async def run(self, world: str) -> str:
        """Answer so."""
        return f"many in {world}"


worker = define_worker(workflows=[WaitInVain, Count], activities=[count], autouse=True)
"""A worker of these workflows, which replays at every task."""


@pytest.mark.parametrize(
    ("what", "words"),
    [
        ("condition", "the customer said no"),
        pytest.param("activity", "to be int", marks=pytest.mark.ci),
        pytest.param("child", "to be int", marks=pytest.mark.ci),
    ],
)
async def test_error_outside_workflow_code_undoes_saga(
    sagas: Sagas, world: World, what: str, words: str
) -> None:
    """It leaves the saga's block: everything is undone, and the failure has its words."""
    handle = await sagas.start(WaitInVain.run, Plan(world=world.name, things=[], details=what))
    await eventually(lambda: "make a" in world.log)
    if what == "condition":
        await handle.signal(WaitInVain.say, "no")
    cause = await sagas.failure(handle)
    assert cause.type == "SagaUndone"
    assert words in cause.message
    assert world.things == {}

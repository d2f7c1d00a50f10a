"""Test workflows that use the fake provider, one for each saga shape."""

import asyncio

from pydantic import BaseModel
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, StepFailed

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


class Plan(BaseModel):
    """The input of a test workflow.

    Attributes:
        world: The name of the fake provider.
        things: The things to create, in order.
        fail: Raise a failure after the last step.
        wait: Wait for the `go` signal after this many steps.
        commit: Commit before leaving the block.
        final: Make the commit final, and wait for the `go` signal after the block.
        catch: Continue after a failed step.
        tell: Run an irreversible tool first.
        tool: The tool that creates the things.
        bug_after: Fail the workflow task after the saga block.
        padding: The number of characters added to each request.
        details: The workflow's own details in the Web UI.
    """

    world: str
    things: list[str]
    fail: bool = False
    wait: int | None = None
    commit: bool = True
    final: bool = False
    catch: bool = False
    tell: str | None = None
    approved: list[str] = []
    tool: str = "toy.make_thing"
    bug_after: bool = False
    padding: int = 0
    details: str = ""


@workflow.defn
class MakeThings:
    """Runs steps sequentially."""

    def __init__(self) -> None:
        self.go_on = False

    @workflow.run
    async def run(self, plan: Plan) -> list[str]:
        made: list[str] = []
        workflow.set_current_details(plan.details)
        async with Saga(approved=plan.approved) as saga:
            if plan.tell:
                await saga.step(toy.TELL_WORLD, toy.MakeThing(world=plan.world, name=plan.tell))
            for number, name in enumerate(plan.things):
                if number == plan.wait:
                    await workflow.wait_condition(lambda: self.go_on)
                try:
                    tool = next(tool for tool in toy.TOOLS if tool.name == plan.tool)
                    request = toy.MakeThing(world=plan.world, name=name, padding="x" * plan.padding)
                    thing = await saga.step(tool, request)
                    made.append(thing.name)
                except StepFailed:
                    if not plan.catch:
                        raise
            if plan.wait == len(plan.things):
                await workflow.wait_condition(lambda: self.go_on)
            if plan.fail:
                raise ApplicationError("planned failure", non_retryable=True)
            if plan.commit:
                await saga.commit(final=plan.final)
        await workflow.wait_condition(lambda: self.go_on or not plan.final)
        if plan.bug_after:
            raise KeyError("a bug")
        return made

    @workflow.signal
    def go(self) -> None:
        """Resume the workflow."""
        self.go_on = True

    @workflow.signal
    def typed(self, plan: Plan) -> None:
        """A handler with a typed argument."""

    @workflow.signal
    def forbidden(self) -> None:
        """A handler that raises a failure."""
        raise ApplicationError("this signal is not allowed", non_retryable=True)


@workflow.defn
class MakeTogether:
    """Runs steps concurrently, in a task group or with `gather`."""

    @workflow.run
    async def run(self, plan: Plan) -> list[str]:
        async with Saga() as saga:
            steps = [
                saga.step(toy.MAKE_THING, toy.MakeThing(world=plan.world, name=name)) for name in plan.things
            ]
            if plan.catch:
                made = await asyncio.gather(*steps)
            else:
                async with asyncio.TaskGroup() as group:
                    tasks = [group.create_task(step) for step in steps]
                made = [task.result() for task in tasks]
            await saga.commit()
        return [thing.name for thing in made]


BROKEN = {"broken": False}
"""Set by a test: the workflow's code has a bug."""


@workflow.defn(sandboxed=False)
class MakeWithBug:
    """Fails the workflow task after the second step while `BROKEN` is set."""

    @workflow.run
    async def run(self, plan: Plan) -> None:
        async with Saga() as saga:
            for name in plan.things[:2]:
                await saga.step(toy.MAKE_THING, toy.MakeThing(world=plan.world, name=name))
            if BROKEN["broken"]:
                raise KeyError("a bug")
            for name in plan.things[2:]:
                await saga.step(toy.MAKE_THING, toy.MakeThing(world=plan.world, name=name))
            await saga.commit()


WORKFLOWS = [MakeThings, MakeTogether, MakeWithBug]

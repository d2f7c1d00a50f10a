"""A saga whose steps and locks come from its input."""

from pydantic import BaseModel
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga
from rescind.history import UndoChangesInput, UndoChangesResult, undo_changes

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


class Script(BaseModel):
    """Each step is a tool's name without `toy.`, and creates a thing of that name."""

    world: str
    steps: list[str]
    approved: list[str] = []
    locks: list[str] = []
    fail: bool = False
    hold: bool = False
    pivot: str | None = None


@workflow.defn
class RunScript:
    """Runs the steps in order."""

    @workflow.run
    async def run(self, script: Script) -> None:
        pivot = next((tool for tool in toy.TOOLS if tool.name == f"toy.{script.pivot}"), None)
        async with Saga(approved=script.approved, locks=script.locks, pivot=pivot) as saga:
            for name in script.steps:
                tool = next(tool for tool in toy.TOOLS if tool.name == f"toy.{name}")
                await saga.step(tool, toy.MakeThing(world=script.world, name=name))
            await workflow.wait_condition(lambda: not script.hold)
            if script.fail:
                raise ApplicationError("planned failure", non_retryable=True)
            await saga.commit(final=True)


@workflow.defn
class UndoChanges:
    """Requests an undo from workflow code, as a chat does."""

    @workflow.run
    async def run(self, params: UndoChangesInput) -> UndoChangesResult:
        return await undo_changes(params)

"""Test workflows with child sagas."""

import asyncio

from pydantic import BaseModel
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, StepFailed

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy


class ChildSagaInput(BaseModel):
    """The input of a child saga.

    Attributes:
        things: The things to create, in order.
        child: The input of a nested child that runs afterwards.
        rest: The things to create after continue-as-new.
        wait: Wait for the `go` signal before the commit.
        fail_after: Fail after the saga block.
    """

    things: list[str]
    child: ChildSagaInput | None = None
    rest: ChildSagaInput | None = None
    wait: bool = False
    fail_after: bool = False
    world: str = ""


class CreatedThings(BaseModel):
    """The things that a saga created."""

    things: tuple[str, ...]


class ParentSagaInput(BaseModel):
    """The input of a saga with child sagas.

    Attributes:
        before: The things to create first.
        parts: The inputs of the children.
        together: Run the children concurrently.
        instead: The things to create after catching a child's failure.
        savepoint: Run the children in a savepoint, and fail inside it.
        after: The things to create after the children.
        fail: Fail at the end.
    """

    world: str
    before: list[str] = ["x"]
    parts: list[ChildSagaInput]
    together: bool = False
    instead: list[str] = []
    savepoint: bool = False
    after: list[str] = ["y"]
    fail: bool = False


async def make(saga: Saga, world: str, names: list[str]) -> None:
    """Create things sequentially."""
    for name in names:
        await saga.step(toy.MAKE_THING, toy.MakeThing(world=world, name=name))


@workflow.defn
class MakePart:
    """A saga that runs either as a child or as a root."""

    def __init__(self) -> None:
        self.go_on = False

    @workflow.run
    async def run(self, part: ChildSagaInput) -> CreatedThings:
        async with Saga() as saga:
            await make(saga, part.world, part.things)
            if part.child:
                await saga.child(MakePart.run, part.child.model_copy(update={"world": part.world}))
            if part.rest:
                workflow.continue_as_new(part.rest.model_copy(update={"world": part.world}))
            if part.wait:
                await workflow.wait_condition(lambda: self.go_on)
            await saga.commit()
        if part.fail_after:
            raise ApplicationError("failed after the block", non_retryable=True)
        return CreatedThings(things=tuple(part.things))

    @workflow.signal
    def go(self) -> None:
        """Resume the workflow."""
        self.go_on = True


@workflow.defn
class MakeFamily:
    """A saga with child sagas between its own steps."""

    @workflow.run
    async def run(self, family: ParentSagaInput) -> list[str]:
        made: list[str] = []
        async with Saga() as saga:
            await make(saga, family.world, family.before)
            try:
                made = await self._children(saga, family)
            except ApplicationError as error:
                if not family.instead or (isinstance(error, StepFailed) and not error.absent):
                    raise
                await make(saga, family.world, family.instead)
            await make(saga, family.world, family.after)
            if family.fail:
                raise ApplicationError("planned failure", non_retryable=True)
            await saga.commit()
        return made

    async def _children(self, saga: Saga, family: ParentSagaInput) -> list[str]:
        if family.savepoint:
            async with saga.savepoint():
                await self._run_all(saga, family)
                raise ApplicationError("this way is too dear", non_retryable=True)
        return await self._run_all(saga, family)

    async def _run_all(self, saga: Saga, family: ParentSagaInput) -> list[str]:
        parts = [part.model_copy(update={"world": family.world}) for part in family.parts]
        if family.together:
            answers = await asyncio.gather(*(saga.child(MakePart.run, part) for part in parts))
        else:
            answers = [await saga.child(MakePart.run, part) for part in parts]
        return [name for answer in answers for name in answer.things]


@workflow.defn
class MakeCrowd:
    """Runs child sagas and its own steps concurrently in a task group."""

    @workflow.run
    async def run(self, family: ParentSagaInput) -> None:
        async with Saga() as saga:
            async with asyncio.TaskGroup() as group:
                for part, name in zip(family.parts, family.before, strict=True):
                    group.create_task(
                        saga.child(MakePart.run, part.model_copy(update={"world": family.world}))
                    )
                    group.create_task(make(saga, family.world, [name]))
            await saga.commit()


WORKFLOWS = [MakePart, MakeFamily, MakeCrowd]

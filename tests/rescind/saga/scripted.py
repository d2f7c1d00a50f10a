"""A workflow that runs a script in its run method, in signals and in Updates.

A script is a list of instructions. Each is a method name of `Interpreter` followed by its arguments.
"""

import asyncio
from collections import defaultdict
from datetime import timedelta
from typing import Any

from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, undoable
from rescind.saga import saga_of_this_workflow
from tests.rescind import toy_world as toy
from tests.rescind.sagas import Handle, Sagas

COMMIT, FAIL, BUG, WAIT, ROLLBACK = ["commit"], ["fail"], ["bug"], ["wait"], ["rollback"]

DISCARDS: dict[str, int] = defaultdict(int)
"""How many more workflow tasks `discarded` fails, by world."""


def saga(*script: Any, **options: Any) -> list[Any]:
    return ["saga", options, *script]


def step(name: str) -> list[Any]:
    return ["step", name]


@activity.defn
async def add_scripted_thing(world: str, name: str) -> None:
    toy.WORLDS[world].make(name, "call")


@activity.defn
async def remove_scripted_thing(world: str, name: str) -> None:
    toy.WORLDS[world].take_away(name)


undoable(add_scripted_thing, undo=remove_scripted_thing)


class Script(BaseModel):
    """The workflow's input."""

    world: str
    instructions: list[Any]


class OutOfStockError(Exception):
    """Not a workflow failure."""


class Interpreter:
    """Implements the instructions."""

    def __init__(self, world: str) -> None:
        self.world, self.flags, self.caught = world, set(), []

    async def run(self, *script: Any) -> None:
        for name, *args in script:
            await getattr(self, name)(*args)

    async def saga(self, options: dict[str, Any], *script: Any) -> None:
        async with Saga(**options):
            await self.run(*script)

    async def savepoint(self, *script: Any) -> None:
        async with saga_of_this_workflow().savepoint():
            await self.run(*script)

    async def step(self, name: str) -> None:
        await saga_of_this_workflow().step(
            toy.MAKE_THING, toy.MakeThing(world=self.world, name=name), name=name
        )

    async def ask(self, name: str) -> None:
        await saga_of_this_workflow().step(
            toy.MAKE_THING, toy.MakeThing(world=self.world, name=name), ask=True
        )

    async def call(self, name: str) -> None:
        await self._start_call(name)

    async def start_call(self, name: str) -> None:
        self._start_call(name)

    def _start_call(self, name: str) -> Any:
        timeout = timedelta(seconds=20)
        return workflow.start_activity(
            add_scripted_thing, args=[self.world, name], start_to_close_timeout=timeout
        )

    async def child(self, *script: Any) -> None:
        await saga_of_this_workflow().child(Scripted.run, Script(world=self.world, instructions=script))

    async def commit(self, final: bool = False) -> None:
        await saga_of_this_workflow().commit(final=final)

    async def rollback(self) -> None:
        await saga_of_this_workflow().rollback()

    async def fail(self) -> None:
        raise ApplicationError("scripted failure", type="Scripted")

    async def bug(self) -> None:
        raise OutOfStockError

    async def catch(self, body: Any, *handler: Any) -> None:
        try:
            await self.run(body)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  (the test asserts on the type)
            self.caught.append(type(error).__name__)
            await self.run(*handler)

    async def wait(self, flag: str = "go") -> None:
        await workflow.wait_condition(lambda: flag in self.flags)

    async def set(self, flag: str = "go") -> None:
        self.flags.add(flag)

    async def if_set(self, *script: Any) -> None:
        if "go" in self.flags:
            await self.run(*script)

    async def spawn(self, *script: Any) -> None:
        self.task = asyncio.create_task(self.run(*script))

    async def gather(self, *script: Any) -> None:
        await asyncio.gather(*map(self.run, script))

    async def attempts(self, *scripts: Any) -> None:
        await self.run(*scripts[workflow.info().attempt - 1])

    async def continue_as_new(self, *script: Any) -> None:
        workflow.continue_as_new(Script(world=self.world, instructions=script))

    async def discarded(self, *script: Any) -> None:
        """Take this branch only in a workflow task that then fails, like one whose worker dies."""
        if DISCARDS[self.world]:
            DISCARDS[self.world] -= 1
            await self.run(*script, BUG)


@workflow.defn(sandboxed=False)
class Scripted:
    """Runs scripts from its input, signals and Updates."""

    @workflow.init
    def __init__(self, script: Script) -> None:
        self.interpreter = Interpreter(script.world)

    @workflow.run
    async def run(self, script: Script) -> list[str]:
        """Return the types of the caught exceptions."""
        await self.interpreter.run(*script.instructions)
        return self.interpreter.caught

    @workflow.signal
    async def signal(self, script: list[Any]) -> None:
        await self.interpreter.run(*script)

    @workflow.update
    async def update(self, script: list[Any]) -> None:
        await self.interpreter.run(*script)


@workflow.defn(sandboxed=False)
class ScriptedWithoutHandlers:
    """Receives no event but a cancellation."""

    @workflow.run
    async def run(self, script: Script) -> None:
        await Interpreter(script.world).run(*script.instructions)


WORKER = {
    "workflows": [Scripted, ScriptedWithoutHandlers],
    "activities": [add_scripted_thing, remove_scripted_thing],
}


async def start(sagas: Sagas, world: toy.World, *script: Any, **options: Any) -> Handle:
    return await sagas.start(Scripted.run, Script(world=world.name, instructions=script), **options)


async def finish(handle: Handle) -> list[str]:
    """Release `WAIT` and return the workflow's result."""
    await handle.signal("signal", [["set"]])
    return await handle.result()

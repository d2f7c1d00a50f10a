"""A workflow that runs a script in its run method, in signals and in Updates.

A script is a list of instructions. Each is a method name of `Interpreter` followed by its arguments.
"""

import asyncio
from collections import defaultdict
from datetime import timedelta
from typing import Any

from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError

from rescind import FailureNotice, Retries, Saga, saga_part, undoable
from rescind._core.contract._catalogue import Catalogue
from rescind.agents import AgentCalls
from rescind.plans import Plan
from rescind.plans._executor import PlanExecutor
from rescind.saga import saga_of_this_workflow
from tests.rescind import toy_world as toy
from tests.rescind.sagas import Handle, Sagas

COMMIT, FAIL, BUG, WAIT, ROLLBACK = ["commit"], ["fail"], ["bug"], ["wait"], ["rollback"]
FINAL_COMMIT = ["commit", True]

DISCARDS: dict[str, int] = defaultdict(int)
"""How many more workflow tasks `discarded` fails, by world."""


def saga(*script: Any, **options: Any) -> list[Any]:
    return ["saga", options, *script]


def savepoint(*script: Any) -> list[Any]:
    return ["savepoint", *script]


def catch(instruction: Any, *handler: Any) -> list[Any]:
    return ["catch", instruction, *handler]


def step(thing: str, /, **options: Any) -> list[Any]:
    """Make a thing in a step that is named after it.

    `tool` names a constant of the toy world, and `backoff` sets the seconds between attempts. `Saga.step` gets the
    other options.
    """
    return ["step", thing, options]


def firm_step(thing: str) -> list[Any]:
    """Like `step`, with a tool that has no lookup, so that a cancellation never interrupts its call."""
    return step(thing, tool="MAKE_DEDUPLICATED")


@activity.defn
async def add_scripted_thing(world: str, name: str) -> None:
    if toy.WORLDS[world].next(f"make {name}") == "held":
        await toy.wait_for_release(toy.WORLDS[world], f"make {name}")
    toy.WORLDS[world].make(name, "call")


@activity.defn
async def remove_scripted_thing(world: str, name: str, part: int | None = None) -> None:
    behaviour = toy.WORLDS[world].next(call := f"unmake part of {name}" if part else f"unmake {name}")
    if behaviour == "held":
        await toy.wait_for_release(toy.WORLDS[world], call)
    if behaviour == "refuse":
        raise ApplicationError("it is too late", type="TooLate", non_retryable=True)
    if not part:
        toy.WORLDS[world].take_away(name)


undoable(add_scripted_thing, undo=remove_scripted_thing, idempotent=True, undo_idempotent=True, creates=True)


@activity.defn
async def log_scripted_line(world: str, line: str) -> None:
    toy.WORLDS[world].next(line)


@activity.defn
async def log_scripted_lines(world: str, lines: list[str]) -> None:
    toy.WORLDS[world].next(" ".join(lines))


@activity.defn
async def notify(notice: FailureNotice) -> None:
    """Log the notice in the world that the saga's reference names."""
    toy.WORLDS[notice.reference].next(f"notice {notice.report.outcome.value}")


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
        for name in options.keys() & {"lock_timeout", "approval_within"}:
            options = options | {name: timedelta(seconds=options[name])}
        if isinstance(options.get("pivot"), str):  # a constant of the toy world, or else an activity's name
            options = options | {"pivot": getattr(toy, options["pivot"], options["pivot"])}
        async with Saga(**options):
            await self.run(*script)

    async def savepoint(self, *script: Any) -> None:
        async with saga_of_this_workflow().savepoint():
            await self.run(*script)

    async def step(self, thing: str, options: dict[str, Any]) -> None:
        options = {"name": thing} | options
        tool = getattr(toy, options.pop("tool", "MAKE_THING"))
        if wait := timedelta(seconds=options.pop("backoff", 0)):
            tool = tool.model_copy(update={"retries": Retries(tries=3, first_wait=wait, longest_wait=wait)})
        await saga_of_this_workflow().step(tool, toy.MakeThing(world=self.world, name=thing), **options)

    async def random_step(self, thing: str, tool: str) -> None:
        """Like `step`, with an argument that changes if a reset computes it again."""
        request = toy.MakeThing(world=self.world, name=thing, padding=str(workflow.uuid4()))
        await saga_of_this_workflow().step(getattr(toy, tool), request, name=thing)

    async def call(self, name: str) -> None:
        """Make a thing with an `undoable` activity. The first such step is named `add_scripted_thing#1`."""
        await self._start(add_scripted_thing, name)

    async def call_on(self, task_queue: str, name: str) -> None:
        await self._start(add_scripted_thing, name, task_queue=task_queue)

    async def start_call(self, name: str) -> None:
        self.task = self._start(add_scripted_thing, name)

    async def compensate(self, name: str, *part: int) -> None:
        """Call the compensation of `call` like any other activity."""
        await self._start(remove_scripted_thing, name, *part)

    async def log(self, line: str) -> None:
        """Call an activity that has no undo."""
        await self._start(log_scripted_line, line)

    async def call_by_name(self, activity: str) -> None:
        """Call an activity that the test has added to the worker."""
        await self._start(activity, activity)

    async def log_locally(self, line: str) -> None:
        await workflow.execute_local_activity(
            log_scripted_line, args=[self.world, line], start_to_close_timeout=timedelta(seconds=60)
        )

    async def start_logs(self, *lines: str) -> None:
        """Start a call for each line with one list of arguments, and await none."""
        args = [self.world, []]
        for line in lines:
            args[1][:] = [line]
            workflow.start_activity(
                log_scripted_lines, args=args, start_to_close_timeout=timedelta(seconds=60)
            )

    async def plain_child(self) -> None:
        """Run a child workflow that is not a saga."""
        await workflow.execute_child_workflow(
            ScriptedWithoutHandlers.run, Script(world=self.world, instructions=[])
        )

    def _start(self, function: Any, *args: Any, **options: Any) -> Any:
        options["start_to_close_timeout"] = timedelta(seconds=60)
        return workflow.start_activity(function, args=[self.world, *args], **options)

    async def child(self, *script: Any) -> None:
        await saga_of_this_workflow().child(Scripted.run, Script(world=self.world, instructions=script))

    async def release_parent(self) -> None:
        await workflow.get_external_workflow_handle(workflow.info().parent.workflow_id).signal(
            "signal", [["set"]]
        )

    async def part(self, *script: Any) -> None:
        await workflow.execute_child_workflow(ScriptedPart.run, Script(world=self.world, instructions=script))

    async def commit(self, final: bool | None = False) -> None:
        await saga_of_this_workflow().commit(final=final)

    async def rollback(self) -> None:
        await saga_of_this_workflow().rollback()

    async def share(self) -> None:
        """Let a handler reach this saga with `rollback_shared`."""
        self.shared = saga_of_this_workflow()

    async def rollback_shared(self) -> None:
        await self.shared.rollback()

    async def undo(self, step: str, key: str | None = None) -> None:
        await (Saga(key=key) if key else saga_of_this_workflow()).undo(step)

    async def and_back(self, *script: Any) -> None:
        """Set a mark, run the script, and roll back to the mark."""
        mark = saga_of_this_workflow().mark()
        await self.run(*script)
        await saga_of_this_workflow().undo_to(mark)

    async def fail(self) -> None:
        raise ApplicationError("scripted failure", "detail", type="Scripted")

    async def bug(self) -> None:
        raise OutOfStockError

    async def bug_in_condition(self) -> None:
        await workflow.wait_condition(lambda: bool(1 / 0))

    async def catch(self, body: Any, *handler: Any) -> None:
        try:
            await self.run(body)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  (the test asserts on the type)
            self.caught.append(type(error).__name__ + (" (absent)" if vars(error).get("absent") else ""))
            await self.run(*handler)

    async def fall_back(self, body: Any, *handler: Any) -> None:
        """Like `catch`, but let a cancellation propagate."""
        try:
            await self.run(body)
        except ApplicationError:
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

    async def cancel(self, *if_too_late: Any) -> None:
        """Cancel the task of `spawn` or `start_call`, and do not await it."""
        self.task.add_done_callback(lambda task: task.cancelled() or task.exception())
        if not self.task.cancel():
            self.caught.append("too late")
            await self.run(*if_too_late)

    async def after_result(self, iterations: int) -> None:
        """Continue this many iterations of the event loop after the SDK has resolved the only pending command."""
        await workflow.wait_condition(lambda: True)
        run: Any = asyncio.get_running_loop()
        [handle] = [*run._pending_activities.values(), *run._pending_child_workflows.values()]
        await handle._result_fut
        await self.idle(iterations)

    async def idle(self, iterations: int) -> None:
        for _ in range(iterations):
            await asyncio.sleep(0)

    async def gather(self, *script: Any) -> None:
        await asyncio.gather(*map(self.run, script))

    async def race(self, *scripts: Any) -> None:
        """Run the scripts concurrently until one ends, and leave the others to the saga."""
        tasks = [asyncio.create_task(self.run(*script)) for script in scripts]
        for task in tasks:
            task.add_done_callback(lambda task: task.cancelled() or task.exception())
        done, _ = await workflow.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await done[0]

    async def agent(self) -> None:
        AgentCalls(saga_of_this_workflow(), [toy.MAKE_THING])

    async def plan(self) -> None:
        plan = Plan.model_validate({"steps": [{"id": "thing", "tool": toy.MAKE_THING.name}]})
        PlanExecutor(saga_of_this_workflow(), plan, Catalogue([toy.MAKE_THING]))

    async def group(self, *script: Any) -> None:
        async with asyncio.TaskGroup() as group:
            for instruction in script:
                group.create_task(self.run(instruction))

    async def wait_for(self, *script: Any) -> None:
        await asyncio.wait_for(self.run(*script), 60)

    async def unserved(self) -> None:
        """Await a plain activity that no worker runs."""
        await workflow.execute_activity(
            "none", task_queue="none", start_to_close_timeout=timedelta(seconds=60)
        )

    async def after_reset(self, *script: Any) -> None:
        """Run the script only in a run that a reset has started."""
        if workflow.info().run_id != workflow.info().first_execution_run_id:
            await self.run(*script)

    async def timeout(self, *script: Any) -> None:
        """Run the script under an `asyncio.timeout` that expires when `WAIT` is released."""

        async def expire() -> None:
            await self.wait()
            limit.reschedule(asyncio.get_running_loop().time() + 0.01)

        async with asyncio.timeout(None) as limit:
            self.task = asyncio.create_task(expire())
            await self.run(*script)

    async def abandon(self, *script: Any) -> None:
        """Run the script in a task that is cancelled when `WAIT` is released."""
        task = asyncio.create_task(self.run(*script))
        await self.wait()
        task.cancel()
        await task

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


@saga_part
@workflow.defn(sandboxed=False)
class ScriptedPart:
    """Runs its script in its parent's saga."""

    @workflow.run
    async def run(self, script: Script) -> None:
        await Interpreter(script.world).run(*script.instructions)


WORKER = {
    "workflows": [Scripted, ScriptedWithoutHandlers, ScriptedPart],
    "activities": [add_scripted_thing, remove_scripted_thing, log_scripted_line, log_scripted_lines, notify],
}


async def start(sagas: Sagas, world: toy.World, *script: Any, **options: Any) -> Handle:
    return await sagas.start(Scripted.run, Script(world=world.name, instructions=script), **options)


async def get_outcome(handle: Handle) -> list[str] | str:
    """Return the types of the exceptions that the script caught, or the type of the workflow's failure."""
    try:
        return await handle.result()
    except WorkflowFailureError as failed:
        return getattr(failed.cause, "type", None) or type(failed.cause).__name__


async def run(sagas: Sagas, world: toy.World, *script: Any, **options: Any) -> list[str] | str:
    """Run a script, and return its outcome."""
    return await get_outcome(await start(sagas, world, *script, **options))


async def resume(handle: Handle) -> None:
    """Release `WAIT`."""
    await handle.signal("signal", [["set"]])


async def finish(handle: Handle) -> list[str] | str:
    """Release `WAIT`, and return the outcome."""
    await resume(handle)
    return await get_outcome(handle)


async def catch_up(handle: Handle) -> None:
    """Wait until the workflow has processed the events that it has so far."""
    await handle.execute_update("update", [])

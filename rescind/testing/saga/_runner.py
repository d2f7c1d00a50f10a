"""Runs somebody's workflow from its start to its end, with trouble or without, and compares the world."""

from __future__ import annotations

import asyncio
import inspect
import time
import uuid
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias, cast

from temporalio.client import Client, WorkflowExecutionStatus, WorkflowHandle
from temporalio.service import RPCError

from rescind.testing._world import Resettable, World
from rescind.testing.saga._faults import Fault, Run, Step
from rescind.testing.saga._interceptor import StepFinder
from rescind.testing.saga._results import Left
from rescind.testing.saga._snapshot_diff import Facts, changes, facts
from rescind.testing.saga._workflow_result import End, end_of, taken_back, with_report

Handle: TypeAlias = WorkflowHandle[Any, Any]
People: TypeAlias = Callable[[Handle], Awaitable[object]]
Seen: TypeAlias = World | Callable[..., Any]
"""A world, or a function that answers with what stands."""


@dataclass(frozen=True, slots=True)
class Tried:
    """One run that is over.

    Attributes:
        run: What was planted and seen.
        end: How the workflow has ended.
        left: What is other than before.
        seconds: How long it took.
        unhelped: What has kept people from doing what they were to do.
    """

    run: Run
    end: End
    left: tuple[Left, ...]
    seconds: float
    unhelped: str = ""


@dataclass(frozen=True, slots=True)
class Application:
    """What is tried; `check_saga` describes it."""

    workflow: type
    make_input: Callable[[], Any]
    world: Seen
    people: People | None
    patience: float

    @property
    def name(self) -> str:
        """The workflow's name."""
        return str(getattr(self.workflow, "__temporal_workflow_definition").name)

    def arguments(self, made: Any) -> list[Any]:
        """The workflow's arguments; one with several parameters gets a tuple's items."""
        definition = getattr(self.workflow, "__temporal_workflow_definition")
        takes = len(inspect.signature(definition.run_fn).parameters) - 1
        return list(made) if takes > 1 else [made][:takes]


class Runs:
    """Runs of one application, by one worker.

    Args:
        client: The application's client.
        application: What is tried.
        at_a_time: Runs at a time, where each has a part of the world to itself.
    """

    def __init__(self, client: Client, application: Application, at_a_time: int) -> None:
        self.queue, self.finder = f"check-saga-{uuid.uuid4().hex[:8]}", StepFinder()
        self.at_a_time = at_a_time if _is_of_one_run(application.world) else 1
        self.usual: Mapping[Step, float] = {}
        self._client, self._application = client, application
        self._places = asyncio.Semaphore(self.at_a_time)

    async def one(self, plan: dict[Step, Fault], *, regret: bool = False) -> Tried:
        """One run to its end; with `regret` it is undone after it."""
        async with self._places:
            world = self._application.world
            if isinstance(resettable := cast("object", world), Resettable):
                await resettable.reset()
            made, began = self._application.make_input(), time.monotonic()
            if inspect.isawaitable(made):
                made = await made
            name = f"{self.queue}-{uuid.uuid4().hex[:8]}"
            run = Run(
                plan,
                self.usual,
                lambda: _seen(world, made),
                lambda fault: self._stop(name, fault),
                self._is_busy,
            )
            self.finder.runs[name] = run
            before = await run.begin()
            handle = await self._client.start_workflow(
                self._application.name, args=self._application.arguments(made), id=name, task_queue=self.queue
            )
            end, unhelped = await self._ended(handle, run, regret=regret)
            found = changes(before, await _seen(world, made))
            if end.status is WorkflowExecutionStatus.RUNNING:
                with suppress(RPCError):  # it may have ended just now
                    await handle.terminate("the check of this saga goes on")
            left = tuple(Left(each, run.whose.get(each, ())) for each in found)
            return Tried(run, end, left, time.monotonic() - began, unhelped)

    async def _ended(self, handle: Handle, run: Run, *, regret: bool) -> tuple[End, str]:
        patience, people = self._application.patience, self._application.people
        helping = asyncio.ensure_future(_helped(people, handle))
        end = await end_of(handle, patience)
        run.closed.set()
        with suppress(TimeoutError):  # for a call that was on its way when the workflow ended
            await asyncio.wait_for(run.idle.wait(), patience)
        if run.has_tools and (regret or end.is_from_outside):
            undo = await taken_back(self._client, handle, self.queue, committed=regret)
            helping_the_undo = asyncio.ensure_future(_helped(people, undo))
            end = end.then(await end_of(undo, patience), regretted=regret)
            helping_the_undo.cancel()
        if run.has_tools:
            end = await with_report(end, handle)
        unhelped = helping.result() if helping.done() else ""
        helping.cancel()
        return end, unhelped

    async def _is_busy(self, name: str) -> bool:
        known = (await self._client.get_workflow_handle(name).describe()).raw_description
        return known.HasField("pending_workflow_task") or len(known.pending_activities) > 1

    async def _stop(self, name: str, fault: Fault) -> None:
        handle = self._client.get_workflow_handle(name)
        await (handle.cancel() if fault is Fault.CANCELLED else handle.terminate("planted by the test"))


async def _helped(people: People | None, handle: Handle) -> str:
    """Let people do what they do; what keeps them from it may be that the workflow has ended before."""
    try:
        await (people(handle) if people else asyncio.sleep(0))
    except Exception as error:  # noqa: BLE001  (whatever a test's own function raises is told, if it matters)
        return f"{type(error).__name__}: {error}"
    return ""


def _is_of_one_run(world: Seen) -> bool:
    """Whether the world is asked for what one run has made, by its argument."""
    return not isinstance(world, World) and bool(inspect.signature(world).parameters)


async def _seen(world: Seen, made: object) -> Facts:
    """What stands now; a `def` is asked in a thread, since it may wait for a server of this very process."""
    if isinstance(world, World):
        return facts(await world.snapshot())
    given = (made,) if _is_of_one_run(world) else ()
    if inspect.iscoroutinefunction(world):
        return facts(await world(*given))
    return facts(await asyncio.to_thread(cast("Callable[..., object]", world), *given))

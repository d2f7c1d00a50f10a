"""What goes wrong in one run of a workflow, and what is seen of the run meanwhile."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Any, NoReturn, TypeAlias

from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind.contract._tool import SLACK
from rescind.evidence import UNKNOWN, Refused
from rescind.evidence._classification import StatedEvidence
from rescind.protocol._messages import ForwardOrder, UndoOrder
from rescind.testing._harness import Killed
from rescind.testing.saga._snapshot_diff import Facts, changes
from rescind.worker._runtime import disturbing

Act: TypeAlias = Callable[[], Awaitable[Any]]

_MOST_LOST = 10
"""Replies that are lost one after the other, at most: some retry policies have no end."""

_SOON = 0.1
"""Seconds until the next attempt after a lost reply, whatever the policy says: nobody has to be spared."""

_ON_ITS_WAY = 1.0
"""Seconds for which a call is held back while its workflow is cancelled or terminated, unless that has closed."""

_LONGEST = 30.0
"""The same at most, where the workflow has something else to do meanwhile, such as its undos on a busy machine."""

_NOTICED = 2.0
"""Seconds until the server notices that a worker is dead, beside three times what the step takes."""

_TOOLS_MARGIN = timedelta(seconds=6)
"""Some tools send nothing when less than this is left of their attempt."""

PLANTED = "planted by the test"
"""With this begins each error that is planted."""


class Fault(StrEnum):
    """What goes wrong at one step."""

    FAILS = "fails for good"
    LOST_ONCE = "its reply is lost once"
    LOST = "its reply is lost each time"
    KILLED = "the worker dies after it"
    CANCELLED = "the workflow is cancelled in it"
    TERMINATED = "the workflow is terminated in it"
    FAILS_ONCE = "fails at first"
    REGRETTED = "the saga is undone after its success"


IN_STEPS = (Fault.LOST_ONCE, Fault.LOST, Fault.KILLED, Fault.CANCELLED, Fault.TERMINATED)
"""What is tried at every step, once it has failed for good there."""

IN_UNDOS = (Fault.FAILS_ONCE, Fault.LOST_ONCE)
"""What is tried at everything that is done only because a step has failed."""

_LOSES = {Fault.LOST_ONCE: 1, Fault.LOST: _MOST_LOST, Fault.KILLED: 1}


@dataclass(frozen=True, slots=True)
class Step:
    """An activity that a workflow schedules, by what stays the same from run to run.

    Attributes:
        place: Where its workflow stands below the first one; empty for that one.
        activity: The activity's type.
        number: The how manieth of this type it is in its workflow.
    """

    place: str
    activity: str
    number: int


class Run:
    """One run of the workflow: the trouble that it gets, and what is seen of it.

    Args:
        plan: What goes wrong at which step.
        usual: Seconds that each step takes without trouble.
        look: Looks at the world.
        stop: Cancels or terminates the workflow.
        is_busy: Whether a workflow, by its id, has anything to do but to wait for one activity.

    Attributes:
        steps: All steps so far, in the order in which they have begun, each as a report names it.
        reached: Those at which what was planted has gone wrong.
        failures: Those whose last attempt has failed, with the words.
        whose: Of which step a fact of the world is, come or gone; of several where they were under way side by side.
        took: Seconds that the longest attempt of each step took.
        closed: Set by who waits for the workflow's end.
        idle: Set while no attempt is under way.
        has_tools: Whether a step was one of a tool of Rescind.
    """

    def __init__(
        self,
        plan: dict[Step, Fault],
        usual: Mapping[Step, float],
        look: Callable[[], Awaitable[Facts]],
        stop: Callable[[Fault], Awaitable[object]],
        is_busy: Callable[[str], Awaitable[bool]],
    ) -> None:
        self.plan, self.steps, self.reached = plan, dict[Step, str](), set[Step]()
        self.failures, self.whose, self.took = (
            dict[Step, str](),
            dict[str, tuple[str, ...]](),
            dict[Step, float](),
        )
        self.closed, self.idle, self.has_tools = asyncio.Event(), asyncio.Event(), False
        self.idle.set()
        self._usual, self._look, self._stop, self._is_busy = usual, look, stop, is_busy
        self._calls, self._lost, self._running = Counter[Step](), Counter[Step](), Counter[str]()
        self._last, self._looking = Facts(), asyncio.Lock()

    async def begin(self) -> Facts:
        """Look at the world before anything is done."""
        self._last = await self._look()
        return self._last

    def within(self, step: Step, given: timedelta | None, order: object) -> timedelta | None:
        """The time-out of an attempt: shorter where a worker dies in it, since the server finds that out by it."""
        if self.plan.get(step) is not Fault.KILLED:
            return given
        enough = timedelta(seconds=_NOTICED + 3 * self._usual.get(step, 0))
        if isinstance(order, ForwardOrder):
            enough += SLACK + _TOOLS_MARGIN
        return min(given or enough, enough)

    async def attempt(self, step: Step, order: object, act: Act) -> Any:
        """One attempt of a step, with what is planted for it."""
        name, began = self.steps.setdefault(step, _name(step, order)), time.monotonic()
        self._running[name] += 1
        self.idle.clear()
        try:
            result = await self._disturbed(step, order, act)
        except Killed:
            activity.raise_complete_async()  # nobody will: the server hears nothing more of this attempt
        except Exception as error:
            self.failures[step] = f"{name}: {error}"
            raise
        else:
            self.failures.pop(step, None)
            return result
        finally:
            self.took[step] = max(self.took.get(step, 0), time.monotonic() - began)
            await self._seen()
            self._running[name] -= 1
            if not self._running.total():
                self.idle.set()

    async def _disturbed(self, step: Step, order: object, act: Act) -> Any:
        fault = self.plan.get(step)
        in_tool = isinstance(order, ForwardOrder | UndoOrder)
        self.has_tools = self.has_tools or in_tool
        if fault is None:
            return await act()
        if in_tool:  # between the ledger's record and the provider, where such things go wrong
            disturbing.set(lambda function: self._around(function, step, fault))
            return await act()
        await self._before(step, fault, _Plain)
        result = await act()
        self._after(step, fault, _Plain)
        return result

    def _around(self, function: Callable[[Any], Any], step: Step, fault: Fault) -> Callable[[Any], Any]:
        """The function of a tool with trouble before and after it; a `def` stays one, and runs in a thread."""
        if inspect.iscoroutinefunction(function):

            async def disturbed(argument: object) -> object:
                await self._before(step, fault, _Stated)
                result = await function(argument)
                self._after(step, fault, _Stated)
                return result

            return disturbed
        loop = asyncio.get_running_loop()

        def disturbed_in_thread(argument: object) -> object:
            asyncio.run_coroutine_threadsafe(self._before(step, fault, _Stated), loop).result()
            result = function(argument)
            self._after(step, fault, _Stated)
            return result

        return disturbed_in_thread

    async def _before(self, step: Step, fault: Fault, raising: type[_Plain]) -> None:
        self._calls[step] += 1
        is_first = self._calls[step] == 1
        if fault is Fault.FAILS:
            self.reached.add(step)
            raising.refuse(f"{PLANTED}: it fails")
        if fault is Fault.FAILS_ONCE and is_first:
            self.reached.add(step)
            raising.lose(f"{PLANTED}: it fails at first")
        if fault in (Fault.CANCELLED, Fault.TERMINATED) and is_first:
            self.reached.add(step)
            await self._stop(fault)
            await self._until_nobody_acts(activity.info().workflow_id or "")

    async def _until_nobody_acts(self, workflow_id: str) -> None:
        """Hold a call back until its workflow has closed, or waits for nothing but this call."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_LONGEST):
                while not self.closed.is_set():
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self.closed.wait(), _ON_ITS_WAY)
                    if not await self._is_busy(workflow_id):
                        return

    def _after(self, step: Step, fault: Fault, raising: type[_Plain]) -> None:
        if self._lost[step] >= _LOSES.get(fault, 0):
            return
        self._lost[step] += 1
        self.reached.add(step)
        if fault is Fault.KILLED and not activity.info().is_local:
            raise Killed(step.activity)
        raising.lose(f"{PLANTED}: its reply is lost")

    async def _seen(self) -> None:
        """Look at the world after an attempt: what is new is of that step, or of one that is still under way."""
        async with self._looking:
            running = tuple(sorted(+self._running))
            now = await self._look()
            self.whose |= dict.fromkeys(changes(self._last, now), running)
            self._last = now


class _Plain:
    """How an activity of the application fails."""

    @staticmethod
    def refuse(words: str) -> NoReturn:
        """Nothing has happened, and another attempt is of no use."""
        raise ApplicationError(words, type="Planted", non_retryable=True)

    @staticmethod
    def lose(words: str) -> NoReturn:
        """Nobody knows what has happened; whether there is another attempt is up to the policy, not when."""
        raise ApplicationError(words, type="ConnectionError", next_retry_delay=timedelta(seconds=_SOON))


class _Stated(_Plain):
    """How what a tool does fails, below the wrapper that weighs it."""

    @staticmethod
    def refuse(words: str) -> NoReturn:
        """See base class."""
        raise Refused(words)

    @staticmethod
    def lose(words: str) -> NoReturn:
        """See base class."""
        raise _Unheard(words)


class _Unheard(StatedEvidence):
    evidence = UNKNOWN.after(_SOON)


def _name(step: Step, order: object) -> str:
    """What a report calls the step, or would."""
    if isinstance(order, UndoOrder):
        return f"undo of {order.step.removesuffix('#1')}"
    if isinstance(order, ForwardOrder):
        return order.step.removesuffix("#1")
    return f"{step.place}{numbered(step.activity, step.number)}"


def numbered(name: str, number: int) -> str:
    """A name with its number, where it is not the first."""
    return f"{name}#{number}" if number > 1 else name

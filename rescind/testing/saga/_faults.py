"""Injects faults into one workflow run and records what each step does."""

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
"""Bounds consecutive lost responses, because a retry policy may be unlimited."""

_SOON = 0.1
"""Overrides the retry policy's interval after a lost response, since tests need no backoff."""

_ON_ITS_WAY = 1.0
"""How long a call is held after its workflow is cancelled or terminated, unless the workflow closes first."""

_LONGEST = 30.0
"""The hold is extended up to this limit while the workflow is busy, for example with undos on a slow machine."""

_NOTICED = 2.0
"""Added to three times the step's baseline duration to get the timeout that detects a crash."""

_TOOLS_MARGIN = timedelta(seconds=6)
"""Some tools send nothing if the attempt has less time left than this."""

PLANTED = "injected by the test"
"""The log filter recognizes injected errors by this prefix."""


class Fault(StrEnum):
    """A fault that `check_saga` can inject."""

    FAILS = "fails for good"
    LOST_ONCE = "its reply is lost once"
    LOST = "its reply is lost each time"
    KILLED = "the worker dies after it"
    CANCELLED = "the workflow is cancelled in it"
    TERMINATED = "the workflow is terminated in it"
    FAILS_ONCE = "fails at first"
    REGRETTED = "the saga is undone after its success"

    @property
    def label(self) -> str:
        """The description shown in reports."""
        return _FAULT_LABELS[self]


_FAULT_LABELS = {
    Fault.FAILS: "permanent failure",
    Fault.LOST_ONCE: "response lost once",
    Fault.LOST: "every response lost",
    Fault.KILLED: "worker crash after the call",
    Fault.CANCELLED: "workflow cancelled",
    Fault.TERMINATED: "workflow terminated",
    Fault.FAILS_ONCE: "first attempt fails",
    Fault.REGRETTED: "undo after completion",
}


IN_STEPS = (Fault.LOST_ONCE, Fault.LOST, Fault.KILLED, Fault.CANCELLED, Fault.TERMINATED)
"""Injected into every step, in addition to `Fault.FAILS`."""

IN_UNDOS = (Fault.FAILS_ONCE, Fault.LOST_ONCE)
"""Injected into activities that run only after a step has failed."""

_LOSES = {Fault.LOST_ONCE: 1, Fault.LOST: _MOST_LOST, Fault.KILLED: 1}


@dataclass(frozen=True, slots=True)
class Step:
    """Identifies a scheduled activity across runs.

    Attributes:
        workflow_path: Path of the child workflow that scheduled it. Empty for the root workflow.
        activity: The activity type.
        number: Its position among that workflow's activities of the same type, starting at 1.
    """

    place: str
    activity: str
    number: int


class Run:
    """Injects the faults of one workflow run and records its activity attempts.

    Args:
        plan: The fault for each step.
        baseline_seconds: Each step's duration without faults.
        snapshot: Reads the external state.
        stop: Cancels or terminates the workflow.
        is_busy: Returns whether the workflow with this ID is doing more than waiting for one activity.

    Attributes:
        steps: The display name of each step, in start order.
        reached: Steps whose fault was triggered.
        failures: The error of each step whose last attempt failed.
        steps_by_change: The steps that were running when each state change was observed.
        durations: Each step's longest attempt, in seconds.
        closed: Set by the runner when the workflow ends.
        idle: Set while no attempt is running.
        has_tools: Whether any step used a Rescind tool.
    """

    def __init__(
        self,
        plan: dict[Step, Fault],
        baseline_seconds: Mapping[Step, float],
        snapshot: Callable[[], Awaitable[Facts]],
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
        self._usual, self._look, self._stop, self._is_busy = baseline_seconds, snapshot, stop, is_busy
        self._calls, self._lost, self._running = Counter[Step](), Counter[Step](), Counter[str]()
        self._last, self._looking = Facts(), asyncio.Lock()

    async def begin(self) -> Facts:
        """Take the initial snapshot."""
        self._last = await self._look()
        return self._last

    def within(self, step: Step, configured: timedelta | None, params: object) -> timedelta | None:
        """Return the attempt's timeout, shortened for a simulated crash so that Temporal detects it quickly."""
        if self.plan.get(step) is not Fault.KILLED:
            return configured
        timeout = timedelta(seconds=_NOTICED + 3 * self._usual.get(step, 0))
        if isinstance(params, ForwardOrder):
            timeout += SLACK + _TOOLS_MARGIN
        return min(configured or timeout, timeout)

    async def attempt(self, step: Step, params: object, execute: Act) -> Any:
        """Run one attempt of a step, injecting its fault."""
        name, started = self.steps.setdefault(step, _name(step, params)), time.monotonic()
        self._running[name] += 1
        self.idle.clear()
        try:
            result = await self._disturbed(step, params, execute)
        except Killed:
            activity.raise_complete_async()  # never completed, so the attempt times out
        except Exception as error:
            self.failures[step] = f"{name}: {error}"
            raise
        else:
            self.failures.pop(step, None)
            return result
        finally:
            self.took[step] = max(self.took.get(step, 0), time.monotonic() - started)
            await self._seen()
            self._running[name] -= 1
            if not self._running.total():
                self.idle.set()

    async def _disturbed(self, step: Step, params: object, execute: Act) -> Any:
        fault = self.plan.get(step)
        in_tool = isinstance(params, ForwardOrder | UndoOrder)
        self.has_tools = self.has_tools or in_tool
        if fault is None:
            return await execute()
        if in_tool:  # inject between the ledger write and the provider call, where real faults occur
            disturbing.set(lambda function: self._around(function, step, fault))
            return await execute()
        await self._before(step, fault, _Plain)
        result = await execute()
        self._after(step, fault, _Plain)
        return result

    def _around(self, function: Callable[[Any], Any], step: Step, fault: Fault) -> Callable[[Any], Any]:
        """Wrap a tool function with the fault. A synchronous function stays synchronous and runs in a thread."""
        if inspect.iscoroutinefunction(function):

            async def with_fault(argument: object) -> object:
                await self._before(step, fault, _Stated)
                result = await function(argument)
                self._after(step, fault, _Stated)
                return result

            return with_fault
        loop = asyncio.get_running_loop()

        def with_fault_in_thread(argument: object) -> object:
            asyncio.run_coroutine_threadsafe(self._before(step, fault, _Stated), loop).result()
            result = function(argument)
            self._after(step, fault, _Stated)
            return result

        return with_fault_in_thread

    async def _before(self, step: Step, fault: Fault, errors: type[_Plain]) -> None:
        self._calls[step] += 1
        is_first = self._calls[step] == 1
        if fault is Fault.FAILS:
            self.reached.add(step)
            errors.refuse(f"{PLANTED}: permanent failure")
        if fault is Fault.FAILS_ONCE and is_first:
            self.reached.add(step)
            errors.lose(f"{PLANTED}: transient failure")
        if fault in (Fault.CANCELLED, Fault.TERMINATED) and is_first:
            self.reached.add(step)
            await self._stop(fault)
            await self._until_nobody_acts(activity.info().workflow_id or "")

    async def _until_nobody_acts(self, workflow_id: str) -> None:
        """Hold a call until its workflow has closed or is waiting only for this call."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_LONGEST):
                while not self.closed.is_set():
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self.closed.wait(), _ON_ITS_WAY)
                    if not await self._is_busy(workflow_id):
                        return

    def _after(self, step: Step, fault: Fault, errors: type[_Plain]) -> None:
        if self._lost[step] >= _LOSES.get(fault, 0):
            return
        self._lost[step] += 1
        self.reached.add(step)
        if fault is Fault.KILLED and not activity.info().is_local:
            raise Killed(step.activity)
        errors.lose(f"{PLANTED}: response lost")

    async def _seen(self) -> None:
        """Take a snapshot after an attempt, and attribute new changes to the running steps."""
        async with self._looking:
            running = tuple(sorted(+self._running))
            current = await self._look()
            self.whose |= dict.fromkeys(changes(self._last, current), running)
            self._last = current


class _Plain:
    """Failures injected into an ordinary activity."""

    @staticmethod
    def refuse(message: str) -> NoReturn:
        """Fail permanently with no effect."""
        raise ApplicationError(message, type="Planted", non_retryable=True)

    @staticmethod
    def lose(message: str) -> NoReturn:
        """Fail with an unknown outcome. The retry policy decides whether to retry, but not when."""
        raise ApplicationError(message, type="ConnectionError", next_retry_delay=timedelta(seconds=_SOON))


class _Stated(_Plain):
    """Failures injected inside a tool, before the activity wrapper classifies them."""

    @staticmethod
    def refuse(message: str) -> NoReturn:
        raise Refused(message)

    @staticmethod
    def lose(message: str) -> NoReturn:
        raise _Unheard(message)


class _Unheard(StatedEvidence):
    evidence = UNKNOWN.after(_SOON)


def _name(step: Step, params: object) -> str:
    """Return the step's name in the style of a saga report."""
    if isinstance(params, UndoOrder):
        return f"undo of {params.step.removesuffix('#1')}"
    if isinstance(params, ForwardOrder):
        return params.step.removesuffix("#1")
    return f"{step.place}{numbered(step.activity, step.number)}"


def numbered(name: str, number: int) -> str:
    """Append `#number` to a name, except for the first occurrence."""
    return f"{name}#{number}" if number > 1 else name

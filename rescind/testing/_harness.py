"""Drives one step through the real activity wrappers without Temporal, and simulates worker crashes."""

from __future__ import annotations

import asyncio
import dataclasses
import time
import uuid
from collections.abc import Callable, Coroutine
from datetime import timedelta
from enum import Enum, auto
from itertools import count
from typing import Any, TypeVar

from pydantic import BaseModel, JsonValue
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind.contract._catalogue import AnyTool, Catalogue
from rescind.contract._errors import RescindError
from rescind.contract._models import Request, Restoration
from rescind.contract._tool import SLACK, Retries
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Busy, EffectAddress, EffectView, Finished, Go, Ledger, LedgerError, Refused, Replay
from rescind.ledger._errors import LedgerNotInstalled, LedgerUnavailable
from rescind.protocol._messages import FailedAttempt, ForwardOrder, StepAnswer, UndoOrder
from rescind.protocol._states import RecordState, UndoOutcome
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import call_of
from rescind.worker._failures import lookup_failed
from rescind.worker._forward import forward_activity
from rescind.worker._runtime import Found, Toolbox, deadline
from rescind.worker._settle import generic_settle_activity, settle_activity
from rescind.worker._undo import undo_activity

T = TypeVar("T")


_LONGEST_WAIT = timedelta(seconds=1)
"""Caps the tool's retry interval, since tests need no backoff."""

_PACE = timedelta(seconds=5)
"""The interval between attempts as reported in activity info. The real waits are shorter."""

_MOST_ATTEMPTS = 200
_FINAL = frozenset({RecordState.ABSENT, RecordState.UNDONE})


class Pause:
    """Holds a started attempt until `resume` is set."""

    def __init__(self) -> None:
        self.reached = asyncio.Event()
        self.go_on = asyncio.Event()


class Point(Enum):
    """The ledger operation at which the worker crashes."""

    BEGUN = auto()
    REMEMBERED = auto()
    ACTED = auto()
    UNDONE = auto()


class StoppingLedger(Ledger):
    """A real ledger client that crashes or pauses its caller once, at a chosen operation."""

    def __init__(self, dsn: str, *, connections: int) -> None:
        super().__init__(dsn, connections=connections)
        self.kill_at: Point | None = None
        self.killed_at: Point | None = None
        self.pause: Pause | None = None

    async def begin(self, at: EffectAddress, **kwargs: Any) -> Go | Replay | Busy | Refused:
        """Record the attempt, then crash or pause if requested."""
        result = await super().begin(at, **kwargs)
        if isinstance(result, Go):
            self._reach(Point.BEGUN)
            await self._stand_still()
        return result

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue) -> JsonValue:
        """Store the before-image, then crash if requested."""
        stored = await super().remember(at, attempt, before)
        self._reach(Point.REMEMBERED)
        return stored

    async def finish(
        self, at: EffectAddress, attempt: int, outcome: AttemptOutcome, **kwargs: Any
    ) -> Finished:
        """Record the outcome, unless a crash is requested first."""
        self._require_alive()
        if outcome is AttemptOutcome.APPLIED:
            self._reach(Point.ACTED)
        return await super().finish(at, attempt, outcome, **kwargs)

    async def undo_finish(
        self,
        at: EffectAddress,
        attempt: int,
        outcome: UndoOutcome,
        restoration: JsonValue = None,
        error: str | None = None,
    ) -> RecordState:
        """Record the undo outcome, unless a crash is requested first."""
        if outcome is UndoOutcome.UNDONE:
            self._reach(Point.UNDONE)
        return await super().undo_finish(at, attempt, outcome, restoration, error)

    async def skip_flight(self, saga: str) -> None:
        """Expire the saga's in-flight deadlines instead of waiting for them."""
        try:
            await self._run(_SKIP, saga)
        except (LedgerUnavailable, LedgerNotInstalled):
            raise
        except LedgerError as error:
            raise NoTestLedger(
                f"Conformance checks must update ledger deadlines, but this role cannot: {error} "
                "Pass an administrator DSN for a test database"
            ) from error

    def _reach(self, point: Point) -> None:
        if self.kill_at is point:
            self.kill_at, self.killed_at = None, point
            self._require_alive()

    def _require_alive(self) -> None:
        """Keep a worker that crashed inside the tool from recording an outcome."""
        if self.killed_at:
            raise Killed(self.killed_at.name)

    async def _stand_still(self) -> None:
        pause, self.pause = self.pause, None
        if pause is not None:
            pause.reached.set()
            await pause.go_on.wait()


class StoppingToolbox(Toolbox):
    """A worker runtime that uses `CrashingLedger`. Attempts never expire, as if a pause also stopped the clock.

    Attributes:
        last_result: The latest return value of a tool function, before serialization.
    """

    answered: object = None

    async def _reached(self) -> Ledger:
        return await StoppingLedger(self._dsn, connections=self._connections).__aenter__()

    @property
    def ledger(self) -> StoppingLedger:
        """The open ledger."""
        ledger = super().ledger
        assert isinstance(ledger, StoppingLedger)  # noqa: S101  (this class opens no other type)
        return ledger

    async def run(
        self, function: Callable[[Any], Any], argument: object, attempt: Attempt, *, limit: timedelta
    ) -> Any:
        """Run a tool function with its full timeout."""
        attempt.ends = max(attempt.ends, time.monotonic() + (limit + SLACK).total_seconds())
        self.answered = await super().run(function, argument, attempt, limit=limit)
        return self.answered


class TriedStep:
    """Runs one step in its own saga. Methods raise `SimulatedCrash` at an injected crash."""

    def __init__(self, tool: AnyTool, toolbox: StoppingToolbox, request: Request) -> None:
        self.tool, self.toolbox = tool, toolbox
        short_name = tool.name.rpartition(".")[2]
        self.order = ForwardOrder(
            saga=f"rescind-laws-{uuid.uuid4()}/run",
            epoch=0,
            step=f"{short_name}#1",
            seq=(1,),
            tool=tool.name,
            request=request.model_dump(mode="json"),
            approval=None if tool.is_reversible else "conformance check",
        )
        self.call = call_of(tool, self.order.key, self.order.request)

    async def attempt(self, number: int = 1) -> StepAnswer:
        """Run one attempt of the forward activity. Raise `ApplicationError` if it fails."""
        result: StepAnswer = await _in_activity(forward_activity(self.tool, self.toolbox), self.order, number)
        return result

    async def attempts(self) -> StepAnswer:
        """Retry the forward activity as Temporal would. Raise `ApplicationError` if the last attempt fails."""
        return await self._until_final(self.attempt, self.tool.retries)

    async def do(self) -> StepAnswer:
        """Run the step with retries and settle an unknown outcome. The result is applied, absent or in doubt."""
        try:
            return await self.attempts()
        except ApplicationError as error:
            if _left(error) in _FINAL:
                return StepAnswer(state=RecordState.ABSENT, why=error.message)
            settled = await self.settle()
            return settled.model_copy(update={"why": settled.why or error.message})

    async def settle(self) -> StepAnswer:
        """Fence the step, expire in-flight attempts, and run the lookup if there is one."""
        make_activity = settle_activity if self.tool.lookup else _generic
        params = UndoOrder(**self._address())
        activity = make_activity(self.tool, self.toolbox)

        async def attempt(number: int) -> StepAnswer:
            result: StepAnswer = await _in_activity(activity, params, number)
            return result

        return await self._until_final(attempt, self.tool.undo_retries)

    async def undo(self) -> Restoration:
        """Undo the step with retries. Raise `ApplicationError` of type `Conflict` or `Stuck` if it gets stuck."""
        activity = undo_activity(self.tool, self.toolbox)

        async def attempt(number: int) -> Restoration:
            result: Restoration = await _in_activity(activity, UndoOrder(**self._address()), number)
            return result

        return await self._until_final(attempt, self.tool.undo_retries)

    async def look_up(self) -> Found:
        """Run the lookup with the stored before-image, recording nothing. Raise `ApplicationError` if it fails."""
        view = await self.view()
        limit = self.tool.undo_timeout
        loop = asyncio.get_running_loop()
        attempt = Attempt(view.before if view else None, refuse_to_store, deadline(limit), loop)

        async def run_lookup(_: object) -> Found:
            try:
                return await self.toolbox.look_up(self.tool, self.call, attempt, limit=limit)
            except Exception as error:
                raise lookup_failed(error) from error

        result: Found = await _in_activity(run_lookup, None, 1)
        return result

    async def dies(self, point: Point, work: Callable[[], Coroutine[Any, Any, object]]) -> bool:
        """Run `work` with a crash injected at `point`. Return False if it finished without reaching that point."""
        self.toolbox.ledger.kill_at = point
        try:
            await work()
        except Killed:
            return True
        finally:
            self.toolbox.ledger.kill_at = self.toolbox.ledger.killed_at = None
        return False

    async def paused(self) -> tuple[Pause, asyncio.Task[StepAnswer]]:
        """Start an attempt and pause it just before it calls the tool."""
        pause = self.toolbox.ledger.pause = Pause()
        running = asyncio.create_task(self.attempt())
        reached = asyncio.create_task(pause.reached.wait())
        await asyncio.wait({running, reached}, return_when=asyncio.FIRST_COMPLETED)
        reached.cancel()
        self.toolbox.ledger.pause = None
        return pause, running

    async def view(self) -> EffectView | None:
        """Return the step's ledger record."""
        saga = await self.toolbox.ledger.show(self.toolbox.saga(self.order.saga))
        return next(iter(saga.effects), None) if saga else None

    async def state(self) -> RecordState | None:
        """Return the step's recorded state."""
        view = await self.view()
        return view.state if view else None

    async def land(self) -> None:
        """Expire the step's in-flight deadlines."""
        await self.toolbox.ledger.skip_flight(self.toolbox.saga(self.order.saga))

    def _address(self) -> dict[str, Any]:
        return self.order.model_dump(exclude={"request", "approval"})

    async def _until_final(self, attempt: Callable[[int], Coroutine[Any, Any, T]], retries: Retries) -> T:
        """Retry as Temporal would, but without waiting for in-flight deadlines."""
        wait = retries.first_wait
        for number in count(1):
            try:
                return await attempt(number)
            except ApplicationError as error:
                if error.non_retryable or number >= _MOST_ATTEMPTS:
                    raise
                if error.type == "InFlight":
                    await self.land()
                    continue
                max_wait = min(retries.longest_wait, _LONGEST_WAIT)
                await asyncio.sleep(min(error.next_retry_delay or wait, max_wait).total_seconds())
                wait *= 2
        raise AssertionError("unreachable")


def _generic(_: AnyTool, toolbox: StoppingToolbox) -> Any:
    return generic_settle_activity(toolbox)


async def _in_activity(function: Callable[[Any], Any], argument: BaseModel | None, number: int) -> Any:
    """Run a function as an activity attempt, in its own context as a worker would."""
    environment = ActivityEnvironment()
    info = environment.info
    started = info.scheduled_time + (number - 1) * _PACE
    environment.info = dataclasses.replace(info, attempt=number, started_time=started)
    return await asyncio.create_task(_awaited(environment, function, argument))


async def _awaited(environment: ActivityEnvironment, function: Any, argument: object) -> Any:
    return await environment.run(function, argument)


def _left(error: ApplicationError) -> RecordState | None:
    detail = next(iter(error.details), None)
    return detail.state if isinstance(detail, FailedAttempt) else None


_SKIP = (
    "with landed as (update rescind.effect set landing = '-infinity', landings = null, undo_landing = '-infinity'"
    " where saga = $1 returning 1) select jsonb_build_object('effects', count(*)) from landed"
)


class Killed(BaseException):
    """Simulates SIGKILL: the rest of the attempt does not run."""


class NoTestLedger(RescindError):
    """No usable test ledger is available."""


def stopping_bench(catalogue: Catalogue, dsn: str) -> StoppingToolbox:
    """Create a runtime sized for one check at a time."""
    return StoppingToolbox(catalogue, dsn, connections=4, threads=4)

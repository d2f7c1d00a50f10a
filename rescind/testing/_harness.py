"""One call of a tool in a saga of its own, driven by hand as a workflow and Temporal drive it."""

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
"""Between two attempts, whatever the tool says: nobody else has to be spared."""


_PACE = timedelta(seconds=5)
"""Between two attempts, as they are told: the waits between them are cut short here."""


_MOST_ATTEMPTS = 200


_FINAL = frozenset({RecordState.ABSENT, RecordState.UNDONE})


class Pause:
    """An attempt that stands still after it has begun; it goes on when `go_on` is set."""

    def __init__(self) -> None:
        self.reached = asyncio.Event()
        self.go_on = asyncio.Event()


class Point(Enum):
    """Where a worker dies, seen from the ledger."""

    BEGUN = auto()
    REMEMBERED = auto()
    ACTED = auto()
    UNDONE = auto()


class StoppingLedger(Ledger):
    """The real ledger, at whose statements the worker that uses it dies or stands still, once."""

    def __init__(self, dsn: str, *, connections: int) -> None:
        super().__init__(dsn, connections=connections)
        self.kill_at: Point | None = None
        self.killed_at: Point | None = None
        self.pause: Pause | None = None

    async def begin(self, at: EffectAddress, **rest: Any) -> Go | Replay | Busy | Refused:
        """Begin, and die or stand still before anything is called."""
        answer = await super().begin(at, **rest)
        if isinstance(answer, Go):
            self._reach(Point.BEGUN)
            await self._stand_still()
        return answer

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue) -> JsonValue:
        """Remember, and die before the call."""
        stored = await super().remember(at, attempt, before)
        self._reach(Point.REMEMBERED)
        return stored

    async def finish(self, at: EffectAddress, attempt: int, outcome: AttemptOutcome, **rest: Any) -> Finished:
        """Die before the report of an effect, or report."""
        self._require_alive()
        if outcome is AttemptOutcome.APPLIED:
            self._reach(Point.ACTED)
        return await super().finish(at, attempt, outcome, **rest)

    async def undo_finish(
        self,
        at: EffectAddress,
        attempt: int,
        outcome: UndoOutcome,
        restoration: JsonValue = None,
        error: str | None = None,
    ) -> RecordState:
        """Die before the report of an undo that succeeded, or report."""
        if outcome is UndoOutcome.UNDONE:
            self._reach(Point.UNDONE)
        return await super().undo_finish(at, attempt, outcome, restoration, error)

    async def skip_flight(self, saga: str) -> None:
        """Let so much time pass for this saga that nothing of it can be in flight any more."""
        try:
            await self._run(_SKIP, saga)
        except (LedgerUnavailable, LedgerNotInstalled):
            raise
        except LedgerError as error:
            raise NoTestLedger(
                f"a check moves the time of its ledger on, and this role may not: {error} Give it an "
                "administrator's connection string of a database that is there for tests"
            ) from error

    def _reach(self, point: Point) -> None:
        if self.kill_at is point:
            self.kill_at, self.killed_at = None, point
            self._require_alive()

    def _require_alive(self) -> None:
        """A worker that has died within its tool reports nothing of it either."""
        if self.killed_at:
            raise Killed(self.killed_at.name)

    async def _stand_still(self) -> None:
        pause, self.pause = self.pause, None
        if pause is not None:
            pause.reached.set()
            await pause.go_on.wait()


class StoppingToolbox(Toolbox):
    """The worker's side with such a ledger; here an attempt is never too late, since its clock stood still too.

    Attributes:
        answered: What a function of the tool has answered last, before it was written down.
    """

    answered: object = None

    async def _reached(self) -> Ledger:
        return await StoppingLedger(self._dsn, connections=self._connections).__aenter__()

    @property
    def ledger(self) -> StoppingLedger:
        """The open ledger."""
        opened = super().ledger
        assert isinstance(opened, StoppingLedger)  # noqa: S101  (it is the only kind that this opens)
        return opened

    async def run(
        self, function: Callable[[Any], Any], argument: object, attempt: Attempt, *, limit: timedelta
    ) -> Any:
        """Run a tool's function with all of its time left."""
        attempt.ends = max(attempt.ends, time.monotonic() + (limit + SLACK).total_seconds())
        self.answered = await super().run(function, argument, attempt, limit=limit)
        return self.answered


class TriedStep:
    """One call, with a key that no other has.

    Args:
        tool: The tool.
        toolbox: An open toolbox.
        request: What is asked for.
    """

    def __init__(self, tool: AnyTool, toolbox: StoppingToolbox, request: Request) -> None:
        self.tool, self.toolbox = tool, toolbox
        last = tool.name.rpartition(".")[2]
        self.order = ForwardOrder(
            saga=f"rescind-laws-{uuid.uuid4()}/run",
            epoch=0,
            step=f"{last}#1",
            seq=(1,),
            tool=tool.name,
            request=request.model_dump(mode="json"),
            approval=None if tool.is_reversible else "the check of the tool's laws",
        )
        self.call = call_of(tool, self.order.key, self.order.request)

    async def attempt(self, number: int = 1) -> StepAnswer:
        """One attempt of the forward activity.

        Raises:
            ApplicationError: It failed.
            Killed: The worker died in it.
        """
        answer: StepAnswer = await _in_activity(forward_activity(self.tool, self.toolbox), self.order, number)
        return answer

    async def attempts(self) -> StepAnswer:
        """Attempts as Temporal makes them.

        Raises:
            ApplicationError: The last one failed, and no other is made.
            Killed: The worker died in one.
        """
        return await self._until_final(self.attempt, self.tool.retries)

    async def do(self) -> StepAnswer:
        """Attempts until one succeeds or says that no other is made; settled where that leaves open what happened.

        Returns:
            What became of the step: applied, absent or in doubt.
        """
        try:
            return await self.attempts()
        except ApplicationError as error:
            if _left(error) in _FINAL:
                return StepAnswer(state=RecordState.ABSENT, why=error.message)
            settled = await self.settle()
            return settled.model_copy(update={"why": settled.why or error.message})

    async def settle(self) -> StepAnswer:
        """Fence the call, wait out what is in flight, and ask the lookup where there is one."""
        settling = settle_activity if self.tool.lookup else _generic
        order = UndoOrder(**self._address())
        activity = settling(self.tool, self.toolbox)

        async def attempt(number: int) -> StepAnswer:
            answer: StepAnswer = await _in_activity(activity, order, number)
            return answer

        return await self._until_final(attempt, self.tool.undo_retries)

    async def undo(self) -> Restoration:
        """Tries until one succeeds or the step is stuck.

        Raises:
            ApplicationError: Of type `Conflict` or `Stuck`; the step is stuck.
            Killed: The worker died in it.
        """
        activity = undo_activity(self.tool, self.toolbox)

        async def attempt(number: int) -> Restoration:
            answer: Restoration = await _in_activity(activity, UndoOrder(**self._address()), number)
            return answer

        return await self._until_final(attempt, self.tool.undo_retries)

    async def look_up(self) -> Found:
        """Ask the tool's lookup, with what the call remembered at hand; nothing is decided by it.

        Raises:
            ApplicationError: It failed.
        """
        view = await self.view()
        limit = self.tool.undo_timeout
        loop = asyncio.get_running_loop()
        attempt = Attempt(view.before if view else None, refuse_to_store, deadline(limit), loop)

        async def ask(_: object) -> Found:
            try:
                return await self.toolbox.look_up(self.tool, self.call, attempt, limit=limit)
            except Exception as error:
                raise lookup_failed(error) from error

        found: Found = await _in_activity(ask, None, 1)
        return found

    async def dies(self, point: Point, work: Callable[[], Coroutine[Any, Any, object]]) -> bool:
        """Let the worker die at a point of some work; False if it never came there, and the work was done."""
        self.toolbox.ledger.kill_at = point
        try:
            await work()
        except Killed:
            return True
        finally:
            self.toolbox.ledger.kill_at = self.toolbox.ledger.killed_at = None
        return False

    async def paused(self) -> tuple[Pause, asyncio.Task[StepAnswer]]:
        """An attempt that has begun and stands still before its call."""
        pause = self.toolbox.ledger.pause = Pause()
        running = asyncio.create_task(self.attempt())
        reached = asyncio.create_task(pause.reached.wait())
        await asyncio.wait({running, reached}, return_when=asyncio.FIRST_COMPLETED)
        reached.cancel()
        self.toolbox.ledger.pause = None
        return pause, running

    async def view(self) -> EffectView | None:
        """What is on record of the call."""
        saga = await self.toolbox.ledger.show(self.toolbox.saga(self.order.saga))
        return next(iter(saga.effects), None) if saga else None

    async def state(self) -> RecordState | None:
        """In which state the call is on record."""
        view = await self.view()
        return view.state if view else None

    async def land(self) -> None:
        """Let so much time pass that nothing is in flight any more."""
        await self.toolbox.ledger.skip_flight(self.toolbox.saga(self.order.saga))

    def _address(self) -> dict[str, Any]:
        return self.order.model_dump(exclude={"request", "approval"})

    async def _until_final(self, attempt: Callable[[int], Coroutine[Any, Any, T]], retries: Retries) -> T:
        """Try again as Temporal does, but for waiting for what is in flight: that is skipped."""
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
                longest = min(retries.longest_wait, _LONGEST_WAIT)
                await asyncio.sleep(min(error.next_retry_delay or wait, longest).total_seconds())
                wait *= 2
        raise AssertionError("count does not end")


def _generic(_: AnyTool, toolbox: StoppingToolbox) -> Any:
    return generic_settle_activity(toolbox)


async def _in_activity(function: Callable[[Any], Any], argument: BaseModel | None, number: int) -> Any:
    """Run a function as an activity's attempt, in a context of its own as on a worker."""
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
    """The worker is gone: nothing after this point is run, as after SIGKILL."""


class NoTestLedger(RescindError):
    """The check has no ledger of its own. Nothing was called."""


def stopping_bench(catalogue: Catalogue, dsn: str) -> StoppingToolbox:
    """A toolbox for one check at a time."""
    return StoppingToolbox(catalogue, dsn, connections=4, threads=4)

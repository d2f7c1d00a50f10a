"""Drives one step through the real activity wrappers without Temporal, and simulates worker crashes."""

from __future__ import annotations

import asyncio
import dataclasses
import time
import uuid
from collections.abc import Callable, Coroutine
from datetime import timedelta
from enum import Enum, auto
from functools import cached_property
from itertools import count
from typing import Any, TypeVar, Unpack

from pydantic import BaseModel, JsonValue
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind._core.contract._errors import RescindError
from rescind._core.contract._models import Request, Restoration
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool, Catalogue, Retries
from rescind._core.ledger._client import (
    BeginOptions,
    BeginResult,
    FinishOptions,
    StepStore,
    StoreWrapper,
)
from rescind._core.ledger._errors import LedgerNotInstalled, LedgerUnavailable
from rescind._core.protocol._payloads import FailedAttempt, ForwardInput, StepResult, UndoInput
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind._core.worker._attempt import AttemptContext, forbid_before_image, start_activity_state
from rescind._core.worker._failures import lookup_failed_error
from rescind._core.worker._forward import create_forward_activity
from rescind._core.worker._runtime import LookupResult, WorkerRuntime, compute_attempt_deadline
from rescind._core.worker._settle import create_generic_settle_activity, create_settle_activity
from rescind._core.worker._tool_values import build_tool_call
from rescind._core.worker._undo import create_undo_activity
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import (
    EffectAddress,
    EffectView,
    Finished,
    Go,
    LedgerError,
)

T = TypeVar("T")

_MAX_RETRY_INTERVAL = timedelta(seconds=1)
"""Caps the tool's retry interval, since tests need no backoff."""

_REPORTED_RETRY_INTERVAL = timedelta(seconds=5)
"""The interval between attempts as reported in activity info. The real waits are shorter."""

_MAX_ATTEMPTS = 200
_NO_EFFECT_STATES = frozenset({RecordState.ABSENT, RecordState.UNDONE})

_EXPIRE_IN_FLIGHT_SQL = (
    "with landed as (update rescind.effect set landing = '-infinity', landings = null, undo_landing = '-infinity'"
    " where saga = $1 returning 1) select jsonb_build_object('effects', count(*)) from landed"
)


class SimulatedCrash(BaseException):
    """Simulates SIGKILL: the rest of the attempt does not run."""


class NoTestLedger(RescindError):
    """No usable test ledger is available."""


class AttemptPause:
    """Holds a started attempt until `resume` is set."""

    def __init__(self) -> None:
        self.reached = asyncio.Event()
        self.resume = asyncio.Event()


class CrashPoint(Enum):
    """The ledger operation at which the worker crashes."""

    AFTER_BEGIN = auto()
    AFTER_BEFORE_IMAGE = auto()
    AFTER_CALL = auto()
    AFTER_UNDO = auto()


class CrashingStore(StoreWrapper):
    """Wraps a worker's store to crash or pause its caller once, at a chosen operation."""

    def __init__(self, inner: StepStore) -> None:
        super().__init__(inner)
        self.kill_at: CrashPoint | None = None
        self.killed_at: CrashPoint | None = None
        self.pause: AttemptPause | None = None

    async def begin(self, at: EffectAddress, **options: Unpack[BeginOptions]) -> BeginResult:
        """Record the attempt, then crash or pause if requested."""
        result = await self.inner.begin(at, **options)
        if isinstance(result, Go):
            self._crash_if_requested(CrashPoint.AFTER_BEGIN)
            await self._pause_if_requested()
        return result

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue, **options: Any) -> JsonValue:
        """Store the before-image, then crash if requested."""
        stored = await self.inner.remember(at, attempt, before, **options)
        self._crash_if_requested(CrashPoint.AFTER_BEFORE_IMAGE)
        return stored

    async def finish(
        self, at: EffectAddress, attempt: int, outcome: AttemptOutcome, **options: Unpack[FinishOptions]
    ) -> Finished:
        """Record the outcome, unless a crash is requested first."""
        self._require_alive()
        if outcome is AttemptOutcome.APPLIED:
            self._crash_if_requested(CrashPoint.AFTER_CALL)
        return await self.inner.finish(at, attempt, outcome, **options)

    async def undo_finish(
        self, at: EffectAddress, attempt: int, outcome: UndoOutcome, **options: Any
    ) -> RecordState:
        """Record the undo outcome, unless a crash is requested first."""
        if outcome is UndoOutcome.UNDONE:
            self._crash_if_requested(CrashPoint.AFTER_UNDO)
        return await self.inner.undo_finish(at, attempt, outcome, **options)

    def _crash_if_requested(self, point: CrashPoint) -> None:
        if self.kill_at is point:
            self.kill_at, self.killed_at = None, point
            self._require_alive()

    def _require_alive(self) -> None:
        """Keep a worker that crashed inside the tool from recording an outcome."""
        if self.killed_at:
            raise SimulatedCrash(self.killed_at.name)

    async def _pause_if_requested(self) -> None:
        pause, self.pause = self.pause, None
        if pause is not None:
            pause.reached.set()
            await pause.resume.wait()


class CrashingRuntime(WorkerRuntime):
    """A worker runtime that uses `CrashingStore`. Attempts never expire, as if a pause also stopped the clock.

    Attributes:
        last_result: The latest return value of a tool function, before serialization.
    """

    last_result: object = None

    @cached_property
    def crashes(self) -> CrashingStore:
        """The wrapper around the open ledger's store."""
        return CrashingStore(self.ledger.steps)

    @property
    def steps(self) -> StepStore:
        """See base class."""
        return self.crashes

    async def expire_in_flight(self, saga: str) -> None:
        """Expire the saga's in-flight deadlines instead of waiting for them."""
        try:
            await self.ledger._execute_with_retry(_EXPIRE_IN_FLIGHT_SQL, saga)  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (meant for this harness)
        except (LedgerUnavailable, LedgerNotInstalled):
            raise
        except LedgerError as error:
            raise NoTestLedger(
                f"Conformance checks must update ledger deadlines, but this role cannot: {error} "
                "Pass an administrator DSN for a test database"
            ) from error

    async def run_tool_function(
        self, function: Callable[[Any], Any], argument: object, attempt: AttemptContext, *, limit: timedelta
    ) -> Any:
        """Run a tool function with its full timeout."""
        deadline = time.monotonic() + (limit + ATTEMPT_OVERHEAD).total_seconds()
        attempt.deadline = max(attempt.deadline, deadline)
        self.last_result = await super().run_tool_function(function, argument, attempt, limit=limit)
        return self.last_result


class StepHarness:
    """Runs one step in its own saga. Methods raise `SimulatedCrash` at an injected crash."""

    def __init__(self, tool: AnyTool, runtime: CrashingRuntime, request: Request) -> None:
        self.tool, self.runtime = tool, runtime
        short_name = tool.name.rpartition(".")[2]
        self.params = ForwardInput(
            saga=f"rescind-laws-{uuid.uuid4()}/run",
            epoch=0,
            step=f"{short_name}#1",
            seq=(1,),
            tool=tool.name,
            request=request.model_dump(mode="json"),
            approval=None if tool.is_reversible else "conformance check",
        )
        self.call = build_tool_call(tool, self.params.key, self.params.request)

    async def run_attempt(self, number: int = 1) -> StepResult:
        """Run one attempt of the forward activity. Raise `ApplicationError` if it fails."""
        result: StepResult = await _run_as_activity(
            create_forward_activity(self.tool, self.runtime), self.params, number
        )
        return result

    async def run_with_retries(self) -> StepResult:
        """Retry the forward activity as Temporal would. Raise `ApplicationError` if the last attempt fails."""
        return await self._retry_until_final(self.run_attempt, self.tool.retries)

    async def run_and_settle(self) -> StepResult:
        """Run the step with retries and settle an unknown outcome. The result is applied, absent or in doubt."""
        try:
            return await self.run_with_retries()
        except ApplicationError as error:
            if _get_state_from_error(error) in _NO_EFFECT_STATES:
                return StepResult(state=RecordState.ABSENT, why=error.message)
            settled = await self.settle()
            return settled.model_copy(update={"why": settled.why or error.message})

    async def settle(self) -> StepResult:
        """Fence the step, expire in-flight attempts, and run the lookup if there is one."""
        if self.tool.lookup:
            activity = create_settle_activity(self.tool, self.runtime)
        else:
            activity = create_generic_settle_activity(self.runtime)
        params = UndoInput(**self._get_step_address())

        async def attempt(number: int) -> StepResult:
            result: StepResult = await _run_as_activity(activity, params, number)
            return result

        return await self._retry_until_final(attempt, self.tool.undo_retries)

    async def undo(self) -> Restoration:
        """Undo the step with retries. Raise `ApplicationError` of type `Conflict` or `Stuck` if it gets stuck."""
        activity = create_undo_activity(self.tool, self.runtime)

        async def attempt(number: int) -> Restoration:
            params = UndoInput(**self._get_step_address())
            result: Restoration = await _run_as_activity(activity, params, number)
            return result

        return await self._retry_until_final(attempt, self.tool.undo_retries)

    async def look_up(self) -> LookupResult:
        """Run the lookup with the stored before-image, recording nothing. Raise `ApplicationError` if it fails."""
        view = await self.get_record()
        limit = self.tool.undo_timeout
        loop = asyncio.get_running_loop()
        before = view.before if view else None
        attempt = AttemptContext(before, forbid_before_image, compute_attempt_deadline(limit), loop)

        async def run_lookup(_: object) -> LookupResult:
            try:
                return await self.runtime.run_lookup(self.tool, self.call, attempt, limit=limit)
            except Exception as error:
                raise lookup_failed_error(error) from error

        result: LookupResult = await _run_as_activity(run_lookup, None, 1)
        return result

    async def run_with_crash(
        self, point: CrashPoint, work: Callable[[], Coroutine[Any, Any, object]]
    ) -> bool:
        """Run `work` with a crash injected at `point`. Return False if it finished without reaching that point."""
        self.runtime.crashes.kill_at = point
        try:
            await work()
        except SimulatedCrash:
            return True
        finally:
            self.runtime.crashes.kill_at = self.runtime.crashes.killed_at = None
        return False

    async def start_paused(self) -> tuple[AttemptPause, asyncio.Task[StepResult]]:
        """Start an attempt and pause it just before it calls the tool."""
        pause = self.runtime.crashes.pause = AttemptPause()
        running = asyncio.create_task(self.run_attempt())
        reached = asyncio.create_task(pause.reached.wait())
        await asyncio.wait({running, reached}, return_when=asyncio.FIRST_COMPLETED)
        reached.cancel()
        self.runtime.crashes.pause = None
        return pause, running

    async def get_record(self) -> EffectView | None:
        """Return the step's ledger record."""
        saga = await self.runtime.ledger.show(self.runtime.ledger_saga_id(self.params.saga))
        return next(iter(saga.effects), None) if saga else None

    async def get_state(self) -> RecordState | None:
        """Return the step's recorded state."""
        view = await self.get_record()
        return view.state if view else None

    async def expire_in_flight(self) -> None:
        """Expire the step's in-flight deadlines."""
        await self.runtime.expire_in_flight(self.runtime.ledger_saga_id(self.params.saga))

    def _get_step_address(self) -> dict[str, Any]:
        return self.params.model_dump(exclude={"request", "approval"})

    async def _retry_until_final(
        self, attempt: Callable[[int], Coroutine[Any, Any, T]], retries: Retries
    ) -> T:
        """Retry as Temporal would, but without waiting for in-flight deadlines."""
        wait = retries.first_wait
        for number in count(1):
            try:
                return await attempt(number)
            except ApplicationError as error:
                if error.non_retryable or number >= _MAX_ATTEMPTS:
                    raise
                if error.type == "InFlight":
                    await self.expire_in_flight()
                    continue
                max_wait = min(retries.longest_wait, _MAX_RETRY_INTERVAL)
                await asyncio.sleep(min(error.next_retry_delay or wait, max_wait).total_seconds())
                wait *= 2
        raise AssertionError("unreachable")


async def _run_as_activity(function: Callable[[Any], Any], argument: BaseModel | None, number: int) -> Any:
    """Run a function as an activity attempt, in its own context as a worker would."""
    environment = ActivityEnvironment()
    info = environment.info
    started = info.scheduled_time + (number - 1) * _REPORTED_RETRY_INTERVAL
    environment.info = dataclasses.replace(info, attempt=number, started_time=started)
    return await asyncio.create_task(_run_in_activity_env(environment, function, argument))


async def _run_in_activity_env(environment: ActivityEnvironment, function: Any, argument: object) -> Any:
    start_activity_state()
    return await environment.run(function, argument)


def _get_state_from_error(error: ApplicationError) -> RecordState | None:
    detail = next(iter(error.details), None)
    return detail.state if isinstance(detail, FailedAttempt) else None


def create_crashing_runtime(catalogue: Catalogue, dsn: str) -> CrashingRuntime:
    """Create a runtime sized for one check at a time."""
    return CrashingRuntime(catalogue, dsn, connections=4, threads=4)

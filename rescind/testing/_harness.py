"""Drives one step through the real activity wrappers without Temporal, and simulates worker crashes.

A crash is an exception injected at an exact ledger statement, so a tool's `finally` blocks still run, unlike after
SIGKILL. Deadlines are advanced in SQL, which needs an administrator.
"""

import asyncio
import dataclasses
import inspect
import time
import uuid
from collections.abc import Callable, Coroutine
from contextlib import nullcontext, suppress
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from functools import cached_property
from itertools import count
from typing import Any

from pydantic import BaseModel, JsonValue
from temporalio.converter import PayloadConverter
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._errors import RescindError
from rescind._core.contract._models import Absent, Call, Receipt, Request, Restoration, Result
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool, Retries
from rescind._core.ledger._client import BeginResult
from rescind._core.ledger._errors import LedgerNotInstalled, LedgerUnavailable
from rescind._core.ledger._recovery import Claimed, Extent
from rescind._core.ledger._requests import BeginRequest, FinishRequest
from rescind._core.ledger._results import EffectAddress, Finished, Go
from rescind._core.ledger._values import resource_scope
from rescind._core.ledger._views import EffectView
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._payloads import FailedAttempt, ForwardInput, LateLook, StepResult, UndoInput
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind._core.worker.forward._forward import create_forward_activity
from rescind._core.worker.lookup._lookup import look_up
from rescind._core.worker.lookup._settle import create_generic_settle_activity, create_settle_activity
from rescind._core.worker.runtime._attempt import (
    AttemptContext,
    create_read_only_attempt,
    start_activity_state,
)
from rescind._core.worker.runtime._ledger import StepStore, WorkerLedger
from rescind._core.worker.runtime._runtime import (
    LookupResult,
    WorkerRuntime,
    compute_attempt_deadline,
    fault_injector,
)
from rescind._core.worker.runtime._tool_values import build_tool_call
from rescind._core.worker.undo._undo import create_undo_activity
from rescind.evidence import Unproven
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import LedgerError
from rescind.testing._lookup_watch import LookupWatch

_MAX_RETRY_INTERVAL = timedelta(seconds=1)
"""Caps the tool's retry interval, since tests need no backoff."""

_REPORTED_RETRY_INTERVAL = timedelta(seconds=5)
"""The interval between attempts as reported in activity info. The real waits are shorter."""

_SKIPPED_VERIFICATION = timedelta(days=365)
_DEFAULT_VERIFY_WITHIN = timedelta(minutes=1)
POLL_SECONDS = 0.1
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


class CrashingStore(StepStore):
    """A worker's store that crashes or pauses its caller once, at a chosen operation."""

    def __init__(self, ledger: WorkerLedger) -> None:
        super().__init__(ledger)
        self.kill_at: CrashPoint | None = None
        self.killed_at: CrashPoint | None = None
        self.pause: AttemptPause | None = None

    async def begin(self, at: EffectAddress, request: BeginRequest) -> BeginResult:
        """Record the attempt, then crash or pause if requested."""
        result = await super().begin(at, request)
        if isinstance(result, Go):
            self._crash_if_requested(CrashPoint.AFTER_BEGIN)
            await self._pause_if_requested()
        return result

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue, **options: Any) -> JsonValue:
        """Store the before-image, then crash if requested."""
        stored = await super().remember(at, attempt, before, **options)
        self._crash_if_requested(CrashPoint.AFTER_BEFORE_IMAGE)
        return stored

    async def finish(self, at: EffectAddress, attempt: int, request: FinishRequest) -> Finished:
        """Record the outcome, unless a crash is requested first."""
        self._require_alive()
        if request.outcome is AttemptOutcome.APPLIED:
            self._crash_if_requested(CrashPoint.AFTER_CALL)
        return await super().finish(at, attempt, request)

    async def record_fact(self, at: EffectAddress, name: str, value: JsonValue) -> RecordState:
        """Record a fact, unless it says that the compensation returned and a crash is requested first."""
        if name == "undo":
            self._crash_if_requested(CrashPoint.AFTER_UNDO)
        return await super().record_fact(at, name, value)

    async def undo_finish(
        self, at: EffectAddress, attempt: int, outcome: UndoOutcome, **options: Any
    ) -> RecordState:
        """Record the undo outcome, unless a crash is requested first."""
        if outcome is UndoOutcome.UNDONE:
            self._crash_if_requested(CrashPoint.AFTER_UNDO)
        return await super().undo_finish(at, attempt, outcome, **options)

    def _crash_if_requested(self, point: CrashPoint) -> None:
        if self.kill_at is point:
            self.kill_at = None
            self.killed_at = point
            self._require_alive()

    def _require_alive(self) -> None:
        """Keep a worker that crashed inside the tool from recording an outcome."""
        if self.killed_at:
            raise SimulatedCrash(self.killed_at.name)

    async def _pause_if_requested(self) -> None:
        pause = self.pause
        self.pause = None
        if pause is not None:
            pause.reached.set()
            await pause.resume.wait()


class CrashingRuntime(WorkerRuntime):
    """A worker runtime that uses `CrashingStore`. Attempts never expire, as if a pause also stopped the clock.

    Attributes:
        last_result: The latest result of a forward function, before serialization.
        converter: The payload converter of the activities.
        lookup_watch: Detects changes that the lookup makes.
        has_failed_verification: Whether the lookup has once kept finding an undone effect for the whole time
            allowed. Later steps skip that wait.
    """

    last_result: object = None
    converter: PayloadConverter = PayloadConverter.default
    lookup_watch: LookupWatch | None = None
    has_failed_verification = False
    can_alert = False

    @cached_property
    def crashes(self) -> CrashingStore:
        """The open ledger's store. It replaces the ordinary one, so that the ledger closes it."""
        store = self.ledger.steps = CrashingStore(self.ledger)
        return store

    @property
    def steps(self) -> StepStore:
        """See base class."""
        return self.crashes

    async def expire_in_flight(self, saga: str) -> None:
        """Expire the saga's in-flight deadlines instead of waiting for them."""
        try:
            await self.ledger._execute_with_retry(_EXPIRE_IN_FLIGHT_SQL, saga)  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (meant for this harness)
        except LedgerUnavailable, LedgerNotInstalled:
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
        result = await super().run_tool_function(function, argument, attempt, limit=limit)
        if isinstance(result, Result):
            self.last_result = result
        return result

    async def call_lookup(
        self, lookup: Callable[[Any], Any], call: Call[Any], attempt: AttemptContext, *, limit: timedelta
    ) -> Any:
        """Run a lookup, and note what it changes."""
        async with self.lookup_watch.around() if self.lookup_watch else nullcontext():
            return await super().call_lookup(lookup, call, attempt, limit=limit)


class StepHarness:
    """Runs one step in its own saga. Methods raise `SimulatedCrash` at an injected crash.

    Steps share resources and effect IDs in the ledger only if they have the same `scope`.

    Attributes:
        called_at: The monotonic time at which the forward function last returned.
        compensated_at: The same for the compensation.
        call_timeout: Replaces the tool's timeout.
    """

    def __init__(self, tool: AnyTool, runtime: CrashingRuntime, request: Request, *, scope: str = "") -> None:
        self.tool = tool
        self.runtime = runtime
        self.called_at: float | None = None
        self.compensated_at: float | None = None
        self.call_timeout: timedelta | None = None
        self._request = request
        self._scope = scope
        self._is_effect_unrecorded = self._has_undo_crashed = False
        self._skipped_time = timedelta(0)
        self._lost_request: Exception | None = None
        self._lost_response: Exception | None = None
        short_name = tool.name.rpartition(".")[2]
        self.params = ForwardInput(
            saga=f"rescind-laws-{uuid.uuid4()}/run",
            epoch=0,
            step=f"{short_name}#1",
            seq=(1,),
            tool=tool.name,
            request=_encode_request(tool, request, runtime.converter),
            approval=None if tool.is_reversible else "conformance check",
        )
        self.call = self._create_environment(1).run(
            build_tool_call, tool, self.params.key, self.params.request
        )

    def repeat(self) -> StepHarness:
        """Return a step of another saga with the same request."""
        return StepHarness(self.tool, self.runtime, self._request, scope=self._scope)

    async def run_attempt(self, number: int = 1) -> StepResult:
        """Run one attempt of the forward activity. Raise `ApplicationError` if it fails."""
        self._watch_next_lookup()
        result: StepResult = await self._run_as_activity(
            create_forward_activity(self.tool, self.runtime), self.params, number
        )
        return result

    async def lose_request(self) -> None:
        """Run a last attempt whose request does not arrive, and whose outcome is unknown."""
        self._lost_request = Unproven("the request was lost")
        with suppress(ApplicationError):
            await self.run_attempt()
        self._lost_request = None

    async def lose_response(self) -> None:
        """Run an attempt that takes effect and then raises."""
        self._lost_response = ConnectionError("the response was lost")
        with suppress(ApplicationError):
            await self.run_attempt()
        self._lost_response = None
        self._is_effect_unrecorded = True

    async def commit(self) -> None:
        """Commit the saga, whose step is applied."""
        await self.runtime.ledger.seal(self._saga_id, self.params.epoch, seal_digest([self.params.key]))
        await self.runtime.ledger.promote(self._saga_id)

    async def claim(self) -> None:
        """Take over the committed saga as `rescind undo` does, so that its step can be undone."""
        claim = await self.runtime.ledger.claim(self._saga_id, self.params.epoch, "check_tool", Extent.WHOLE)
        if isinstance(claim, Claimed):
            self.params = self.params.model_copy(update={"epoch": claim.epoch})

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
            result: StepResult = await self._run_as_activity(activity, params, number)
            return result

        return await self._retry_until_final(attempt, self.tool.undo_retries)

    async def undo(self) -> Restoration:
        """Undo the step with retries. Raise `ApplicationError` of type `Conflict` or `Stuck` if it gets stuck."""
        activity = create_undo_activity(self.tool, self.runtime)

        async def attempt(number: int) -> Restoration:
            params = UndoInput(**self._get_step_address(), late_look=LateLook.WAIT)
            result: Restoration = await self._run_as_activity(activity, params, number)
            return result

        return await self._retry_until_final(attempt, self.tool.undo_retries)

    async def look_up(self) -> LookupResult:
        """Run the lookup with the stored before-image, recording nothing. Raise `ApplicationError` if it fails."""
        self._watch_next_lookup()
        return await self._run_lookup()

    async def probe_lookup(self) -> None:
        """Run the lookup, if there is one, only to see whether it changes anything in this situation."""
        if self.tool.lookup:
            with suppress(ApplicationError):
                await self.look_up()

    async def poll_lookup(self, *, stale: type, until: float) -> tuple[LookupResult, float | None]:
        """Run the lookup until its result is not of the type `stale`, or the monotonic time `until` has passed.

        Returns:
            The last result, and the time at which the last lookup with a stale result started.
        """
        stale_at = None
        while True:
            started = time.monotonic()
            result = await self._run_lookup()
            if not isinstance(result, stale):
                return result, stale_at
            stale_at = started
            if started > until:
                return result, stale_at
            await asyncio.sleep(POLL_SECONDS)

    async def _run_lookup(self) -> LookupResult:
        view = await self.get_record()
        limit = self.tool.undo_timeout
        attempt = create_read_only_attempt(compute_attempt_deadline(limit), view.before if view else None)

        async def run_lookup(_: object) -> LookupResult:
            sighting = await look_up(self.tool, self.runtime, self.call, attempt, limit=limit)
            if sighting.error:
                raise ApplicationError(sighting.reason) from sighting.error
            return sighting.compare_with_baseline(self.tool).result

        result: LookupResult = await self._run_as_activity(run_lookup, None, 1)
        return result

    async def run_with_crash(
        self, point: CrashPoint, work: Callable[[], Coroutine[Any, Any, object]]
    ) -> bool:
        """Run `work` with a crash injected at `point`. Return False if it finished without reaching that point."""
        self.runtime.crashes.kill_at = point
        try:
            await work()
        except SimulatedCrash:
            self._is_effect_unrecorded = point is CrashPoint.AFTER_CALL
            self._has_undo_crashed |= point is CrashPoint.AFTER_UNDO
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
        saga = await self.runtime.ledger.show(self._saga_id)
        return next(iter(saga.effects), None) if saga else None

    async def get_state(self) -> RecordState | None:
        """Return the step's recorded state."""
        view = await self.get_record()
        return view.state if view else None

    async def expire_in_flight(self) -> None:
        """Expire the step's in-flight deadlines. Of `max_provider_delay`, wait only as much as the lookup needs."""
        is_awaited = self._is_effect_unrecorded
        self._is_effect_unrecorded = False
        if is_awaited and self.tool.lookup and self.tool.provider_delay and self.called_at:
            with suppress(ApplicationError):
                await self.poll_lookup(
                    stale=Absent, until=self.called_at + self.tool.provider_delay.total_seconds()
                )
            self._watch_next_lookup()
        await self.runtime.expire_in_flight(self._saga_id)

    @property
    def settling_seconds(self) -> float:
        """How long the declaration lets the provider complete an undo after the compensation has returned."""
        tool = self.tool
        if tool.verify_within is not None:
            return tool.verify_within.total_seconds()
        is_verified = tool.lookup and get_adapter(tool)
        return max(_DEFAULT_VERIFY_WITHIN, tool.late_for).total_seconds() if is_verified else 0

    @property
    def _saga_id(self) -> str:
        return self.runtime.ledger_saga_id(self.params.saga)

    def _watch_next_lookup(self) -> None:
        if watch := self.runtime.lookup_watch:
            watch.is_polling = False

    def _get_step_address(self) -> dict[str, Any]:
        return self.params.model_dump(exclude={"request", "approval"})

    async def _retry_until_final[T](
        self, attempt: Callable[[int], Coroutine[Any, Any, T]], retries: Retries
    ) -> T:
        """Retry as Temporal would, but without waiting for in-flight deadlines."""
        wait = retries.first_wait
        is_verifying = False
        self._watch_next_lookup()
        for number in count(1):
            try:
                return await attempt(number)
            except ApplicationError as error:
                self.runtime.has_failed_verification |= is_verifying and error.non_retryable
                is_verifying = error.type == "EffectRemains"
                if error.non_retryable or (number >= _MAX_ATTEMPTS and not is_verifying):
                    raise
                if is_verifying and self.runtime.has_failed_verification:
                    self._skipped_time += _SKIPPED_VERIFICATION
                    continue
                if error.type == "InFlight":
                    await self.expire_in_flight()
                    continue
                max_wait = min(retries.longest_wait, _MAX_RETRY_INTERVAL)
                await asyncio.sleep(min(error.next_retry_delay or wait, max_wait).total_seconds())
                wait = min(2 * wait, max_wait)
        raise AssertionError("unreachable")

    def _create_environment(self, number: int) -> ActivityEnvironment:
        environment = ActivityEnvironment()
        started = datetime.now(UTC) + self._skipped_time
        scheduled = started - (number - 1) * _REPORTED_RETRY_INTERVAL
        environment.info = dataclasses.replace(
            environment.info, attempt=number, scheduled_time=scheduled, started_time=started
        )
        if self.call_timeout:
            timeout = self.call_timeout + ATTEMPT_OVERHEAD
            environment.info = dataclasses.replace(environment.info, start_to_close_timeout=timeout)
        environment.payload_converter = self.runtime.converter
        return environment

    async def _run_as_activity(self, function: Any, argument: BaseModel | None, number: int) -> Any:
        """Run a function as an activity attempt, in its own context as a worker would."""

        async def run() -> Any:
            state = start_activity_state()
            state.can_be_late = False
            state.follows_hidden_undo = self._has_undo_crashed
            if isinstance(argument, UndoInput):  # a worker's interceptor does this, also before a settling
                state.origin = await self.runtime.fetch_origin(argument)
            resource_scope.set(self._scope)
            fault_injector.set(self._wrap_write)
            return await self._create_environment(number).run(function, argument)

        return await asyncio.create_task(run())

    def _wrap_write(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Wrap the forward function or the compensation. A synchronous function stays synchronous."""

        async def write(argument: object) -> object:
            self._before_write()
            return self._after_write(argument, await function(argument))

        def write_in_thread(argument: object) -> object:
            self._before_write()
            return self._after_write(argument, function(argument))

        return write if inspect.iscoroutinefunction(function) else write_in_thread

    def _before_write(self) -> None:
        self._watch_next_lookup()
        if self._lost_request:
            raise self._lost_request

    def _after_write(self, argument: object, result: object) -> object:
        if isinstance(argument, Receipt):
            self.compensated_at = time.monotonic()
            if self.settling_seconds and (watch := self.runtime.lookup_watch):
                watch.is_polling = True
        else:
            self.called_at = time.monotonic()
        if self._lost_response:
            raise self._lost_response
        return result


def _encode_request(tool: AnyTool, request: Request, converter: PayloadConverter) -> JsonValue:
    """Encode a request as a workflow would, which uses Temporal's converter for an activity's arguments."""
    adapter = get_adapter(tool)
    if adapter is None:
        return request.model_dump(mode="json")
    given = {name: getattr(request, name) for name in request.model_fields_set}
    args = list[object]()
    for item in adapter.signature.parameters.values():
        args += given.get(item.field, ()) if item.is_variadic else [given.get(item.field)]
    fields = adapter.signature.encode_arguments(args, converter) or {}
    return {name: value for name, value in fields.items() if name in given}


def _get_state_from_error(error: ApplicationError) -> RecordState | None:
    detail = next(iter(error.details), None)
    return detail.state if isinstance(detail, FailedAttempt) else None


def create_crashing_runtime(catalogue: Catalogue, dsn: str) -> CrashingRuntime:
    """Create a runtime sized for one check at a time."""
    return CrashingRuntime(catalogue, dsn, connections=4, threads=4)

"""A worker's ledger client, the store in which it records steps, and its memory of their attempts."""

import asyncio
import json
import logging
import time
import uuid
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, LiteralString

from pydantic import JsonValue
from temporalio import activity
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._client import (
    BeginResult,
    Ledger,
    UndoBeginResult,
)
from rescind._core.ledger._connection import ResultDecoder
from rescind._core.ledger._digests import KeyedDigests
from rescind._core.ledger._errors import (
    LedgerBehind,
    LedgerError,
    LedgerKeyUnavailable,
    LedgerUnavailable,
    SagaPurged,
)
from rescind._core.ledger._recovery import Claimed
from rescind._core.ledger._requests import BeginRequest, FinishRequest, SettleRequest, UndoBeginRequest
from rescind._core.ledger._restore_calls import ActivityAttempt, RestoredStep
from rescind._core.ledger._results import (
    Blocked,
    EffectAddress,
    Finished,
    Go,
    LedgerRefusal,
    Refusal,
    Wait,
)
from rescind._core.ledger._step_row import Fenced
from rescind._core.ledger._turnstile import LedgerBusy
from rescind._core.ledger._values import hash_text
from rescind._core.protocol._payloads import RESULT_VERSION_KEY, ForwardInput
from rescind._core.protocol._states import RecordState, UndoOutcome
from rescind._core.worker.runtime._attempt import Admission, RememberedAttempt, get_activity_state
from rescind._core.worker.runtime._failures import TooLate
from rescind._core.worker.runtime._outage_log import OutageLog
from rescind._core.worker.runtime._telemetry import ObservedLedger, WorkerMetrics
from rescind.evidence._classification import AttemptOutcome

_LOG = logging.getLogger(__name__)

_MAX_REMEMBERED_ATTEMPTS = 50_000

_MIN_ENCRYPTED_VERSION = 5
"""The lowest ledger version of a worker that may process a saga with encrypted steps."""

_VERSION_FUNCTIONS = frozenset({"serves", "version"})
"""Opening the client calls these, so they may run during a hold until it is connected."""

_UNHELD_FUNCTIONS = frozenset({"compare_sweep_count", "exchange_routes", "read_gauges", "record_task_queue"})
"""These decide nothing about a saga, so they may run on a ledger that was restored."""


class WorkerLedger(ObservedLedger):
    """The ledger client of a worker.

    If `StepStore` has a method for a call, such as `begin` or `finish`, make the call through `steps`. The inherited
    method lacks what the store adds, such as keyed digests and resending after an outage.

    Attributes:
        digests: Gives each digest the form in which it is stored.
        hold: Why the ledger has not passed the check for a restore, or None. Meanwhile, calls fail as in an outage.
            `_runtime.py` sets it at startup, and `plugin/_housekeeping.py` updates and clears it.
        outage_log: Where its outages are logged.
        steps: The store in which attempts are recorded.
    """

    def __init__(self, dsn: str, **options: Any) -> None:
        super().__init__(dsn, **options)
        self.digests = KeyedDigests(self)
        self.hold: str | None = None
        self.outage_log = OutageLog("The ledger")
        self._is_connected = False
        self.steps = StepStore(self, self._metrics)

    async def connect(self) -> None:
        """Open the client unless it is open. Unlike `async with`, this does not wait for an unreachable server."""
        if self._is_connected:
            return
        if self._metrics:
            self._metrics.set_gauges({"ledger_up": 0})
        await self._pool.probe()
        await self.__aenter__()
        self._is_connected = True

    async def _call_function[T](
        self, decoder: ResultDecoder[T], function: LiteralString, *values: object
    ) -> T:
        is_exempt = function in (_UNHELD_FUNCTIONS if self._is_connected else _VERSION_FUNCTIONS)
        try:
            if self.hold and not is_exempt:
                raise LedgerUnavailable(
                    f"This worker holds sagas until it has checked that the ledger was not restored. {self.hold}",
                    ran=False,
                )
            result = await super()._call_function(decoder, function, *values)
        except (LedgerUnavailable, LedgerBehind) as error:
            is_outage = not isinstance(error, LedgerBusy | LedgerKeyUnavailable)
            # The startup task logs a hold, which is an outage only once it delays a saga.
            if is_outage and (activity.in_activity() or not self.hold):
                self.outage_log.record_failure(error, function)
            raise
        self.outage_log.record_success(function)
        return result

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.steps.close()
        finally:
            await super().__aexit__(kind, error, trace)

    @property
    def has_keys(self) -> bool:
        """Whether payloads are encrypted, so that an attempt can fail on another worker for lack of a key."""
        return self._encryption.digest_key is not None

    @property
    def is_encrypting(self) -> bool:
        """Whether new records are encrypted and get keyed digests."""
        return self._encryption.is_enabled

    @property
    def last_outage(self) -> float:
        """The monotonic time at which a connection was last lost or restored."""
        return self._pool.last_outage

    async def wait_until_reachable(self, key: str) -> None:
        """Return once the database responds. A busy worker knows that already, and has no statement to spare."""
        if time.monotonic() - self._pool.last_response > TIMINGS.outage_grace_seconds:
            await self.digests.read_digests(key)

    async def claim(
        self, saga: str, *args: Any, agreed: str | None = None, **options: Any
    ) -> Claimed | LedgerRefusal | Blocked:
        """Claim a saga for an undo."""
        if agreed:  # the digest of the undo's approval, which must have its stored form
            _, _, name = saga.partition("/")
            agreed = await self.digests.match_approval_digest(f"{name}/undo", agreed)
        return await super().claim(saga, *args, agreed=agreed, **options)

    def key_fingerprint(self, fingerprint: str) -> str:
        """Return the stored form of a fingerprint. It keeps the prefix, which tells the ledger how to compare it."""
        prefix = fingerprint[: fingerprint.find(":") + 1]  # such as "effect:", or empty without a colon
        return prefix + self.digests.key_digest(fingerprint) if self.is_encrypting else fingerprint


class StepStore:
    """Records a worker's attempts. `Ledger` documents the calls.

    The store keys their digests, counts their outcomes and keeps them for `AttemptMemory`. It also resends outcomes, so
    that a database outage alone leaves no attempt with an unknown outcome, as long as the worker lives.
    """

    def __init__(self, ledger: WorkerLedger, metrics: WorkerMetrics | None = None) -> None:
        self._ledger = ledger
        self._metrics = metrics
        self._resends: dict[tuple[str, object], asyncio.Task[None]] = {}  # by effect key and write

    async def close(self) -> None:
        """Give the pending writes a last chance."""
        if tasks := list(self._resends.values()):
            await asyncio.wait(tasks, timeout=TIMINGS.outage_grace_seconds)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)

    async def begin(self, at: EffectAddress, request: BeginRequest) -> BeginResult:
        """Record an attempt. A step that was begun with a plain digest still matches."""
        ledger = self._ledger
        request = await self._key_digests(at, request)
        admission = await self._start_attempt(at, lambda call_id: ledger.begin(at, request, call_id=call_id))
        if isinstance(admission, Go):
            _remember_admission(at, admission, request)
        elif isinstance(admission, LedgerRefusal) and admission.why is Refusal.KEY_REUSED:
            # The request may be the same, and its stored digest made with a key that this worker lacks.
            ledger.digests.require_digest_key((await ledger.digests.read_digests(at.key))["request"])
        return admission

    async def _key_digests(self, at: EffectAddress, request: BeginRequest) -> BeginRequest:
        """Return the request with each digest in the form in which it is stored."""
        digests = self._ledger.digests
        if isinstance(request.approval, dict):
            matched = await digests.match_approval_digest(at.key, str(request.approval["digest"]))
            request = replace(request, approval={"digest": matched})
        if self._ledger.has_keys:  # an earlier attempt may have stored either form
            request = replace(request, other_digests=(request.digest, digests.key_digest(request.digest)))
        if self._ledger.is_encrypting:
            return replace(
                request, digest=digests.key_digest(request.digest), min_version=_MIN_ENCRYPTED_VERSION
            )
        return request

    async def remember(
        self,
        at: EffectAddress,
        attempt: int,
        before: JsonValue,
        *,
        fields: Iterable[str] = (),
        resources: Iterable[str] = (),
    ) -> JsonValue:
        """Store a before-image. In an outage, raise `TooLate`, because a tool stores its image before it acts."""
        try:
            kept = await self._ledger.remember(at, attempt, before, fields=fields, resources=resources)
        except LedgerUnavailable as error:
            raise TooLate(f"the before-image was not stored, so the call was not made: {error}") from error
        if admission := get_activity_state().memory.admission:
            admission.before = [kept]
        return kept

    async def finish(self, at: EffectAddress, attempt: int, request: FinishRequest) -> Finished:
        """Count and record an attempt's outcome."""
        if self._ledger.is_encrypting:
            request = self._key_outcome(request)
        if self._metrics:
            self._metrics.count_attempt("step_attempts", request.outcome.value)
        finished = await self._report(at.key, attempt, partial(self._ledger.finish, at, attempt, request))
        if request.outcome not in (AttemptOutcome.APPLIED, AttemptOutcome.UNKNOWN):  # it had no effect
            get_activity_state().memory.admission = None
        _remember_row(request.result, fingerprint=request.fingerprint)
        return finished

    def _key_outcome(self, request: FinishRequest) -> FinishRequest:
        """Return the request with keyed fingerprints, and with the digest of its encrypted result."""
        key_fingerprint = self._ledger.key_fingerprint
        facts = dict(request.facts or {})
        if "detected" in facts:
            facts["detected"] = key_fingerprint(str(facts["detected"]))
        if digest := self._digest_result(request.result):
            facts["result_digest"] = digest
        fingerprint = request.fingerprint and key_fingerprint(request.fingerprint)
        return replace(request, fingerprint=fingerprint, facts=facts or None)

    async def fence(self, at: EffectAddress, *, keeps_open: bool = False) -> Fenced:
        """Block new attempts, once this worker's outcomes of the earlier ones have arrived."""
        await self._wait_for_resends(at.key)
        fenced = await self._ledger.fence(at, keeps_open=keeps_open)
        _remember_row(fenced.result, version=fenced.version)
        return fenced

    async def settle(self, at: EffectAddress, request: SettleRequest) -> RecordState | Wait:
        """Record the lookup's verdict."""
        if request.fingerprint:
            request = replace(request, fingerprint=self._ledger.key_fingerprint(request.fingerprint))
        if request.verdict is RecordState.APPLIED and (digest := self._digest_result(request.result)):
            request = replace(request, facts=(request.facts or {}) | {"found_digest": digest})
        _remember_row(request.result, fingerprint=request.fingerprint)
        return await self._ledger.settle(at, request)

    async def find_undone_effect(
        self, at: EffectAddress, fingerprint: str, *, with_purged: bool
    ) -> str | None:
        """Return the saga that has compensated the effect with this plain fingerprint."""
        return await self._ledger.find_undone_effect(
            at, self._ledger.key_fingerprint(fingerprint), with_purged=with_purged
        )

    async def undo_begin(self, at: EffectAddress, request: UndoBeginRequest) -> UndoBeginResult:
        """Record an undo attempt."""
        return await self._start_attempt(
            at, lambda call_id: self._ledger.undo_begin(at, request, call_id=call_id)
        )

    async def undo_finish(
        self,
        at: EffectAddress,
        attempt: int,
        outcome: UndoOutcome,
        *,
        restoration: JsonValue = None,
        error: str | None = None,
    ) -> RecordState:
        """Count and record an undo attempt's outcome."""
        if self._metrics:
            self._metrics.count_attempt("compensation_attempts", outcome.value)
        write = partial(self._ledger.undo_finish, at, attempt, outcome, restoration, error)
        return await self._report(at.key, (attempt, outcome), write)

    async def record_fact(self, at: EffectAddress, name: str, value: JsonValue) -> RecordState:
        """Record a fact about an effect that is being undone."""
        write = partial(self._ledger.record_fact, at, name, value)
        return await self._report(at.key, (name, repr(value)), write)

    def _digest_result(self, result: JsonValue) -> str | None:
        """Let SQL recognize a late report of the effect that a lookup has found, although both are encrypted."""
        if result is None or not self._ledger.is_encrypting:
            return None
        return self._ledger.digests.key_digest(hash_text(json.dumps(result, sort_keys=True)))

    async def _start_attempt[T](self, at: EffectAddress, begin: Callable[[str], Awaitable[T]]) -> T:
        """Record an attempt under a unique ID, by which it is withdrawn if the response is lost."""
        call_id = uuid.uuid4().hex
        await self._wait_for_resends(at.key)
        try:
            return await begin(call_id)
        except LedgerUnavailable as error:
            if error.ran is not False and not isinstance(error, LedgerKeyUnavailable):
                self.resend_in_background(
                    at.key, call_id, partial(self._ledger.withdraw_attempt, at, call_id)
                )
            raise

    async def _report[T](self, key: str, write_id: object, write: Callable[[], Awaitable[T]]) -> T:
        """Make an idempotent write. In an outage, raise and keep resending it, once for each `write_id` of a key."""
        try:
            return await write()
        except LedgerUnavailable:
            self.resend_in_background(key, write_id, write)
            raise

    async def _wait_for_resends(self, key: str) -> None:
        """Hold back a call that would find an attempt unreported only because its report is still on the way."""
        if activity.in_activity() and activity.info().attempt > 1:
            # Another worker may have made the earlier attempt, and needs time after an outage to resend its report.
            await self._ledger.wait_until_reachable(key)
            await asyncio.sleep(
                max(0, self._ledger.last_outage + TIMINGS.outage_grace_seconds - time.monotonic())
            )
        tasks = [task for (effect_key, _), task in self._resends.items() if effect_key == key]
        if not tasks:
            return
        _, unsent = await asyncio.wait(tasks, timeout=TIMINGS.outage_grace_seconds)
        if unsent:
            error = LedgerUnavailable(
                "The ledger has not accepted the outcome of an earlier attempt yet. The statement was not sent and is "
                "safe to retry.",
                ran=False,
            )
            self._ledger.outage_log.record_failure(error, "finish")
            raise error

    def resend_in_background(
        self, key: str, write_id: object, write: Callable[[], Awaitable[object]]
    ) -> None:
        """Repeat a write to the ledger or Temporal. Meanwhile, the step with the effect key `key` has to wait."""
        if (key, write_id) not in self._resends:
            task = asyncio.ensure_future(_resend(key, write))
            self._resends[key, write_id] = task
            task.add_done_callback(lambda _: self._resends.pop((key, write_id)))


async def _resend(key: str, write: Callable[[], Awaitable[object]]) -> None:
    """Repeat an idempotent write until it succeeds."""
    while True:
        await asyncio.sleep(TIMINGS.ledger_resend_seconds)
        try:
            await write()
        except LedgerUnavailable:
            continue
        except RPCError as error:
            if error.status is not RPCStatusCode.INVALID_ARGUMENT:
                await asyncio.sleep(TIMINGS.in_flight_poll_seconds)
                continue
            _LOG.error("An alert about %s was not sent: %s", key, error)
        except LedgerError as error:
            _LOG.warning("The outcome of an attempt of %s stays unknown: %s", key, error)
        return


def _remember_admission(at: EffectAddress, admission: Go, request: BeginRequest) -> None:
    """Copy an admitted attempt into the activity's state, which `AttemptMemory` keeps."""
    step = RestoredStep(
        tool=request.tool,
        version=request.version,
        repeat=request.repeat,
        digest=request.digest,
        request=request.request,
        labels=request.labels,
        # A restored step may lack its resources, so it is undone on its own.
        origin=request.origin and {**request.origin, "concurrent_steps": None},
        attempt=admission.attempt,
    )
    before: list[JsonValue] = [] if admission.before is None else [admission.before]
    get_activity_state().memory.admission = Admission(
        address=at, step=step, before=before, deadline=time.monotonic() + request.ttl
    )


def _remember_row(result: JsonValue, *, version: int | None = None, fingerprint: str | None = None) -> None:
    """Keep the parts of a step's row that a failover repair cannot derive from its request and result.

    They reach the history as `StepResult.recorded`, so their names are a stored format.
    """
    memory = get_activity_state().memory
    result_version = result.get(RESULT_VERSION_KEY) if isinstance(result, dict) else None
    step_version: JsonValue
    # A result has a version of its own only if this worker's version did not begin the step.
    if memory.admission and not result_version:
        step_version = memory.admission.step.version
    else:
        step_version = version or memory.recorded.get("version")
    known: dict[str, JsonValue] = {
        "version": step_version,
        "result_version": result_version,
        # The ledger compares any other fingerprint together with the request's digest, which a repair lacks.
        "fingerprint": fingerprint if fingerprint and fingerprint.startswith("effect:") else None,
    }
    memory.recorded = {name: value for name, value in known.items() if value}


class AttemptMemory:
    """The forward attempts of one worker whose result is not known to be in Temporal's history."""

    def __init__(self) -> None:
        self._attempts: OrderedDict[RememberedAttempt, ActivityAttempt] = OrderedDict()

    @contextmanager
    def track(self, params: ForwardInput) -> Generator[None]:
        """Keep the current activity's attempt while the block runs, and afterwards until its result is safe."""
        info = activity.info()
        attempt = get_activity_state().memory
        self._attempts[attempt] = ActivityAttempt(params.saga, params.key, info.scheduled_time, info.attempt)
        if len(self._attempts) > _MAX_REMEMBERED_ATTEMPTS:
            self._attempts.popitem(last=False)
        try:
            yield
        finally:
            attempt.expires = time.monotonic() + TIMINGS.attempt_memory_seconds
        # After an error, the attempt is kept until it expires. A local activity's result is not safe yet either,
        # because it reaches the history only with its workflow task.
        if info.is_local:
            attempt.expires = time.monotonic() + TIMINGS.quick_step_memory_seconds
        else:
            self._attempts.pop(attempt, None)

    def forget_old_attempts(self) -> None:
        """Drop the attempts that ended long ago. Call this only while the ledger is known to be complete."""
        now = time.monotonic()
        for attempt in [attempt for attempt in self._attempts if attempt.expires < now]:
            del self._attempts[attempt]

    async def report(self, ledger: Ledger, namespace_id: str, repair: object) -> None:
        """Restore the admitted attempts and declare all attempts as known, once for each `repair`."""
        new = {attempt: known for attempt, known in self._attempts.items() if attempt.reported_for != repair}
        admissions = [attempt.admission for attempt in new if attempt.admission]
        states = await ledger.effect_states(admission.address.key for admission in admissions)
        for admission in admissions:
            if states.get(admission.address.key) in (None, RecordState.INTENDED, RecordState.ABSENT):
                admission.step.in_flight = max(0, admission.deadline - time.monotonic())
                with suppress(SagaPurged):
                    await ledger.restore_attempt(admission.address, admission.step, admission.before)
        await ledger.report_attempts(
            [known._replace(saga=f"{namespace_id}/{known.saga}") for known in new.values()]
        )
        for attempt in new:
            attempt.reported_for = repair

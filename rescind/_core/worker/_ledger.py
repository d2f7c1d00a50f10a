"""The ledger client of a worker: it keys digests, and completes the writes that a database outage interrupted."""

from __future__ import annotations

import asyncio
import hmac
import logging
import math
import time
import uuid
from collections import OrderedDict
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, replace
from types import TracebackType
from typing import Any, LiteralString, TypeVar, cast

from pydantic import JsonValue
from temporalio import activity, worker

from rescind._core._timings import TIMINGS
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._connection import ResultDecoder, object_decoder
from rescind._core.ledger._errors import LedgerError, LedgerKeyUnavailable, LedgerUnavailable, SagaPurged
from rescind._core.ledger._failover import ActivityAttempt, RestoredStep
from rescind._core.ledger._results import EffectAddress, Finished, GateAnswer, Go, Refusal
from rescind._core.ledger._results import LedgerRefusal as Refused
from rescind._core.ledger._values import JsonDocument
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker._existing_activities import ID_PREFIX
from rescind._core.worker._failures import TooLate
from rescind._core.worker._telemetry import ObservedLedger
from rescind.evidence._classification import AttemptOutcome

_MAX_ATTEMPTS = 50_000


@dataclass(slots=True)
class _Admission:
    """An attempt that the ledger allowed to make its call. `deadline` is monotonic."""

    address: EffectAddress
    step: RestoredStep
    before: list[JsonValue]
    deadline: float


@dataclass(slots=True, eq=False)
class _Attempt:
    identity: ActivityAttempt
    admission: _Admission | None = None
    expires: float = math.inf
    reported_for: object = None


_current_attempt: ContextVar[_Attempt | None] = ContextVar("rescind_remembered_attempt", default=None)


class RememberingLedger(Ledger):
    """Copies what an attempt writes to the ledger into the worker's `AttemptMemory`."""

    async def begin(self, at: EffectAddress, **options: Any) -> Any:
        """Record an attempt before it runs."""
        result = await super().begin(at, **options)
        if isinstance(result, Go) and (current := _current_attempt.get()):
            columns = {
                name: options.get(name)
                for name in ("tool", "version", "repeat", "digest", "request", "origin")
            }
            # A restored step may lack its resources, so it is undone on its own.
            if origin := columns["origin"]:
                columns["origin"] = {**origin, "concurrent_steps": None}
            step = RestoredStep.model_validate({**columns, "attempt": result.attempt})
            before: list[JsonValue] = [] if result.before is None else [result.before]
            current.admission = _Admission(at, step, before, time.monotonic() + options["ttl"])
        return result

    async def remember(self, at: EffectAddress, attempt: int, before: JsonValue, **options: Any) -> Any:
        """Store an attempt's before-image."""
        kept = await super().remember(at, attempt, before, **options)
        if (current := _current_attempt.get()) and current.admission:
            current.admission.before = [kept]
        return kept

    async def finish(
        self, at: EffectAddress, attempt: int, outcome: AttemptOutcome, **options: Any
    ) -> Finished:
        """Record an attempt's outcome."""
        finished = await super().finish(at, attempt, outcome, **options)
        had_no_effect = outcome not in (AttemptOutcome.APPLIED, AttemptOutcome.UNKNOWN)
        if had_no_effect and (current := _current_attempt.get()):
            current.admission = None
        return finished


class AttemptMemory(worker.Interceptor):
    """The forward attempts of one worker whose result is not known to be in Temporal's history."""

    def __init__(self) -> None:
        self._attempts: OrderedDict[_Attempt, None] = OrderedDict()

    def intercept_activity(
        self,
        next: worker.ActivityInboundInterceptor,  # noqa: A002  (Temporal's own parameter name)
    ) -> worker.ActivityInboundInterceptor:
        """Wrap the next activity interceptor."""
        return _RememberAttempts(next, self._attempts)

    def forget_old_attempts(self) -> None:
        """Drop the attempts that ended long ago. Call this only while the ledger is known to be complete."""
        now = time.monotonic()
        for attempt in [attempt for attempt in self._attempts if attempt.expires < now]:
            del self._attempts[attempt]

    async def report(self, ledger: Ledger, namespace_id: str, repair: object) -> None:
        """Restore the admitted attempts and declare all attempts as known, once for each `repair`."""
        new = [attempt for attempt in self._attempts if attempt.reported_for != repair]
        admissions = [attempt.admission for attempt in new if attempt.admission]
        states = await ledger.effect_states(admission.address.key for admission in admissions)
        for admission in admissions:
            if states.get(admission.address.key) in (None, RecordState.INTENDED, RecordState.ABSENT):
                admission.step.in_flight = max(0, admission.deadline - time.monotonic())
                with suppress(SagaPurged):
                    await ledger.restore_attempt(admission.address, admission.step, admission.before)
        identities = (attempt.identity for attempt in new)
        await ledger.report_attempts(
            [known._replace(saga=f"{namespace_id}/{known.saga}") for known in identities]
        )
        for attempt in new:
            attempt.reported_for = repair


class _RememberAttempts(worker.ActivityInboundInterceptor):
    def __init__(
        self, inbound: worker.ActivityInboundInterceptor, attempts: OrderedDict[_Attempt, None]
    ) -> None:
        super().__init__(inbound)
        self._attempts = attempts

    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        params = input.args[0] if input.args else None
        if not isinstance(params, ForwardInput) or not params.seq:
            return await super().execute_activity(input)
        info = activity.info()
        attempt = _Attempt(ActivityAttempt(params.saga, params.key, info.scheduled_time, info.attempt))
        _current_attempt.set(attempt)
        self._attempts[attempt] = None
        if len(self._attempts) > _MAX_ATTEMPTS:
            self._attempts.popitem(last=False)
        try:
            result = await super().execute_activity(input)
        finally:
            attempt.expires = time.monotonic() + TIMINGS.attempt_memory_seconds
        if info.is_local:
            attempt.expires = time.monotonic() + TIMINGS.quick_step_memory_seconds
        else:
            self._attempts.pop(attempt, None)
        return result


T = TypeVar("T")

_LOG = logging.getLogger(__name__)

_DECODE_DIGESTS: ResultDecoder[dict[str, str | None]] = object_decoder(dict[str, str | None])


_KEY_ID_SEPARATOR = "~"


class WorkerLedger(RememberingLedger, ObservedLedger):
    """Ensures that a database outage alone leaves no attempt with an unknown outcome, as long as the worker lives."""

    def __init__(self, dsn: str, **options: Any) -> None:
        super().__init__(dsn, **options)
        self._resends: dict[str, tuple[object, asyncio.Task[None]]] = {}

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if tasks := [task for _, task in self._resends.values()]:
            await asyncio.wait(tasks, timeout=TIMINGS.outage_grace_seconds)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        await super().__aexit__(kind, error, trace)

    @property
    def has_keys(self) -> bool:
        """Whether payloads are encrypted, so that an attempt can fail on another worker for lack of a key."""
        return self._encryption.digest_key is not None

    async def _call_function(self, decoder: ResultDecoder[T], function: LiteralString, *values: object) -> T:
        if function in ("begin", "undo_begin"):
            return await self._start_attempt(decoder, function, *values)
        if function == "fence":
            await self._wait_for_resends(values[2])
        try:
            return await super()._call_function(decoder, function, *values)
        except LedgerUnavailable as error:
            if function in ("finish", "undo_finish"):
                self._resend_in_background(function, *values)
            elif function == "remember":  # a tool stores its before-image before it acts
                raise TooLate(
                    f"the before-image was not stored, so the call was not made: {error}"
                ) from error
            raise

    async def _start_attempt(self, decoder: ResultDecoder[T], function: LiteralString, *values: object) -> T:
        """Record an attempt under a unique ID, by which it is withdrawn if the response is lost."""
        saga, _, key, *_ = values
        document, call_id = cast("JsonDocument", values[-1]), uuid.uuid4().hex
        options = replace(
            document, value={**cast("dict[str, JsonValue]", document.value), "call_id": call_id}
        )
        await self._wait_for_resends(key)
        try:
            return await super()._call_function(decoder, function, *values[:-1], options)
        except LedgerUnavailable as error:
            if error.ran is not False and not isinstance(error, LedgerKeyUnavailable):
                self._resend_in_background("withdraw_attempt", saga, key, call_id)
            raise

    async def _wait_for_resends(self, key: object) -> None:
        """Hold back a call that would find an attempt unreported only because its report is still on the way."""
        if activity.in_activity() and activity.info().attempt > 1:
            await self._read_digests(str(key))  # returns only when the database is back
            await asyncio.sleep(
                max(0, self._pool.last_outage + TIMINGS.outage_grace_seconds - time.monotonic())
            )
        tasks = [task for effect_key, task in self._resends.values() if effect_key == key]
        if tasks and (await asyncio.wait(tasks, timeout=TIMINGS.outage_grace_seconds))[1]:
            raise LedgerUnavailable(
                "The ledger has not accepted the outcome of an earlier attempt yet. The statement was not sent and is "
                "safe to retry.",
                ran=False,
            )

    def _resend_in_background(self, function: LiteralString, *values: object) -> None:
        """Repeat an idempotent write until it succeeds. Its values start with the saga, the key and the attempt."""
        name = repr((function, values[:4]))
        if name not in self._resends:
            task = asyncio.ensure_future(self._resend(function, *values))
            task.add_done_callback(lambda _: self._resends.pop(name))
            self._resends[name] = values[1], task

    async def _resend(self, function: LiteralString, *values: object) -> None:
        while True:
            await asyncio.sleep(TIMINGS.ledger_resend_seconds)
            try:
                await super()._call_function(bytes, function, *values)
            except LedgerUnavailable:
                continue
            except LedgerError as error:
                _LOG.warning("The outcome of an attempt of %s stays unknown: %s", values[1], error)
            return

    # Workflows compute plain digests, against which a reader of the ledger could test guessed requests.

    async def begin(self, at: EffectAddress, **options: Any) -> Any:
        """Record an attempt. A step that was begun with a plain digest still matches."""
        digest: str = options.pop("digest")
        approval: JsonValue = options.pop("approval", None)
        if isinstance(approval, dict):
            approval = {"digest": await self._match_approval_digest(at.key, str(approval["digest"]))}
        if self._encryption.digest_key:
            options["other_digests"] = (digest, self._key_digest(digest))
        if self._encryption.is_enabled:
            digest, options["min_version"] = self._key_digest(digest), 5
        admission = await super().begin(at, digest=digest, approval=approval, **options)
        if isinstance(admission, Refused) and admission.why is Refusal.KEY_REUSED:
            self._require_digest_key((await self._read_digests(at.key))["request"])
        return admission

    async def finish(self, *args: Any, fingerprint: str | None = None, **options: Any) -> Any:
        """Record an attempt's outcome."""
        if fingerprint and self._encryption.is_enabled:
            fingerprint = (ID_PREFIX if fingerprint.startswith(ID_PREFIX) else "") + self._key_digest(
                fingerprint
            )
        return await super().finish(*args, fingerprint=fingerprint, **options)

    async def ask(
        self, at: EffectAddress, *, digest: str, shown: JsonValue, **options: Any
    ) -> GateAnswer | Refused:
        """Record an approval request. Approvers get the plain digest from its encrypted details."""
        stored = await self._match_approval_digest(at.key, digest)
        if stored != digest and isinstance(shown, dict):
            shown = {**shown, "digest": digest}
        return await super().ask(at, digest=stored, shown=shown, **options)

    async def decide(self, at: EffectAddress, *, digest: str, **options: Any) -> GateAnswer | Refused:
        """Record an approver's decision."""
        return await super().decide(at, digest=await self._match_approval_digest(at.key, digest), **options)

    async def claim(self, saga: str, *args: Any, agreed: str | None = None, **options: Any) -> Any:
        """Claim a saga for an undo."""
        agreed = agreed and await self._match_approval_digest(f"{saga.partition('/')[2]}/undo", agreed)
        return await super().claim(saga, *args, agreed=agreed, **options)

    async def _match_approval_digest(self, key: str, digest: str) -> str:
        """Return the form of the digest that the stored approval request has, or that a new one gets."""
        stored, keyed = (await self._read_digests(key))["approval"], self._key_digest(digest)
        self._require_digest_key(stored)
        return keyed if stored == keyed or (self._encryption.is_enabled and stored != digest) else digest

    async def _read_digests(self, key: str) -> dict[str, str | None]:
        return await super()._call_function(_DECODE_DIGESTS, "stored_digests", key)

    def _key_digest(self, digest: str) -> str:
        """Return the digest's HMAC followed by a fingerprint of the key, or the digest itself if there is no key."""
        key = self._encryption.digest_key
        if key is None:
            return digest
        keyed, fingerprint = (
            hmac.digest(key, text.encode(), "sha256").hex() for text in (digest, "fingerprint")
        )
        return f"{keyed}{_KEY_ID_SEPARATOR}{fingerprint[:8]}"

    def _require_digest_key(self, stored: str | None) -> None:
        fingerprint = (stored or "").partition(_KEY_ID_SEPARATOR)[2]
        if fingerprint and not self._key_digest("").endswith(fingerprint):
            raise LedgerKeyUnavailable(
                "The step was recorded under a digest key that this worker does not have. No attempt was started. "
                "Restore the original `digest` entry in RESCIND_KEYS or RescindPlugin(keys=...).",
                ran=False,
            )

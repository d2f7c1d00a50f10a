"""Remembers a worker's unfinished attempts, so that a failover repair need not doubt them.

Temporal counts attempts, but cannot show whether one made its call or only failed to reach the ledger.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from pydantic import JsonValue
from temporalio import activity, worker

from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import EffectAddress, Finished, Go, Ledger, SagaPurged
from rescind.ledger._failover import ActivityAttempt, RestoredStep
from rescind.protocol._payloads import ForwardInput
from rescind.protocol._states import RecordState

_MAX_ATTEMPTS = 50_000

_KEEP_SECONDS = 300
"""How long an ended attempt is kept while the ledger is reachable. A forgotten attempt is doubted."""

_KEEP_QUICK_STEP_SECONDS = 60
"""The same for a successful quick step, whose request is not in the history."""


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
            attempt.expires = time.monotonic() + _KEEP_SECONDS
        if info.is_local:
            attempt.expires = time.monotonic() + _KEEP_QUICK_STEP_SECONDS
        else:
            self._attempts.pop(attempt, None)
        return result

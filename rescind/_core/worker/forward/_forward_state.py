"""Holds the facts of one attempt of a forward call, and writes them to the ledger."""

import functools
import math
import time
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta

import stamina
from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import TimeoutType

from rescind._core.adapters._activity_context import ProvidedKey
from rescind._core.adapters._lookup import Baseline, compute_checksum
from rescind._core.adapters._step_kind import TOOL_KIND, get_step_kind, has_no_key_lookup
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._results import Finished
from rescind._core.own_undo._opposite_steps import EarlierUndo
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.wire._request_log import NO_REQUESTS
from rescind._core.worker.coordination._isolation import store_before_image
from rescind._core.worker.coordination._step_notices import report_second_undo
from rescind._core.worker.lookup._call_failures import CallFailures
from rescind._core.worker.lookup._lookup import NO_SIGHTING
from rescind._core.worker.runtime import _existing_activities, _runtime
from rescind.evidence._classification import AttemptOutcome

retry_ledger_call = stamina.AsyncRetryingCaller(attempts=5, timeout=ATTEMPT_OVERHEAD).on(LedgerUnavailable)


class ForwardState:
    """What one attempt has learned so far. `ForwardAttempt` fills it in, and its outcome is recorded from it.

    After an error, `_forward_failures.py` also adds to `failures`.

    Attributes:
        attempt_number: The attempt's number in the ledger, or 0 until `begin` has admitted it.
        counted_attempts: How many of the step's attempts count towards `max_attempts`, including this one.
        max_attempts: The call's own limit, or else the tool's. It is infinite if there is none.
        is_intercepted: Whether the workflow called an `undoable` activity, which keeps Temporal's timeouts and errors.
        closes_at: The monotonic time of the call's Schedule-To-Close timeout.
        call_ends_at: The monotonic time of the call's own timeout. It is infinite until the call is made.
        request: The request as the ledger stores it, with its defaults.
        keys: The idempotency keys that the call was offered. Each notes whether it was read.
        requests: What the call has sent.
        doubtful_requests: The names of those requests whose effect Rescind does not track. The report lists them.
        request_reads: The fields of the request that the call has read.
        call_reads: The attributes of the `Call` that a `Tool` has read.
        needs_baseline: Whether the lookup does not search by key, and so must run before the first call.
        guessed_lookup: The checksum of a lookup without parameters that names the key, but lacks `lookup_by_key`.
        sighting: What the lookup found before the call.
        baseline: That result, if this is the first call.
        failures: What the step's earlier errors have shown.
        recorded_error: The latest of those errors, as `Type: message`.
        is_first_call: Whether no earlier attempt can have taken effect.
        repeats_found_effect: Whether the lookup has found the effect of an earlier attempt that may have completed.
        system: The name of the system on which the step acts.
        step_version: The tool's version at the step's first attempt.
        earlier_undo: An undo that this call may repeat, for the alert about a second one.
        workflow_deadline: The workflow's next timer or timeout. It is fetched only once the usual attempts are used up.
    """

    def __init__(self, tool: AnyTool, runtime: _runtime.WorkerRuntime, params: ForwardInput) -> None:
        self.tool = tool
        self.runtime = runtime
        self.params = params
        self.address = runtime.effect_address(params)
        self.kind = get_step_kind(tool)
        self.attempt_number = 0
        self.counted_attempts = 0
        limit = params.tries
        if limit is None:
            limit = 0 if tool.retriable else tool.retries.tries
        self.max_attempts = limit or math.inf  # as in Temporal, 0 means unlimited
        self.is_intercepted = self.kind.keeps_temporal_semantics and params.tries is not None
        self.closes_at = _existing_activities.compute_close_time() if params.has_total_timeout else math.inf
        self.request = params.request
        self.keys = list[ProvidedKey]()
        self.requests = NO_REQUESTS
        self.doubtful_requests: tuple[str, ...] = ()
        self.request_reads = set[str]()
        self.call_reads = set[str]()
        lookup = self.kind.lookup
        self.needs_baseline = lookup is not None and not lookup.is_keyed
        self.guessed_lookup = (
            lookup.checksum if lookup and lookup.is_keyed and not lookup.is_declared else None
        )
        self.sighting = NO_SIGHTING
        self.is_first_call = False
        self.repeats_found_effect = False
        self.baseline: Baseline | None = None
        self.failures = CallFailures()
        self.recorded_error: str | None = None
        self.workflow_deadline: datetime | None = None
        self.system: str | None = None
        self.step_version = tool.version
        self.call_ends_at = math.inf
        self.earlier_undo: EarlierUndo | None = None
        self._started = time.monotonic()

    @property
    def was_called(self) -> bool:
        """Whether this attempt has made the call."""
        return math.isfinite(self.call_ends_at)

    @property
    def seconds_left(self) -> float:
        """The time until the call's Schedule-To-Close timeout."""
        return self.closes_at - time.monotonic()

    @property
    def forbids_repeat(self) -> bool:
        """Whether the step declares `idempotent=False`."""
        return not self.kind.is_idempotent(self.tool)

    @property
    def own_retry_seconds(self) -> float:
        """For how much longer the call is retried before the step adopts what its lookup finds."""
        if self.sighting.is_complete or self.tool.undo_if_unsure:
            return 0
        seconds = self.failures.retry_seconds
        if self.workflow_deadline is None or self.failures.has_recurring_error:
            return seconds
        # Waiting out a wave of 503s only spares an alert, so it must leave as much time again for the later steps.
        halfway = (self.failures.since + self.workflow_deadline.timestamp()) / 2
        return min(seconds, halfway - activity.info().started_time.timestamp())

    def now(self) -> datetime:
        """Return the time by the clock of Temporal's server, which all workers share."""
        return activity.info().started_time + timedelta(seconds=time.monotonic() - self._started)

    def was_interrupted(self) -> bool:
        """Return whether the call could have stopped early for a cancellation, a worker's shutdown or its timeout."""
        return (
            activity.is_cancelled() or activity.is_worker_shutdown() or time.monotonic() >= self.call_ends_at
        )

    def has_timed_out(self) -> bool:
        """Return whether Temporal would have timed out the call, had it run outside a saga."""
        return self.is_intercepted and time.monotonic() >= self.call_ends_at

    def get_timeout_type(self) -> TimeoutType:
        """Return the timeout that Temporal would report for the call."""
        return TimeoutType.SCHEDULE_TO_CLOSE if self.seconds_left <= 0 else TimeoutType.START_TO_CLOSE

    async def store_before_image(self, before: JsonValue) -> JsonValue:
        """Store the step's before-image, and return the one that the ledger keeps."""
        return await store_before_image(
            self.runtime.steps,
            self.address,
            self.attempt_number,
            before,
            tool=self.tool,
            request=self.request,
            reads=self.request_reads,
        )

    async def extend_deadline(self, seconds: float, *, facts: dict[str, JsonValue] | None = None) -> None:
        """Record that the call can still take effect for this long, plus the provider's delay."""
        late = seconds + self.tool.late_for.total_seconds()
        await self.runtime.steps.finish(
            self.address, self.attempt_number, FinishRequest(AttemptOutcome.UNKNOWN, late=late, facts=facts)
        )

    async def record_outcome(self, request: FinishRequest) -> Finished:
        """Record the outcome, retrying while the ledger is unavailable. If this fails, the outcome stays unknown.

        The request gets the provider's delay, and the facts that every such outcome has.
        """
        facts = dict(request.facts or {})
        if request.outcome in (AttemptOutcome.APPLIED, AttemptOutcome.UNKNOWN):
            if self.earlier_undo:
                await report_second_undo(self.runtime, self.params, self.earlier_undo.step)
            facts |= self._describe_key_use(request.outcome)
        if self._must_record_absence(request.outcome):
            facts["was_absent"] = True
        request = replace(request, facts=facts or None, late=self.tool.late_for.total_seconds())
        report = functools.partial(self.runtime.steps.finish, self.address, self.attempt_number, request)
        with suppress(LedgerUnavailable):
            return await report()
        return await retry_ledger_call(report)

    def _must_record_absence(self, outcome: AttemptOutcome) -> bool:
        """Return whether this attempt's lookup shows that an upsert's record is new, and no baseline will keep that.

        The baseline of a failed attempt can be replaced, and a retry after an unknown outcome stores none.
        """
        now = self.sighting.now
        if not (self.tool.effect_id and now and now.lookup in ("absent", "empty")):
            return False
        if self.is_first_call:
            return outcome is not AttemptOutcome.APPLIED
        return self.sighting.before is not None and bool(self.sighting.before.was_down)

    def _describe_key_use(self, outcome: AttemptOutcome) -> dict[str, JsonValue]:
        """Return the facts that tell a later release's lookup by key whether it can see this step's calls.

        `_key_use.py` reads them, and its table says what a missing fact means. They are omitted where the step's origin
        already gives the answer, as with `lookup_by_key=True`. So `has_key` has three states: True, False and missing.
        """
        if not self.was_called:
            return self._describe_found_key(outcome)
        facts: dict[str, JsonValue] = {}
        has_returned = outcome is AttemptOutcome.APPLIED
        observed = self.sighting.now
        lacks_key_lookup = not observed.is_keyed if observed else has_no_key_lookup(self.tool)

        if "key" in self.call_reads or any(key.was_read for key in self.keys):
            if not self.is_first_call:  # a retry's key says nothing about the earlier calls
                return facts
            # If a call returned under a guessed lookup, the ledger infers its key from the lack of `is_keyless`.
            is_unanswered_guess = self.guessed_lookup and not has_returned
            if lacks_key_lookup or self.needs_baseline or is_unanswered_guess:
                facts["has_key"] = True
            return facts

        # The call has read no key.
        if not has_returned and self.kind.lookup and not has_no_key_lookup(self.tool):
            # It may have failed before the request that carries its key, so this is normally not recorded. Under a
            # guessed lookup the fact is harmless, because it only makes a different lookup doubt the call.
            if self.guessed_lookup and self.attempt_number == 1:
                facts["has_key"] = False
        elif lacks_key_lookup:
            facts["has_key"] = False
        elif self.kind is TOOL_KIND and self.tool.lookup:
            # A `Tool` takes no baseline that would show how its lookup searches, so the lookup's checksum is kept.
            facts["keyless_lookup"] = compute_checksum(self.tool.lookup)
        return facts

    def _describe_found_key(self, outcome: AttemptOutcome) -> dict[str, JsonValue]:
        """Return what the lookup has shown about the key of an earlier call, for an attempt that made no call."""
        facts: dict[str, JsonValue] = {}
        # An effect that is found by its key shows only that one call sent the key, so there must be just one.
        follows_single_call = self.counted_attempts == 2
        if self.sighting.proves_key and follows_single_call:
            facts["has_key"] = True
        elif outcome is AttemptOutcome.APPLIED and self.sighting.lacks_key:
            facts["has_key"] = False
        return facts

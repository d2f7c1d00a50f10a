"""Wraps a tool's forward activity: records the attempt, consults the lookup and calls the tool.

`ForwardAttempt.run` is the main path:

1. `_record_begin` records the attempt in the ledger, which admits it, rejects it or returns a stored result.
2. `_call_or_recover` takes a baseline if no earlier attempt can have acted. Otherwise it asks the lookup about the
   earlier attempts, and may adopt their result instead of calling.
3. `_call_forward` calls the tool.
4. `_forward_results.py` or `_forward_failures.py` records the outcome, from the facts in `ForwardState`.

The tool must never be called before the ledger has admitted the attempt. An admitted attempt counts as in flight until
its outcome is recorded, so an error that prevents the call must reach `record_failure` too. The error's class decides
what follows:

- `TooLate`: no call was made, and the attempt does not count towards the limit.
- `NothingHappened`: no call was made, but the attempt counts.
- `Unproven`: the outcome is unknown, so the step is settled next.

Two flags of the ledger's admission choose the path. `proven` means that no earlier attempt can have taken effect. `ask`
means that one may have, and that the lookup must run before the call is repeated.

A call that catches its cancellation at the timeout and returns may have done half of its work, so it has timed out. It
is retried if it is idempotent, and a lookup decides about it. If neither is possible, the step fails, and its
compensation gets the result. A return after a workflow's cancellation or a worker's shutdown counts, as in Temporal.

A tool's `check` runs after the attempt is recorded. Only then is it known whether an earlier attempt may have acted,
and the check must not mistake that attempt's effect for an obstacle. As a cost, a failed check consumes the step's
approval.
"""

import asyncio
import inspect
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from datetime import timedelta
from typing import Any, NamedTuple, assert_never

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError, TimeoutType

from rescind._core.adapters._activity_context import override_info
from rescind._core.adapters._declines import find_statuses
from rescind._core.adapters._lookup import Baseline, dump_baseline
from rescind._core.adapters._step_kind import (
    TOOL_KIND,
    can_duplicate,
    choose_repeat,
    get_step_kind,
    has_marker_lookup,
    has_state,
    is_remote_tool,
)
from rescind._core.contract._models import Applied, Call, Repeat, record_reads
from rescind._core.contract._resources import find_whole_object
from rescind._core.contract._sentences import RETRY_WAIT_PREFIX
from rescind._core.contract._serialization import request_digest
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool, get_activity_names
from rescind._core.ledger._client import BeginResult
from rescind._core.ledger._errors import LedgerError, LedgerUnavailable
from rescind._core.ledger._requests import BeginRequest, FinishRequest
from rescind._core.ledger._results import Busy, Go, LedgerRefusal, Replay, StepIsolation
from rescind._core.ledger._step_row import RecordedStep
from rescind._core.ledger._turnstile import Ticket
from rescind._core.own_undo._opposite_steps import find_earlier_undo
from rescind._core.protocol._evidence import Action, Declared, Facts, Finding, Stage, decide
from rescind._core.protocol._keys import approval_digest, parse_saga_id
from rescind._core.protocol._payloads import ForwardInput, StepResult, add_approval_reason
from rescind._core.protocol._states import RecordState
from rescind._core.wire._request_log import RequestLog
from rescind._core.wire._watching import watch_requests
from rescind._core.worker.coordination._isolation import admit_step
from rescind._core.worker.coordination._step_notices import (
    report_resent_request,
    report_second_effect,
    report_second_undo,
)
from rescind._core.worker.forward._forward_failures import record_failure
from rescind._core.worker.forward._forward_results import (
    AppliedCall,
    build_step_result,
    describe_applied,
    mark_failed,
    note_other_attempts,
    note_possible_duplicate,
    record_success,
)
from rescind._core.worker.forward._forward_state import ForwardState
from rescind._core.worker.forward._scheduled_calls import read_scheduled_call
from rescind._core.worker.internal._approvals import require_valid_approval
from rescind._core.worker.lookup._call_failures import CallFailures
from rescind._core.worker.lookup._fingerprints import identify_plainly
from rescind._core.worker.lookup._late_requests import compute_default_wait, describe_wait
from rescind._core.worker.lookup._lookup import (
    NO_SIGHTING,
    Sighting,
    compare_systems,
    doubt_if_taken,
    look_up,
    look_up_within,
    name_system,
    read_declaration,
)
from rescind._core.worker.lookup._outages import wait_for_lookup
from rescind._core.worker.runtime import _existing_activities, _failures, _runtime, _tool_values
from rescind._core.worker.runtime._admission import admit_attempt
from rescind._core.worker.runtime._application_calls import NO_THREAD_MESSAGE
from rescind._core.worker.runtime._attempt import (
    AttemptContext,
    CancellationRelay,
    counted_attempt_number,
    create_read_only_attempt,
    get_activity_state,
    watch_own_heartbeats,
)
from rescind._core.worker.runtime._deadlines import fetch_next_deadline
from rescind._core.worker.runtime._existing_activities import timeout_error
from rescind._core.worker.runtime._origin import build_origin
from rescind._core.worker.runtime._threads import hold_thread, keep_in_flight
from rescind._core.worker.runtime._tool_values import (
    add_defaults,
    run_precondition_check,
    serialize_result,
    to_unsent_error,
)
from rescind.evidence import NothingHappened, Refused, Unproven
from rescind.evidence._classification import AttemptOutcome

_FREE_LOOKUP_SECONDS = 1.0
"""A lookup before the call takes this much from the attempt's overhead, and the rest from the call's timeout."""

_SECOND_UNDO_MESSAGE = (
    "this call is the compensation of {}, which is already undone, so it was not made. Do not repeat it. If a second "
    "undo is harmless, declare undoes_remainder=True for that step"
)


def create_forward_activity(tool: AnyTool, runtime: _runtime.WorkerRuntime) -> Any:
    """Return the wrapper that is registered under the name of the tool's forward activity."""

    @activity.defn(name=get_activity_names(tool)["forward"])
    async def forward(params: ForwardInput) -> StepResult:
        attempt = ForwardAttempt(tool, runtime, params)
        return await _runtime.shield_attempt(attempt.run(), on_cancel=attempt.cancellation.on_cancel)

    return forward


class _ToolResult(NamedTuple):
    """A tool's result. `recovered` means that the lookup found it for an earlier attempt, and no call was made."""

    value: Any
    recovered: bool


class ForwardAttempt:
    """One attempt of a step's forward activity.

    `_RemoteAttempt` in `_remote_steps.py` is a subclass that makes no call. It overrides `_begin_and_execute` and
    `_execute_and_record`, takes its baseline with `_look_up_baseline` and `_to_baseline`, and sets its own `timeout`
    and `_baseline_ends_at`.

    Attributes:
        timeout: The time for the call. The wait for a thread shortens it.
        repeat: The rule by which the ledger admits a retry.
        cancellation: Passes the activity's cancellation on to the call.
    """

    def __init__(self, tool: AnyTool, runtime: _runtime.WorkerRuntime, params: ForwardInput) -> None:
        self.tool = tool
        self.runtime = runtime
        self.params = params
        self._state = ForwardState(tool, runtime, params)
        self.timeout = _runtime.get_call_timeout(tool)
        self._deadline = _runtime.compute_attempt_deadline(self.timeout)
        self._ticket = Ticket()
        self.repeat = choose_repeat(tool)
        # The other attempts whose outcome is unknown, once `_load_step` has read them.
        self._unknown_attempts = list[int]()
        self.cancellation = CancellationRelay(tool, params)
        # The call needs most of its Schedule-To-Close timeout, so only the first third may go to a failing lookup.
        total = activity.info().schedule_to_close_timeout or timedelta()
        self._baseline_ends_at = self._state.closes_at - 2 / 3 * total.total_seconds()
        # An error from before `begin`. It is raised only after `begin`, so that the ledger records it for an attempt.
        self._setup_error: Exception | None = None
        self._is_cut_short = False  # the call returned after its cancellation, and is undone with its result
        self._setup_seconds = 0.0  # how long the tool's `system` function took
        self._read_time = timedelta()  # how long the retry's lookup took, or the check once that has run

    @property
    def deadline(self) -> float:
        """The monotonic time by which the call must end.

        The ledger's deadline starts only when `begin` has got a connection, so that wait is added here too.
        """
        return self._deadline + (self._ticket.waited or 0)

    async def run(self) -> StepResult:
        """Record the attempt, call the tool and record the outcome."""
        call = await read_scheduled_call(self.tool, self.runtime, self.params)
        async with admit_attempt() as self._ticket:
            if self._state.is_intercepted:
                await self._raise_if_timed_out()
            if is_remote_tool(self.params.tool) and self.tool.lookup and activity.info().attempt > 1:
                # A remote step runs its lookup before `begin`. If the ledger is overloaded or unavailable, this read
                # ends the retry first, so that the provider is not queried again for every failed attempt.
                await self.runtime.ledger.fetch_step(self._state.address)
            await require_valid_approval(self.runtime, self.tool, self.params)
            async with self.runtime.reserve_thread(self.tool), self._hold_worker_thread():
                return await self._begin_and_execute(call)

    @asynccontextmanager
    async def _hold_worker_thread(self) -> AsyncGenerator[None]:
        """Queue for the worker's own executor first, so that a killed worker leaves no waiting call in doubt."""
        executor = self.runtime.worker_executor
        started = time.monotonic()
        if executor is None or inspect.iscoroutinefunction(self.tool.forward):
            yield
            return
        max_wait = min(self.timeout.total_seconds(), self._state.seconds_left)
        async with hold_thread(executor, max_wait) as is_held:
            # As in Temporal, the wait counts towards the call's timeout, and can use up an attempt.
            left = self.timeout - timedelta(seconds=time.monotonic() - started)
            if is_held and left > timedelta():
                self.timeout = left
            else:
                self._setup_error = NothingHappened(NO_THREAD_MESSAGE)
            yield

    async def _raise_if_timed_out(self) -> None:
        """Fail as Temporal would if the call has run out of time, or its last allowed attempt never reported."""
        if self._state.seconds_left <= 0:
            cause = await _existing_activities.fetch_previous_error()
            raise timeout_error(TimeoutType.SCHEDULE_TO_CLOSE, None, cause=cause)
        allowed = 1 if self.repeat is Repeat.NEVER else self._state.max_attempts
        if counted_attempt_number() <= allowed:
            return
        recorded = await self.runtime.ledger.fetch_step(self._state.address)
        if recorded is None or recorded.state is not RecordState.INTENDED:
            return
        if recorded.unproven and recorded.tries >= allowed:
            raise await _existing_activities.fetch_unreported_failure(self.params)

    async def _begin_and_execute(self, call: Call[Any]) -> StepResult:
        await self._name_system(call)
        admission = await self._record_begin(call)
        match admission:
            case Replay():
                stored = serialize_result(self.tool, admission.result, stored=True)
                replayed = build_step_result(self._state, stored, undone_by=admission.undone_by)
                replayed = await note_other_attempts(self._state, replayed)
                return await note_possible_duplicate(self._state, replayed)
            case Busy():
                raise _failures.attempt_in_flight_error(admission.wait)
            case LedgerRefusal():
                raise _failures.ledger_rejection_error(admission, self.params.step)
            case Go():
                self._state.attempt_number = admission.attempt
                self._state.counted_attempts = admission.tries
                await self._refuse_unsafe_call()
                if skipped := await self._prevent_second_undo(admission):
                    return skipped
                return await self._execute_and_record(call, admission)
        assert_never(admission)

    async def _refuse_unsafe_call(self) -> None:
        """Fail the attempt for a mistake in the declaration that only this worker, or only the arguments, can show."""
        problem = get_step_kind(self.tool).missing_instance or find_whole_object(
            self.tool, self._state.request
        )
        if problem:
            error = Refused(f"the call was not made, because {problem}")
            await record_failure(self._state, error, create_read_only_attempt(self.deadline))

    async def _prevent_second_undo(self, admission: Go) -> StepResult | None:
        """Skip or reject a call that would compensate a step that is already undone. Return None to make the call.

        For example, the workflow calls `refund` as a step after a rollback has refunded the payment. If the match is
        uncertain, or an earlier attempt may have acted, the call is made and an operator is alerted.
        """
        if self.tool.is_reversible:  # only an irreversible tool counts as another step's compensation
            return None
        attempt = create_read_only_attempt(self.deadline)
        is_remote = is_remote_tool(self.params.tool)
        try:
            earlier = await find_earlier_undo(self.runtime, self.params, self._state.request)
        except _failures.TooLate as error:
            await record_failure(self._state, error, attempt)
        if earlier is None:
            return None
        if earlier.is_certain and admission.proven:
            # An `except` clause after a savepoint expects its refund to return, as any call to a compensation does.
            is_same_saga = earlier.step.saga == self._state.address.saga
            if is_same_saga and (self._state.is_intercepted or is_remote):
                nothing = serialize_result(self.tool, self.tool.result_type(changed=False))
                return await record_success(
                    self._state,
                    AppliedCall(nothing, changed=False, recovered=False, fingerprint=None, facts=None),
                )
            await record_failure(self._state, Refused(_SECOND_UNDO_MESSAGE.format(earlier.step.key)), attempt)
        # A call that the provider declines needs no alert, so `ForwardState.record_outcome` normally sends the alert.
        # That misses a remote call, and a last attempt whose worker dies and whose effect the lookup then finds.
        is_last_attempt = admission.tries >= self._state.max_attempts
        if is_remote or (self.tool.lookup and is_last_attempt):
            await report_second_undo(self.runtime, self.params, earlier.step)
        self._state.earlier_undo = earlier
        return None

    async def _name_system(self, call: Call[Any]) -> None:
        """Name the system for `begin` to record. An error is raised afterwards, so that it counts as an attempt."""
        if self.tool.system is None or self._setup_error:
            return
        attempt = create_read_only_attempt(self.deadline)
        started = time.monotonic()
        try:
            self._state.system = await name_system(
                self.tool, self.runtime, call, attempt, limit=self.timeout / 2
            )
        except Exception as error:  # noqa: BLE001  (any error prevents the call)
            self._setup_error = to_unsent_error(self.tool, error)
        self._setup_seconds = time.monotonic() - started

    async def _record_begin(self, call: Call[Any]) -> Go | Replay | Busy | LedgerRefusal:
        """Record the attempt, with all that another workflow would need to undo it. Return the ledger's answer."""
        params = self.params
        self._state.request = add_defaults(self.tool, params, call)
        false_renames = _tool_values.find_false_renames(self.tool, self._state.request)
        needs_version_5 = parse_saga_id(params.saga).key or is_remote_tool(params.tool)

        async def begin(isolation: StepIsolation) -> BeginResult:
            return await self.runtime.steps.begin(
                self._state.address,
                BeginRequest(
                    tool=self.tool.name,
                    version=self.tool.version,
                    repeat=self.repeat,
                    digest=request_digest(self.tool.name, params.request),
                    request=self._state.request,
                    ttl=(self.timeout + ATTEMPT_OVERHEAD + self.tool.late_for).total_seconds(),
                    owner=activity.info().workflow_run_id or "",
                    approval=self._get_approval(),
                    origin=build_origin(
                        self.tool,
                        may_duplicate=can_duplicate(self.tool, self.repeat),
                        concurrent_steps=params.concurrent_steps,
                        system=self._state.system,
                        sensitive=params.sensitive,
                        request=self._state.request,
                        false_renames=false_renames,
                        guessed_lookup=self._state.guessed_lookup,
                    ).model_dump(mode="json"),
                    min_version=5 if needs_version_5 else None,
                    activity_attempt=activity.info().attempt,
                    equal_steps=params.equal_steps,
                    rejects_equal_call=self._must_reject_equal_call(),
                    waits_on_failure=params.waits_on_failure,
                    isolation=isolation,
                    labels=params.labels,
                ),
            )

        with _failures.fail_on_takeover():
            return await admit_step(self.runtime, self.tool, params, self._state.request, begin)

    def _must_reject_equal_call(self) -> bool:
        """Return whether nothing could take this call back, and nobody has allowed a repeat."""
        if self.tool.allow_repeats or self.params.asked or self.params.is_resumed:
            return False
        return not self.tool.is_reversible or self.tool.stands(self._state.request)

    def _get_approval(self) -> JsonValue:
        """Return the pre-approval, or the digest of the approval request if one was made."""
        params = self.params
        if not params.asked:
            return params.approval
        request = add_approval_reason(params.request, params.approval)
        return {"digest": approval_digest(self.tool.name, request, params.key)}

    async def _execute_and_record(self, call: Call[Any], admission: Go) -> StepResult:
        """Obtain the result of an admitted attempt, and record its success or failure."""
        get_activity_state().recorded_attempts = admission.tries
        loop = asyncio.get_running_loop()
        attempt = AttemptContext(
            before=admission.before,
            store_before_image=self._state.store_before_image,
            deadline=self.deadline,
            loop=loop,
            provided_keys=self._state.keys,
        )
        try:
            self._require_attempts_left()
            result, recovered = await self._call_or_recover(call, attempt, admission)
            has_timed_out = self._state.has_timed_out()  # a synchronous activity cannot be stopped in time
            applied = await describe_applied(self._state, call, attempt, result, recovered=recovered)
        except Exception as error:  # noqa: BLE001  (every tool error is classified, recorded and re-raised)
            await record_failure(self._state, error, attempt, call=call)
        if not recovered and self._is_second_effect(call, result):
            await report_second_effect(self.runtime, self.params)
        if self._state.forbids_repeat and (resent := self._state.requests.find_resent_write()):
            await report_resent_request(self.runtime, self.params, resent)
            self._state.doubtful_requests = resent.names
        step_result = await record_success(
            self._state, mark_failed(applied) if self._is_cut_short else applied
        )
        if self._state.doubtful_requests:
            step_result = step_result.model_copy(update={"requests": self._state.doubtful_requests})
        # Temporal would have timed out a call that returned late. Its recorded result is still used if a retry or a
        # lookup could have recovered it. Otherwise the step fails with the timeout, although its effect is recorded.
        is_unrecoverable = has_timed_out and self._is_last_attempt and self.tool.lookup is None
        if self._is_cut_short or is_unrecoverable:
            cause = await _existing_activities.fetch_previous_error()
            raise timeout_error(self._state.get_timeout_type(), RecordState.APPLIED, cause=cause)
        return step_result

    @property
    def _is_last_attempt(self) -> bool:
        return self._state.counted_attempts >= self._state.max_attempts or self._state.seconds_left <= 0

    def _note_found_id(self, call: Call[Any]) -> None:
        """Keep the ID of an effect that the lookup found by key, because a later retry's lookup may fail."""
        sighting = self._state.sighting
        found = sighting.result
        if not (self._state.kind.lookup and sighting.is_found_by_key and isinstance(found, Applied)):
            return
        if found.partial and not (self.tool.effect_id or isinstance(found.result.value, str)):
            return  # a number may count the work that is done so far
        if found_id := identify_plainly(self.tool, call.request, found.result):
            self._state.failures = self._state.failures.model_copy(update={"found_id": found_id})

    def _is_second_effect(self, call: Call[Any], result: Any) -> bool:
        """Return whether a retry has returned another ID than the lookup found, as after its key has expired."""
        found_id = self._state.failures.found_id
        if found_id is None or self._state.is_first_call:
            return False
        return identify_plainly(self.tool, call.request, result) not in (None, found_id)

    async def _call_or_recover(self, call: Call[Any], attempt: AttemptContext, admission: Go) -> _ToolResult:
        """Call the tool, unless the lookup finds the result of an earlier attempt and the step adopts it."""
        get_activity_state().approved_reason = self.params.approval if self.params.asked else None
        if self._setup_error:
            raise self._setup_error
        reads_started = time.monotonic() - self._setup_seconds
        lookup_limit = self.timeout - timedelta(seconds=self._setup_seconds)
        try:
            if admission.proven:
                self._state.is_first_call = True
                await self._take_baseline(call, attempt, lookup_limit / 2)
            else:
                call = await self._load_first_call(attempt) or call
                self._state.sighting = await self._look_up_earlier_attempts(
                    call, attempt, lookup_limit, is_required=admission.ask
                )
        except LedgerUnavailable as error:
            raise _failures.TooLate(f"the ledger is unavailable, so the call was not made: {error}") from None

        has_no_effect_yet = admission.proven  # the tool's `check` runs only if this ends up true
        if not admission.proven:
            sighting = self._state.sighting
            if await self._should_adopt(sighting, admission) and isinstance(sighting.result, Applied):
                await self._state.failures.report_adoption(self.runtime, self.params, sighting)
                return _ToolResult(sighting.result.result, recovered=True)
            self._note_found_id(call)
            self._state.repeats_found_effect = (
                sighting.finding is Finding.OWN_EFFECT and not self._state.failures.has_stopped_early
            )
            has_no_effect_yet = admission.ask and sighting.finding is Finding.NOTHING
            # Only with `ask` does the ledger hold back the next attempt until this one's deadline. Without it, a call
            # with a new deadline could overlap that attempt.
            if admission.ask and self._was_read_slow(attempt, self.timeout):
                await self._begin_again(call, attempt)
                reads_started = time.monotonic()

        limit = self._compute_call_limit(attempt, reads_started)
        if has_no_effect_yet and self.tool.check:
            limit = await self._check_precondition(call, attempt, limit)
        try:
            result = await self._call_forward(call, attempt, limit)
        except TimeoutError as error:
            if not _runtime.is_late_return(error) or self._can_check_late_return():
                raise
            self._is_cut_short = True
            result = _runtime.get_late_result(error)
        return _ToolResult(result, recovered=False)

    def _can_check_late_return(self) -> bool:
        """Return whether a retry can finish a call that returned after its cancellation, or a lookup can judge it."""
        if has_marker_lookup(
            self.tool
        ):  # both would only find the marker that was committed with half of the work
            return False
        if self.tool.lookup and not has_state(self.tool):
            return True
        return self._state.kind.is_idempotent(self.tool) and not self._is_last_attempt

    def _compute_call_limit(self, attempt: AttemptContext, reads_started: float) -> timedelta:
        """Return the call's timeout less the time of the reads before it, but at least half of that timeout.

        Raises:
            NothingHappened: After a slow lookup, even that half would end after the attempt's deadline.
        """
        lookup_time = timedelta(seconds=max(0, time.monotonic() - reads_started - _FREE_LOOKUP_SECONDS))
        limit = max(self.timeout - lookup_time, self.timeout / 2)
        if lookup_time > self.timeout / 2 and self._was_read_slow(attempt, limit):
            raise self._build_slow_read_error("lookup")
        return limit

    async def _check_precondition(
        self, call: Call[Any], attempt: AttemptContext, limit: timedelta
    ) -> timedelta:
        """Run the tool's `check`, and return how much of `limit` is left for the call."""
        self._read_time = await run_precondition_check(self.tool, self.runtime, call, attempt, limit=limit)
        left = limit - self._read_time
        if self._was_read_slow(attempt, max(left, timedelta())) or left <= timedelta():
            raise self._build_slow_read_error("precondition check")
        return left

    async def _take_baseline(self, call: Call[Any], attempt: AttemptContext, limit: timedelta) -> None:
        """Run a lookup that does not search by key before the call, and store what it finds as the before-image."""
        state = self._state
        sighting = await self._look_up_baseline(call, attempt, limit)
        if sighting is None:
            return
        state.baseline = await self._to_baseline(sighting)
        if state.attempt_number > 1:
            await self._load_step()
            state.baseline = state.baseline.compare_with_first(state.failures.baseline or state.baseline)
        attempt.before = await attempt.store_before_image(dump_baseline(state.baseline))

    async def _look_up_baseline(
        self, call: Call[Any], attempt: AttemptContext, limit: timedelta
    ) -> Sighting | None:
        """Return what the lookup finds before the call, or None if the step needs no baseline."""
        if not self._state.needs_baseline:
            return None
        self._state.sighting = await look_up_within(
            self.tool, self.runtime, call, attempt, limit=min(limit, self.tool.undo_timeout)
        )
        return self._state.sighting

    async def _to_baseline(self, sighting: Sighting) -> Baseline:
        """Return the baseline for a sighting. A lookup that fails delays the call, but does not prevent it."""
        if sighting.error and time.monotonic() < self._baseline_ends_at:
            await wait_for_lookup(
                self.tool, self.runtime, self._state.address, sighting.error, is_optional=True
            )
        checksum = self._state.kind.lookup.checksum if self._state.kind.lookup else None
        # "Not found", as for a folder that the call is about to create, is no outage.
        is_missing = isinstance(sighting.error, FileNotFoundError) or 404 in find_statuses(sighting.error)
        was_down = sighting.error is not None and not is_missing
        return sighting.now or Baseline(lookup="unavailable", checksum=checksum, was_down=was_down or None)

    def _was_read_slow(self, attempt: AttemptContext, limit: timedelta) -> bool:
        """Return whether the tool's own lookup or check, and not the ledger, has left too little time for the call."""
        is_late = time.monotonic() + limit.total_seconds() > attempt.deadline
        return is_late and self._read_time.total_seconds() > _FREE_LOOKUP_SECONDS

    def _build_slow_read_error(self, source: str) -> NothingHappened:
        """Build an error that counts as an attempt, unlike `TooLate`, because the next one may be just as slow."""
        return NothingHappened(
            f"the {source} took {self._read_time.total_seconds():.1f} s and left no time for the call, which was not "
            "made. Speed it up, or increase the call's timeout"
        )

    async def _begin_again(self, call: Call[Any], attempt: AttemptContext) -> None:
        """Replace the recorded attempt with one whose deadline starts now, because a slow lookup has used up its time.

        The lookup's result stays valid only if no other attempt has begun or reported in between.
        """
        if time.monotonic() > attempt.deadline:  # Temporal has already started the retry
            raise self._build_slow_read_error("lookup")
        admission = None
        previous = self._state.attempt_number
        with suppress(LedgerError, ApplicationError):  # the retry meets the same obstacle, and reports it
            await self._state.record_outcome(FinishRequest(AttemptOutcome.UNMADE))
            attempt.deadline = _runtime.compute_attempt_deadline(self.timeout)
            admission = await self._record_begin(call)
        if isinstance(admission, Go):
            self._state.attempt_number = admission.attempt  # a failure must be recorded for the new attempt
            if not admission.proven and admission.attempt == previous + 1:
                return
        raise _failures.TooLate("the step changed during its lookup, so the call was not made")

    async def _call_forward(self, call: Call[Any], attempt: AttemptContext, limit: timedelta) -> Any:
        """Call the tool, and note which keys and fields it reads."""
        forward = _runtime.with_fault_injection(self.tool.forward)
        # An adapter wraps the application's function itself.
        if not self._state.kind.keeps_temporal_semantics:
            forward = self.cancellation.wrap(forward)
        attempt.cancellation = self.cancellation
        seconds = min(limit.total_seconds(), self._state.seconds_left)
        if seconds <= 0:
            raise _failures.TooLate("no time was left for the call, so it was not made")
        # This sets `was_called`, from which point an error is treated as the call's.
        self._state.call_ends_at = time.monotonic() + seconds
        self._state.keys.clear()  # what the lookup read says nothing about the call
        info = (
            _existing_activities.get_info_overrides(self.params, self._state.counted_attempts)
            if self._state.is_intercepted
            else {}
        )
        is_tool = self._state.kind is TOOL_KIND
        attempt.requests = self._state.requests = RequestLog(self.runtime.ignored_requests, call.key)
        async with keep_in_flight(attempt, self._state.extend_deadline):
            with (
                closing(attempt.requests),
                watch_requests(attempt.requests if is_tool else None),  # an adapter leaves out its reads
                override_info(info),
                record_reads(call.request, self._state.request_reads),
                record_reads(call, self._state.call_reads) if is_tool else nullcontext(),
                watch_own_heartbeats(
                    attempt, self.cancellation.on_heartbeat, manual=self.params.has_own_heartbeats
                ),
            ):
                limit = timedelta(seconds=seconds)
                result = await self.runtime.run_tool_function(forward, call, attempt, limit=limit)
        # A synchronous activity is interrupted only once Temporal has timed out the whole attempt.
        if self._state.has_timed_out() and self.cancellation.has_interrupted_for_timeout:
            raise _runtime.build_late_return_error(result, limit)
        return result

    async def _load_step(self) -> RecordedStep | None:
        """Return the step's record, after updating `failures` and `_unknown_attempts` from it."""
        if recorded := await self.runtime.ledger.fetch_step(self._state.address):
            self._unknown_attempts = [
                each for each in recorded.unproven if each != self._state.attempt_number
            ]
            self._state.failures = CallFailures.read(
                self.tool, recorded.facts.call_failures, unknown_attempts=len(self._unknown_attempts)
            )
            self._state.recorded_error = recorded.error
        return recorded

    async def _load_first_call(self, attempt: AttemptContext) -> Call[Any] | None:
        """Return the call as the first attempt made it, which may have run an earlier release with other defaults.

        This also restores that attempt's origin, version and before-image. None means that the current input is used.
        """
        try:
            recorded = await self._load_step()
            if recorded is None or recorded.request is None:
                return None
            stored = _tool_values.to_stored_step(self.params.key, recorded)
            get_activity_state().origin = stored.origin
            self._state.step_version = stored.version
            if stored.version == _tool_values.LOST_VERSION and self._state.kind.is_idempotent(self.tool):
                return None  # the activity's own input is safe to send again, as in Temporal
            upgraded = _tool_values.upgrade_step(self.tool, stored)
            attempt.before = upgraded.before
            return _tool_values.read_call(self.tool, upgraded)
        except _tool_values.UnreadableStepError as error:
            raise Unproven(str(error)) from None

    async def _look_up_earlier_attempts(
        self, call: Call[Any], attempt: AttemptContext, limit: timedelta, *, is_required: bool
    ) -> Sighting:
        """Return what the lookup shows about the attempts with an unknown outcome, or `NO_SIGHTING` if it is skipped.

        `is_required` means that the ledger demands a lookup, by the rule with which the step began.
        """
        if other := compare_systems(self._state.system, self.runtime):
            return other
        if not (is_required or self.tool.repeats is Repeat.LOOKED_UP):
            return NO_SIGHTING
        if self.tool.lookup is None:  # the step began under a release that had one
            return Sighting(Finding.INCONCLUSIVE, NO_SIGHTING.result)

        limit = min(limit, self.tool.undo_timeout)
        started = time.monotonic()
        if self._state.kind.is_idempotent(self.tool):
            # The call can be repeated without an answer, so the lookup must leave time for it.
            sighting = await look_up_within(self.tool, self.runtime, call, attempt, limit=limit / 2)
        else:
            sighting = await look_up(self.tool, self.runtime, call, attempt, limit=limit)
        self._read_time = timedelta(seconds=time.monotonic() - started)
        sighting = sighting.compare_with_baseline(self.tool)
        return await doubt_if_taken(self.tool, self.runtime, self._state.address, sighting)

    async def _keeps_failing(self) -> bool:
        """Return whether the call has had the tool's number of attempts, and any extra time for its own retries."""
        state = self._state
        if state.counted_attempts <= self.tool.retries.tries:
            return False
        if state.own_retry_seconds > 0 and not state.failures.has_recurring_error:
            state.workflow_deadline = await fetch_next_deadline()  # this can shorten the extra time
        return state.own_retry_seconds <= 0

    async def _should_adopt(self, sighting: Sighting, admission: Go) -> bool:
        """Return True to use the result that the lookup found, and False to repeat the call.

        Raises:
            TooLate: A later attempt decides, after a wait for a late request or for a failing lookup.
            Unproven: Neither is allowed, so the step is settled next.
            Exception: The lookup's own error, once the wait for the lookup is over.
        """
        # A 409 is the provider's answer, so the retry that follows it does not wait for a late request.
        unknown = self._unknown_attempts
        follows_409 = bool(unknown) and unknown[-1] == self._state.failures.answered_attempt
        wait = compute_default_wait(self.tool, None if follows_409 else admission.unanswered_for)
        facts = Facts(
            stage=Stage.OUTCOME_UNKNOWN,
            finding=sighting.finding,
            can_retry=True,
            keeps_failing=await self._keeps_failing(),
            is_denied=self._state.failures.forbids_adoption(self.tool, sighting),
            may_land=wait > 0,
        )
        # A key that the earlier attempt did not send deduplicates nothing, whatever is declared today.
        may_lack_key = sighting.is_blind and admission.ask
        # `Declared()` declares nothing, so the call then does not count as idempotent.
        action = decide(Declared() if may_lack_key else read_declaration(self.tool), facts)
        if action is Action.ADOPT:
            return True
        if action is Action.RETRY:
            return False
        if action is Action.WAIT and not sighting.error:
            message = f"{RETRY_WAIT_PREFIX}{describe_wait(wait)}"
            raise _failures.InFlight(message, retry_after=_failures.compute_poll_delay(wait))
        if sighting.error:  # the next attempt repeats the lookup
            await wait_for_lookup(self.tool, self.runtime, self._state.address, sighting.error)
            raise sighting.error
        if isinstance(sighting.result, Applied):
            raise Unproven("an earlier attempt took effect, but nothing shows that its work is complete")
        raise Unproven(
            f"an earlier attempt may have taken effect, and the lookup was inconclusive: {sighting.reason}"
        )

    def _require_attempts_left(self) -> None:
        """Enforce the attempt limit when the last allowed attempt died without failing the step.

        After a workflow reset the ledger's count continues, but the step gets a full set of attempts again.
        """
        max_attempts = self._state.max_attempts
        if min(self._state.counted_attempts, activity.info().attempt) > max_attempts:
            raise NothingHappened(
                f"all {max_attempts} attempts were started and the last did not report an outcome. No further call "
                "was sent; the step will be settled next"
            )

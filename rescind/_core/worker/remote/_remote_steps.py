"""Records remote steps for their workflow, and calls their compensations and lookups.

A remote step is an activity or Nexus operation of a worker that need not have Rescind, so the workflow makes the call
itself (`saga/_remote_step.py`). It runs the activity of `create_begin_remote_activity` before the call, and `finish`
after it. A reset can come between the three, so `begun_by` names the run for which the attempt was recorded.

A compensation or lookup is also remote. An activity cannot schedule it, and starts a short workflow that does.
"""

import functools
import time
import uuid
from base64 import b64encode
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any, NamedTuple

from pydantic import JsonValue
from temporalio import activity, exceptions
from temporalio.client import WorkflowFailureError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import get_explicit_undo
from rescind._core.adapters._decline_advice import OwnError
from rescind._core.adapters._declines import quotes_lost_response
from rescind._core.adapters._lookup import contradict_baseline, dump_baseline
from rescind._core.adapters._remote import REMOTE_DECLARATIONS, RemoteDeclaration
from rescind._core.adapters._result_checks import is_failure, quote_value
from rescind._core.contract._models import Call
from rescind._core.contract._sensitive import track_secrets
from rescind._core.contract._tool import AnyTool, get_activity_names
from rescind._core.ledger._errors import EffectFenced, TakenOver
from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._results import EffectAddress, Go
from rescind._core.protocol import _remote_calls
from rescind._core.protocol._keys import provider_key
from rescind._core.protocol._payloads import SettleInput, StepResult, get_completion
from rescind._core.protocol._remote_calls import BeginRemoteInput, BeginRemoteResult, FinishRemoteInput
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE_V5
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from rescind._core.worker.coordination._step_notices import report_unused_completion
from rescind._core.worker.forward._forward import ForwardAttempt
from rescind._core.worker.lookup._call_failures import CallFailures
from rescind._core.worker.lookup._fingerprints import compute_fingerprint, is_unchecked_id
from rescind._core.worker.lookup._late_requests import describe_return
from rescind._core.worker.lookup._lookup import Sighting, reject_undone_effect
from rescind._core.worker.lookup._outages import LookupFailed
from rescind._core.worker.lookup._reused_names import is_checked_after_purge
from rescind._core.worker.remote._call_events import fetch_call_events, is_first_attempt
from rescind._core.worker.remote._cancelled_calls import follow_cancelled_call
from rescind._core.worker.runtime._attempt import (
    create_read_only_attempt,
    get_activity_state,
    get_client,
    time_left,
)
from rescind._core.worker.runtime._failures import fail_on_takeover, to_application_error, truncated_message
from rescind._core.worker.runtime._runtime import WorkerRuntime, shield_attempt
from rescind._core.worker.runtime._tool_values import read_call, to_stored_step
from rescind.evidence import Conflict, Refused, Unproven
from rescind.evidence._classification import AttemptOutcome
from rescind.evidence._exception_utils import error_message, iter_causes


def build_remote_tools() -> list[AnyTool]:
    """Return a runnable tool for each `undoable_remote` declaration in this process."""
    return [_build_tool(name) for name in REMOTE_DECLARATIONS]


@functools.cache
def _build_tool(name: str) -> AnyTool:
    return REMOTE_DECLARATIONS[name].build_tool(_call_remote)


async def _call_remote(
    declared: RemoteDeclaration, name: str, call: Call[Any], args: list[JsonValue]
) -> JsonValue:
    """Run a compensation or lookup, so that its `idempotency_key()` belongs to the step."""
    if name != declared.lookup:
        return await _call_through_workflow(declared, name, call, args, role="undo")
    info = activity.info()  # names the run of the step's first attempt
    run_id = info.workflow_run_id
    while run_id:
        found = await _call_through_workflow(declared, name, call, args, role=f"lookup-{run_id}")
        if found is not None or declared.service:
            return found
        # If the call's key does not name the first run, a reset has changed it, and either key may have the payment.
        run = await describe_workflow_or_none(get_client(), info.workflow_id or "", run_id)
        run_id = run.raw_description.workflow_extended_info.reset_run_id if run else None
    return None


async def _call_through_workflow(
    declared: RemoteDeclaration, name: str, call: Call[Any], args: list[JsonValue], *, role: str
) -> JsonValue:
    """Make one call through a workflow, which ends by the current attempt's deadline."""
    is_own_call = get_explicit_undo() is not None
    own_timeout = activity.info().start_to_close_timeout if is_own_call else None
    timeout = own_timeout or declared.tool.undo_timeout
    seconds = min(timeout.total_seconds(), time_left(TIMINGS.remote_baseline_seconds))
    headers = get_activity_state().headers.items()
    params = _remote_calls.RemoteCallInput(
        name=name,
        service=declared.service,
        target=call.request.remote_target,
        args=args,
        key=call.request.remote_id or call.key,
        headers={header: b64encode(value.SerializeToString()).decode() for header, value in headers},
        seconds=0.9 * seconds,  # the call's own timeout has the better message
    )
    client = get_client()
    started = await client.start_workflow(
        _remote_calls.REMOTE_CALL_WORKFLOW,
        params,
        # `idempotency_key()` parses this ID, including `role`, with a pattern in adapters/_activity_context.py.
        id=f"rescind-call/{call.key}/{uuid.uuid4()}/{role}",
        task_queue=OPERATIONS_QUEUE_V5,
        execution_timeout=timedelta(seconds=seconds),
        static_summary=name,
        priority=activity.info().priority,
    )
    # In a test, waiting on `started` would let the time-skipping server skip past the deadline of this attempt.
    handle = client.get_workflow_handle(
        started.id, run_id=started.result_run_id, result_type=_remote_calls.RemoteCallResult
    )
    try:
        result: _remote_calls.RemoteCallResult = await handle.result()
    except WorkflowFailureError as error:
        rejected = declared.rejected if name == declared.undo else ()
        failure = _translate_failure(error, f"{name} on {params.target!r}", rejected)
        own = error.cause.cause if isinstance(error.cause, exceptions.ActivityError) else None
        if is_own_call and isinstance(own, exceptions.ApplicationError) and not isinstance(failure, Conflict):
            raise own from own.__cause__  # the workflow expects its activity's error
        raise failure from None
    return result.value


def _translate_failure(error: WorkflowFailureError, subject: str, rejected: Collection[str]) -> Exception:
    """Return the error that a local compensation or lookup would raise. A timeout anywhere in the chain comes first."""
    causes = list(iter_causes(error))
    message = f"{subject} failed: {error_message(causes[-1])}"
    if any(isinstance(cause, exceptions.TimeoutError) for cause in causes):
        return TimeoutError(f"{message}; check that its worker is running")
    reported = [cause for cause in causes if isinstance(cause, exceptions.ApplicationError)]
    if any(cause.type == "Conflict" for cause in reported):
        return Conflict(message)
    if reported and reported[0].type in rejected:
        return Unproven(message) if quotes_lost_response(reported[0]) else Refused(message)
    if reported and reported[0].non_retryable:
        return Unproven(message)
    return RuntimeError(message)


def create_begin_remote_activity(tool: AnyTool, runtime: WorkerRuntime) -> Callable[..., Any]:
    """Return a remote tool's forward activity. It admits and records the call, which the workflow then makes."""

    @activity.defn(name=get_activity_names(tool)["forward"])
    async def begin(params: BeginRemoteInput) -> BeginRemoteResult:
        result = await shield_attempt(_RemoteAttempt(tool, runtime, params).run())
        return BeginRemoteResult(**dict(result))  # a step that needs no call has a plain `StepResult`

    return begin


class _RemoteAttempt(ForwardAttempt):
    """A forward attempt that stops before the call: it records the attempt and what the lookup saw beforehand."""

    def __init__(self, tool: AnyTool, runtime: WorkerRuntime, params: BeginRemoteInput) -> None:
        super().__init__(tool, runtime, params)
        self.timeout = timedelta(seconds=params.seconds)
        self._baseline: Sighting | None = None
        self._started = time.monotonic()
        self._began_at = activity.info().started_time
        # A failing lookup delays the call by no more than the caller allows the call itself.
        waited = self._began_at - activity.info().scheduled_time
        self._baseline_ends_at = time.monotonic() + (self.timeout - waited).total_seconds()

    async def _begin_and_execute(self, call: Call[Any]) -> StepResult:
        limit = timedelta(seconds=TIMINGS.remote_baseline_seconds)
        started = time.monotonic()
        attempt = create_read_only_attempt(started + limit.total_seconds())
        self._baseline = await self._look_up_baseline(call, attempt, 0.95 * limit)
        self._began_at += timedelta(seconds=time.monotonic() - started)
        return await super()._begin_and_execute(call)

    async def _execute_and_record(self, call: Call[Any], admission: Go) -> StepResult:
        del call
        if found := self._baseline:
            age = round(time.monotonic() - self._started, 3)
            try:
                baseline = await self._to_baseline(
                    replace(found, now=found.now and found.now.model_copy(update={"age": age}))
                )
            except LookupFailed as error:
                self._state.attempt_number = admission.attempt
                finished = await self._state.record_outcome(
                    FinishRequest(AttemptOutcome.UNMADE, error=str(error))
                )
                raise to_application_error(error, error.evidence, finished.state) from error.__cause__
            await self.runtime.steps.remember(self._state.address, admission.attempt, dump_baseline(baseline))
        origin = await self.runtime.fetch_origin(self.params) if admission.attempt > 1 else None
        return BeginRemoteResult(
            state=RecordState.INTENDED,
            attempt=admission.attempt,
            began_at=self._began_at,
            run_id=activity.info().workflow_run_id,
            first_run_id=origin.run_id if origin else None,
        )


async def _record_applied(runtime: WorkerRuntime, params: FinishRemoteInput) -> StepResult:
    """Record a call that returned. Fail the step if it returned a failure, or an ID that a saga has undone."""
    result: JsonValue = {"changed": True, "value": params.result}
    finish = functools.partial(runtime.steps.finish, runtime.effect_address(params.step), params.attempt)
    declared = REMOTE_DECLARATIONS.get(params.step.tool)
    try:
        if declared and declared.failed_if:
            failed = await _record_returned_failure(runtime, params, declared)
            if failed:
                return failed
        identity = await _identify_effect(runtime, params)
    except Unproven as error:
        finished = await finish(FinishRequest(error.evidence.outcome, late=params.seconds, error=str(error)))
        raise to_application_error(error, error.evidence, finished.state) from None
    facts = (
        describe_return(_build_tool(declared.tool_name), activity.info().scheduled_time) if declared else {}
    )
    finished = await finish(
        FinishRequest(
            AttemptOutcome.APPLIED,
            result=result,
            late=params.seconds,
            fingerprint=identity.fingerprint,
            is_unchecked=identity.is_unchecked,
            with_purged=identity.with_purged,
            facts=facts or None,
        )
    )
    return StepResult(state=finished.state, result=result, undone_by=finished.undone_by)


async def _record_returned_failure(
    runtime: WorkerRuntime, params: FinishRemoteInput, declared: RemoteDeclaration
) -> StepResult | None:
    """Record the result if `failed_if` matches it. A replay then does not depend on the declaration."""
    address = runtime.effect_address(params.step)
    tool = declared.tool
    recorded = await runtime.ledger.fetch_step(address)
    origin = recorded.origin if recorded else None
    request: Any = (recorded and recorded.request) or {}
    track_secrets(tool.request_type, request, origin.undo.sensitive if origin else ())
    track_secrets(tool.result_type, {"value": params.result})
    if not is_failure("failed_if", declared.is_failed_call, params.result):
        return None
    call_id = request.get("remote_id") or provider_key(params.step.key)
    had_no_effect = await _does_failure_prove_no_effect(params, declared, call_id)
    message = quote_value(params.result)
    finished = await runtime.steps.finish(
        address,
        params.attempt,
        FinishRequest(
            AttemptOutcome.REFUSED if had_no_effect else AttemptOutcome.UNKNOWN,
            late=params.seconds_if_failed,
            error=message,
        ),
    )
    return StepResult(state=finished.state, why=message)


async def _does_failure_prove_no_effect(
    params: FinishRemoteInput, declared: RemoteDeclaration, call_id: str
) -> bool:
    """Return whether a result that `failed_if` matches counts as proof that the call had no effect.

    It proves nothing about an earlier request: "already debited" may answer a retry, or a call that the run before a
    reset has also sent.
    """
    if params.begun_by != activity.info().workflow_run_id:
        return False
    if declared.service:
        # The history shows no attempts of a Nexus operation. A lookup decides, and without one the result is believed.
        return declared.lookup is None
    return is_first_attempt(await fetch_call_events(call_id, params.sent_after_event_id))


class _EffectIdentity(NamedTuple):
    """The options of `Ledger.finish` that identify a call's effect."""

    fingerprint: str | None = None
    is_unchecked: bool = False
    with_purged: bool = False


async def _identify_effect(runtime: WorkerRuntime, params: FinishRemoteInput) -> _EffectIdentity:
    """Return the fingerprint of a call's effect, if any, and whether `reject_undone_effect` left it unchecked."""
    declared = REMOTE_DECLARATIONS.get(params.step.tool)
    address = runtime.effect_address(params.step)
    if declared is None or (declared.lookup_by_key and not declared.tool.effect_id):
        return _EffectIdentity()
    tool = _build_tool(declared.tool_name)
    recorded = await runtime.ledger.fetch_step(address)
    if recorded is None:
        return _EffectIdentity()
    try:
        call = read_call(tool, to_stored_step(params.step.key, recorded))
        result = tool.result_type(value=params.result)
        fingerprint = compute_fingerprint(tool, call.request, result, system=None, is_keyless=True)
    except Exception as error:  # noqa: BLE001  (the effect must be recorded whatever the author's function does)
        activity.logger.warning(f"{params.step.step}: the effect has no ID: {truncated_message(error)}")
        return _EffectIdentity()
    is_unchecked = is_unchecked_id(declared.tool, fingerprint)
    with_purged = is_checked_after_purge(tool, call.request, result)
    if fingerprint:
        get_activity_state().origin = recorded.origin  # for the lookup's key
        deadline = time.monotonic() + TIMINGS.remote_baseline_seconds
        attempt = create_read_only_attempt(deadline, recorded.before)
        is_unchecked |= await reject_undone_effect(
            tool, runtime, address, call, attempt, fingerprint=fingerprint, with_purged=with_purged
        )
    return _EffectIdentity(fingerprint, is_unchecked, with_purged)


async def _record_failure(
    runtime: WorkerRuntime, address: EffectAddress, params: FinishRemoteInput
) -> StepResult:
    """Record a call that did not return a result.

    Temporal retries a remote call without the ledger, and an error speaks only for the attempt that raised it. So if
    the input names the event that started that attempt, the error counts only if the attempt was the first.
    """
    if params.contradicts_lookup:
        recorded = await runtime.ledger.fetch_step(address)
        if recorded:
            with suppress(EffectFenced, TakenOver):
                await runtime.steps.remember(address, params.attempt, contradict_baseline(recorded.before))

    had_no_effect = await _started_first_attempt(params.rejected_event_id)
    was_reset = params.begun_by not in (None, activity.info().workflow_run_id)
    if was_reset and (had_no_effect or params.outcome is not AttemptOutcome.UNKNOWN):
        # This run did not send the call, or was rejected, but the run before the reset may have sent it.
        recorded = await runtime.ledger.fetch_step(address)
        return StepResult(state=recorded.state if recorded else RecordState.INTENDED)

    # An answered call may have had an effect, but its only attempt has ended, so no request is still on its way.
    is_answered = not had_no_effect and await _started_first_attempt(params.failed_event_id)
    own_error = params.own_error
    if (params.rejected_event_id or params.failed_event_id) and not is_answered:
        own_error = None  # no declaration of this error would cover the attempts before it
    outcome = AttemptOutcome.REFUSED if had_no_effect else params.outcome
    facts = OwnError(*own_error).to_facts(params.attempt) if own_error else {}
    declared = REMOTE_DECLARATIONS.get(params.step.tool)
    if outcome is AttemptOutcome.UNKNOWN and declared and declared.lookup:
        facts |= CallFailures.summarize_remote_call(
            params.last_error, was_retried=params.was_retried
        ).to_facts()
    finished = await runtime.steps.finish(
        address,
        params.attempt,
        FinishRequest(
            outcome,
            late=params.seconds,
            is_answered=is_answered,
            facts=facts or None,
            error=params.error,
        ),
    )
    return StepResult(state=finished.state)


async def _started_first_attempt(event_id: int) -> bool:
    """Return whether a history event started the first attempt of a call. The ID 0 stands for no event."""
    if not event_id:
        return False
    return is_first_attempt(await fetch_call_events(started_event_id=event_id))


def create_remote_step_activities(runtime: WorkerRuntime) -> list[Callable[..., Any]]:
    """Return the activities that record what a workflow has learned about a call to another worker."""

    @activity.defn(name=_remote_calls.FINISH_REMOTE_ACTIVITY.name)
    async def finish(params: FinishRemoteInput) -> StepResult:
        address = runtime.effect_address(params.step)
        params = await follow_cancelled_call(runtime, params)
        if params.outcome is AttemptOutcome.APPLIED:
            return await _record_applied(runtime, params)
        return await _record_failure(runtime, address, params)

    @activity.defn(name=_remote_calls.FENCE_STEP_ACTIVITY.name)
    async def fence(params: SettleInput) -> StepResult:
        was_completed = get_completion(params) is not None
        with fail_on_takeover():
            fenced = await runtime.steps.fence(runtime.effect_address(params), keeps_open=was_completed)
        if was_completed and fenced.state is RecordState.ABSENT:  # no settle activity follows
            await report_unused_completion(runtime, params)
        return StepResult(state=fenced.state)

    return [finish, fence]

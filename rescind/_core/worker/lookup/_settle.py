"""Settles a step: uses the tool's lookup to determine the outcome of a call whose response was lost.

`_fence_and_settle` is the main path:

1. It fences the step in the ledger, so that no new attempt can begin.
2. It waits until no earlier attempt is in flight.
3. `_decide_outcome` runs the lookup, and turns the answer of `decide` (`protocol/_evidence.py`) into a `_Verdict`.
4. It stores the verdict, and returns the state with which the ledger answers. That state can differ from the verdict,
   because an attempt's own report or an operator's decision takes precedence.

`_completions.py` describes what differs if somebody has completed the step's activity by hand.

Nothing here sleeps. To wait, the activity raises a retryable error, and Temporal runs it again from the start, so every
stage must be safe to repeat.

If the lookup finds a partial effect, such as a payment that awaits its confirmation, the step is settled as applied but
failed. The stored fact `is_pending` and `StepResult.is_pending` say only that, with or without a pivot.

`Fenced.is_pending` is narrower, and is what *pending* means below: the saga is also open and past its pivot, and the
step's undo has not begun. `is_pending` in `ledger/sql/pivot_state.sql` adds these conditions. Here, only
`_recheck_pending_step` changes the record of such a step.
"""

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._decline_advice import OwnError, format_advice
from rescind._core.adapters._step_kind import get_step_kind, is_remote_tool
from rescind._core.contract._errors import truncate_and_escape, truncate_text
from rescind._core.contract._models import Applied, Call, Unknown
from rescind._core.contract._sensitive import find_sensitive_names
from rescind._core.contract._sentences import DOUBT_SEPARATOR, OUTCOME_WAIT_PREFIX
from rescind._core.contract._stored_texts import read_call_error
from rescind._core.contract._tool import AnyTool, get_activity_names
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._requests import SettleRequest
from rescind._core.ledger._results import Wait
from rescind._core.ledger._step_row import Fenced
from rescind._core.protocol._evidence import Action, Facts, Finding, Stage, decide
from rescind._core.protocol._formatting import format_search_values, read_sensitive_names
from rescind._core.protocol._keys import provider_key
from rescind._core.protocol._payloads import (
    GENERIC_SETTLE_ACTIVITY,
    MAX_PAYLOAD_BYTES,
    FailedAttempt,
    Recheck,
    SettleInput,
    StepRef,
    StepResult,
    get_changed_flag,
    get_completion,
    has_lookup,
)
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.worker.coordination._step_notices import report_resent_request, report_undone_decline
from rescind._core.worker.lookup._call_failures import CallFailures
from rescind._core.worker.lookup._completions import (
    COMPLETION_NOTE,
    add_earlier_completion,
    can_confirm,
    lacks_effective_attempt,
    read_completion,
    report_completion,
)
from rescind._core.worker.lookup._fingerprints import fingerprint_found_effect
from rescind._core.worker.lookup._late_requests import compute_default_wait, describe_wait
from rescind._core.worker.lookup._lookup import (
    NO_SIGHTING,
    Sighting,
    doubt_if_taken,
    look_up_outcome,
    read_declaration,
)
from rescind._core.worker.lookup._no_ops import note_lost_change
from rescind._core.worker.lookup._outages import LookupFailed, wait_for_lookup
from rescind._core.worker.lookup._result_fields import list_result_fields
from rescind._core.worker.runtime._application_calls import ADAPTED_WRAPPER_ATTRIBUTE, FIND_WRAPPER_ATTRIBUTE
from rescind._core.worker.runtime._attempt import AttemptContext, create_read_only_attempt, get_activity_state
from rescind._core.worker.runtime._failures import (
    TooLate,
    attempt_in_flight_error,
    call_not_ended_error,
    fail_on_takeover,
    planned_wait_error,
    to_application_error,
)
from rescind._core.worker.runtime._runtime import (
    WorkerRuntime,
    compute_attempt_deadline,
    shield_attempt,
)
from rescind._core.worker.runtime._tool_values import (
    SerializedResult,
    StoredStep,
    UnreadableStepError,
    read_call,
    serialize_result,
    tag_result_version,
    to_stored_step,
    upgrade_step,
)
from rescind._core.worker.runtime._versions import add_version_note

_PARTIAL_EFFECT_MESSAGE = "the step's effect is incomplete or still pending"

_OLD_KEY_MESSAGE = (
    "the lookup finds nothing, but the provider may have forgotten a key that is over a day old"
)
_DENIED_EFFECT_MESSAGE = "the provider denied the call after it had made a write"

_NO_RESULT = SerializedResult(None)

_MAX_CALL_ERROR_CHARS = 250


@dataclass(frozen=True, slots=True)
class _Verdict:
    """The state in which to settle a step.

    Attributes:
        state: Applied, absent or in doubt.
        result: The tool's result, if the step is applied.
        reason: A note for the ledger and the workflow. It decides nothing.
        must_undo: Whether an applied step fails nevertheless, so that its effect is undone.
        fingerprint: Identifies the effect of an applied step. See `fingerprint_found_effect`.
        is_partial: Whether the lookup found incomplete or pending work.
        proves_key: See `Sighting.proves_key`.
        lacks_key: See `Sighting.lacks_key`.
        is_completed: Whether the result is the one with which somebody completed the step's activity.
    """

    state: RecordState
    result: Any = None
    reason: str | None = None
    must_undo: bool = False
    fingerprint: str | None = None
    is_partial: bool = False
    proves_key: bool = False
    lacks_key: bool = False
    is_completed: bool = False


@dataclass(frozen=True, slots=True)
class _Inspection:
    """What the lookup shows about a recorded step.

    Attributes:
        sighting: The lookup's result, compared with the baseline.
        call: The recorded call, or None if this release cannot read it.
        doubt: What to tell an operator if the step ends in doubt.
        advice: Follows `doubt`, and names the declaration that would have settled the step.
        stored: The record from which `call` was read.
    """

    sighting: Sighting
    call: Call[Any] | None
    doubt: str
    advice: str = ""
    stored: StoredStep | None = None


def create_settle_activity(tool: AnyTool, runtime: WorkerRuntime, name: str | None = None) -> Any:
    """Return the wrapper that is registered under `name`, by default that of the tool's lookup activity."""

    @activity.defn(name=name or get_activity_names(tool)["lookup"])
    async def settle(params: SettleInput) -> StepResult:
        params = await add_earlier_completion(params)
        with fail_on_takeover():
            settled = await shield_attempt(_settle_with_reserved_thread(tool, runtime, params))
        return await _complete_result(runtime, params, settled)

    if get_adapter(tool):
        setattr(settle, ADAPTED_WRAPPER_ATTRIBUTE, True)
    return settle


async def _settle_with_reserved_thread(tool: AnyTool, runtime: WorkerRuntime, params: StepRef) -> StepResult:
    async with runtime.reserve_thread(tool):
        return await _fence_and_settle(tool, runtime, params)


def create_generic_settle_activity(runtime: WorkerRuntime) -> Any:
    """Return `rescind.settle`. For a tool with a lookup, the worker's interceptor runs that wrapper in its place."""

    def find_wrapper(name: str) -> Any:
        tool = runtime.catalogue.get(name)
        return create_settle_activity(tool, runtime) if tool and tool.lookup else None

    @activity.defn(name=GENERIC_SETTLE_ACTIVITY)
    async def settle(params: SettleInput) -> StepResult:
        params = await add_earlier_completion(params)
        with fail_on_takeover():
            if params.tool not in runtime.catalogue:
                settled = await shield_attempt(_settle_unregistered_tool(runtime, params))
                await report_completion(runtime, params, settled)
                return settled
            settled = await shield_attempt(_fence_and_settle(runtime.catalogue[params.tool], runtime, params))
        return await _complete_result(runtime, params, settled)

    setattr(settle, FIND_WRAPPER_ATTRIBUTE, find_wrapper)
    return settle


async def _complete_result(runtime: WorkerRuntime, params: StepRef, settled: StepResult) -> StepResult:
    """Note a possible duplicate. Withhold the result of a step that failed definitely, so that the step is undone."""
    await report_completion(runtime, params, settled)
    address = runtime.effect_address(params)
    if settled.state is RecordState.APPLIED and await runtime.ledger.has_possible_duplicate(address):
        settled = settled.model_copy(update={"has_possible_duplicate": True})
    return settled.model_copy(update={"result": None}) if _has_failed_definitely(params) else settled


def _has_failed_definitely(params: StepRef) -> bool:
    return isinstance(params, SettleInput) and params.failed


def _get_recheck(params: StepRef) -> Recheck | None:
    return params.recheck if isinstance(params, SettleInput) else None


def _has_begun_with_lookup() -> bool:
    """Return whether the release that made the call declared a lookup, whatever this worker declares."""
    origin = get_activity_state().origin
    return origin is not None and has_lookup(origin.undo)


async def _settle_unregistered_tool(runtime: WorkerRuntime, params: StepRef) -> StepResult:
    """Settle a step whose tool this worker lacks. If a lookup could decide, wait for a worker that has the tool."""
    fenced = await runtime.steps.fence(runtime.effect_address(params))
    name = format_tool_name(params.tool)
    if fenced.is_pending or _has_begun_with_lookup():
        message = f"the tool {name!r} is not registered on this worker, so its lookup waits. Start a worker that has it"
        raise ApplicationError(message, FailedAttempt(state=None), type="NotFoundError")
    if fenced.state is not RecordState.INTENDED:
        return _recorded_step_result(fenced, serialize_result(None, fenced.result))
    if fenced.wait > 0:
        raise attempt_in_flight_error(fenced.wait)
    reason = f"the tool {name!r} is not registered on this worker; {_format_search(params)}"
    note = _describe_doubt(params, fenced, reason)
    settled = await runtime.steps.settle(
        runtime.effect_address(params), SettleRequest(RecordState.IN_DOUBT, note=note)
    )
    if isinstance(settled, Wait):
        raise attempt_in_flight_error(settled.wait)
    return StepResult(state=settled, why=reason)


async def _fence_and_settle(tool: AnyTool, runtime: WorkerRuntime, params: StepRef) -> StepResult:
    ends_at = compute_attempt_deadline(tool.undo_timeout)
    address = runtime.effect_address(params)
    given_result = await read_completion(tool, runtime, params)
    fenced = await runtime.steps.fence(address, keeps_open=given_result is not None)
    if fenced.is_pending and _get_recheck(params):
        await _recheck_pending_step(tool, runtime, params, fenced, ends_at)
        fenced = await runtime.steps.fence(address)  # reads what the recheck has stored
    if fenced.is_pending:
        return StepResult(state=fenced.state, recovered=True, why=_PARTIAL_EFFECT_MESSAGE, is_pending=True)
    if fenced.state not in (RecordState.INTENDED, RecordState.IN_DOUBT):
        return await _already_settled_result(tool, runtime, params, fenced, ends_at)

    _raise_if_in_flight(tool, params, fenced)
    _raise_if_lookup_is_elsewhere(tool, fenced)
    if fenced.wait > 0:  # nothing waits for this attempt, and a completion would hide its late result
        given_result = None
    verdict = await _decide_outcome(tool, runtime, params, fenced, ends_at, given_result=given_result)
    serialized = _serialize_verdict(tool, verdict)
    facts = _build_facts(tool, params, fenced, verdict)
    is_in_doubt = verdict.state is RecordState.IN_DOUBT
    if is_in_doubt and (resent := CallFailures.model_validate(fenced.facts.call_failures or {}).resent):
        await report_resent_request(runtime, params, resent)  # an operator would look for only one effect
    settled = await runtime.steps.settle(
        address,
        SettleRequest(
            verdict.state,
            result=tag_result_version(tool, serialized.value, fenced.version),
            note=_describe_doubt(params, fenced, verdict.reason) if is_in_doubt else verdict.reason,
            fingerprint=verdict.fingerprint,
            fenced_at=fenced.clock,  # lets the ledger reject "absent" from a lookup that ran too early
            facts=facts or None,
        ),
    )

    if isinstance(settled, Wait):
        raise attempt_in_flight_error(settled.wait)
    if settled is not RecordState.APPLIED:
        return StepResult(state=settled, recovered=False, why=verdict.reason, is_pending=False)
    if verdict.state is not RecordState.APPLIED or verdict.is_completed:
        # An operator or a late attempt may have supplied a result during the lookup. A second pass returns the result
        # that the ledger has kept.
        return await _fence_and_settle(tool, runtime, params)
    if verdict.must_undo:  # the workflow fails an applied step that has no result
        return StepResult(state=settled, recovered=True, why=verdict.reason, is_pending=verdict.is_partial)
    return _applied_step_result(serialized, recovered=True)


def _can_settle(tool: AnyTool) -> bool:
    """Return whether the declaration offers a way to resolve an unknown outcome without an operator."""
    return tool.lookup is not None or tool.undo_if_unsure


def _raise_if_in_flight(tool: AnyTool, params: StepRef, fenced: Fenced) -> None:
    """Wait for the in-flight deadline of the step's attempts, unless a long wait would only delay an escalation."""
    if fenced.wait <= 0:
        return
    if not _can_settle(tool) and fenced.wait > TIMINGS.max_in_flight_wait_seconds:
        return
    if is_remote_tool(params.tool):
        raise call_not_ended_error("the remote call", fenced.wait)
    raise attempt_in_flight_error(fenced.wait)


def _raise_if_lookup_is_elsewhere(tool: AnyTool, fenced: Fenced) -> None:
    """Wait for another worker if the step began with a lookup that this worker lacks, as in a rolling deploy.

    The lookup may also have been removed permanently, so the wait is brief.
    """
    if tool.lookup or not _has_begun_with_lookup():
        return
    max_seconds = TIMINGS.default_provider_delay_seconds + TIMINGS.brief_lookup_retry_seconds
    if fenced.quiet is not None and fenced.quiet < max_seconds:
        message = "this worker lacks the lookup with which the step began, so another worker may settle it"
        raise attempt_in_flight_error(max(fenced.wait, 0.5), message)


def _serialize_verdict(tool: AnyTool, verdict: _Verdict) -> SerializedResult:
    return _NO_RESULT if verdict.result is None else serialize_result(tool, verdict.result)


def _build_facts(tool: AnyTool, params: StepRef, fenced: Fenced, verdict: _Verdict) -> dict[str, Any]:
    """Return the facts that the ledger stores with a verdict. `ledger/_facts.py` describes them."""
    facts: dict[str, Any] = {}
    if verdict.state is RecordState.IN_DOUBT:
        facts["result_fields"] = [field.model_dump() for field in list_result_fields(tool)]
    elif verdict.is_completed:
        facts["is_completed"] = True
        facts["is_confirmed"] = True
    elif verdict.is_partial:
        # A pending payment is recorded as applied, so that it is undone. After a reset or a retry of this activity,
        # that record must not pass for the step's success.
        facts["has_failed"] = True
        facts["is_pending"] = True
    elif verdict.state is RecordState.APPLIED and (verdict.must_undo or _has_failed_definitely(params)):
        facts["has_failed"] = True

    # After several attempts, an effect that is found by its key shows only that one of them sent the key.
    is_only_attempt = len(fenced.unproven) == 1
    if verdict.lacks_key or (verdict.proves_key and is_only_attempt):
        facts["has_key"] = verdict.proves_key
    return facts


def _describe_doubt(params: StepRef, fenced: Fenced, reason: str | None) -> str | None:
    """Return the note of a step in doubt. It keeps the provider's error, of which the saga may have no other record.

    The note replaces the step's recorded error. If the step is already in doubt, that is an earlier note, of which only
    the part before `DOUBT_SEPARATOR` came from the call.
    """
    if get_completion(params) is not None:
        reason = f"{COMPLETION_NOTE}, with a result that does not count; {reason}"
    error = read_call_error(fenced.error or "")
    if error is None and fenced.state is RecordState.INTENDED:
        error = fenced.error
    if error:
        return f"{truncate_text(error, _MAX_CALL_ERROR_CHARS)}{DOUBT_SEPARATOR}{reason}"
    return reason


async def _recheck_pending_step(
    tool: AnyTool, runtime: WorkerRuntime, params: StepRef, fenced: Fenced, ends_at: float
) -> None:
    """Record that a pending step has become complete or absent. Any other answer leaves it pending."""
    verdict = await _decide_outcome(tool, runtime, params, fenced, ends_at)
    serialized = _serialize_verdict(tool, verdict)
    if verdict.state is RecordState.IN_DOUBT and _get_recheck(params) == "until answered":
        message = f"the pending step is not called again until its lookup answers: {verdict.reason}"
        raise attempt_in_flight_error(TIMINGS.lookup_retry_seconds, message)
    has_usable_result = _applied_step_result(serialized, recovered=True).result is not None
    is_complete = has_usable_result and not verdict.must_undo
    if is_complete or verdict.state is RecordState.ABSENT:
        await runtime.steps.settle(
            runtime.effect_address(params),
            SettleRequest(
                verdict.state,
                result=tag_result_version(tool, serialized.value, fenced.version),
                fingerprint=verdict.fingerprint,
                fenced_at=fenced.clock,
                ends_pending=True,
            ),
        )


async def _already_settled_result(
    tool: AnyTool, runtime: WorkerRuntime, params: StepRef, fenced: Fenced, ends_at: float
) -> StepResult:
    """Return the result of a step whose outcome is already recorded.

    An earlier attempt of this activity may have recorded it and crashed, and a late call may have returned halfway. So
    a retry checks again for a partial effect. An irreversible call that ran to its end is spared that, because a
    transfer that is still pending would fail its step, and nothing could undo it. So is a completion by hand.
    """
    has_succeeded = (fenced.facts.ran_to_end or fenced.facts.is_completed) and fenced.result is not None
    may_be_partial = fenced.state is RecordState.APPLIED and not has_succeeded
    if may_be_partial and _can_settle(tool) and activity.info().attempt > 1:
        verdict = await _decide_outcome(tool, runtime, params, fenced, ends_at)
        if verdict.must_undo:
            return StepResult(state=fenced.state, recovered=True, why=verdict.reason)
    serialized = _NO_RESULT if fenced.result is None else serialize_result(tool, fenced.result, stored=True)
    result = _recorded_step_result(fenced, serialized)
    if not result.changed:
        note_lost_change(tool, fenced)
    return result


def _recorded_step_result(fenced: Fenced, serialized: SerializedResult) -> StepResult:
    if fenced.state is not RecordState.APPLIED:
        return StepResult(state=fenced.state)
    result = _applied_step_result(serialized, recovered=False)
    return result.model_copy(update={"is_completed": fenced.facts.is_completed})


def _applied_step_result(serialized: SerializedResult, *, recovered: bool) -> StepResult:
    """Return the result of an applied step. Without a usable tool result the step counts as failed."""
    reason = None
    if serialized.error:
        reason = serialized.error
    elif serialized.size > MAX_PAYLOAD_BYTES:
        reason = "its result exceeds Rescind's limit of 1.5 MB"
    result = None if reason else serialized.value
    changed = get_changed_flag(result)
    return StepResult(
        state=RecordState.APPLIED, result=result, changed=changed, recovered=recovered, why=reason
    )


async def _decide_outcome(
    tool: AnyTool,
    runtime: WorkerRuntime,
    params: StepRef,
    fenced: Fenced,
    ends_at: float,
    *,
    given_result: Any = None,
) -> _Verdict:
    """Run the lookup and return the verdict, without storing it. `given_result` is that of a valid completion.

    Each caller uses the verdict differently:

    - `_fence_and_settle` passes a step that is intended or in doubt, and stores any verdict.
    - `_recheck_pending_step` passes a pending step, and stores only a complete effect or its absence.
    - `_already_settled_result` passes an applied step, stores nothing, and acts only on `must_undo`.

    If the step adopts the found effect although its calls failed, this also sends an alert. A recheck never does.

    Raises:
        ApplicationError: The decision must wait. Every caller waits if it was too late to run the lookup. All but the
            recheck wait for a lookup that is failing. Only `_fence_and_settle` waits for a late request.
    """
    if fenced.request is None:
        problem = "the ledger was restored from an older backup and lacks the data for a lookup"
        return _Verdict(RecordState.IN_DOUBT, reason=f"{problem}; {_format_search(params)}")
    inspection = await _inspect_step(tool, runtime, params, fenced, ends_at)
    sighting = inspection.sighting
    origin = get_activity_state().origin
    if fenced.is_pending and sighting.finding is Finding.OWN_EFFECT:
        # With `undo_if_unsure`, `decide` may undo a found effect, in case the lookup cannot tell partial work from
        # complete work. A pending step's lookup has reported partial work before, so its "complete" is trusted.
        return _build_applied_verdict(tool, inspection)

    wait = _compute_wait(tool, fenced)
    failures = CallFailures.read(tool, fenced.facts.call_failures, unknown_attempts=len(fenced.unproven))
    # An applied step's call may have returned since, and a saga cannot roll back past its pivot.
    can_fail = fenced.state is RecordState.INTENDED and not fenced.goes_forward
    is_denied = can_fail and failures.forbids_adoption(tool, sighting)
    facts = Facts(
        stage=Stage.OUTCOME_UNKNOWN, finding=sighting.finding, is_denied=is_denied, may_land=wait > 0
    )
    action = decide(read_declaration(tool), facts)
    if given_result is not None and action is not Action.WAIT:
        if can_confirm(given_result, sighting, fenced):
            fingerprint = _fingerprint(tool, inspection, given_result)
            return _Verdict(RecordState.APPLIED, given_result, fingerprint=fingerprint, is_completed=True)
        if lacks_effective_attempt(fenced):  # whatever the lookup finds is not the step's to undo
            action = Action.NO_EFFECT
    elif given_result is None and _lacks_old_value(origin, fenced.before):
        action = Action.NO_EFFECT  # no attempt got as far as its call, and the fence now stops them all
    match action:
        case Action.WAIT:
            message = f"{OUTCOME_WAIT_PREFIX}{describe_wait(wait)}"
            raise planned_wait_error(wait, message)
        case Action.NO_EFFECT if await _may_have_forgotten_key(tool, runtime, params, fenced, sighting):
            return _Verdict(RecordState.IN_DOUBT, reason=f"{_OLD_KEY_MESSAGE}; {_format_search(params)}")
        case Action.NO_EFFECT:
            return _Verdict(RecordState.ABSENT, reason=add_version_note(None, origin))
        case Action.ADOPT:
            is_result_unused = isinstance(params, SettleInput) and (params.failed or params.was_cancelled)
            if fenced.goes_on and not is_result_unused:
                await failures.report_adoption(runtime, params, sighting)
            return _build_applied_verdict(tool, inspection)
        case Action.COMPENSATE:
            if is_denied and failures.has_decline:
                await report_undone_decline(runtime, params)
            reason = _DENIED_EFFECT_MESSAGE if is_denied else _explain_undo(params, sighting)
            return _build_applied_verdict(tool, inspection, undo_reason=reason)
        case _:
            reason = f"{add_version_note(inspection.doubt, origin)}{inspection.advice}"
            return _Verdict(RecordState.IN_DOUBT, reason=reason)


def _lacks_old_value(origin: StepOrigin | None, before: object) -> bool:
    """Return whether a step that stores the old value before its call has not done so."""
    return bool(origin and origin.stores_old_value) and before is None


async def _may_have_forgotten_key(
    tool: AnyTool, runtime: WorkerRuntime, params: StepRef, fenced: Fenced, sighting: Sighting
) -> bool:
    """Return whether a step has been in doubt for so long that "not found" by its key proves nothing."""
    is_by_key = get_step_kind(tool).lookup is not None and sighting.is_keyed and sighting.before is None
    if fenced.state is not RecordState.IN_DOUBT or not is_by_key or tool.authoritative_lookup:
        return False
    return await runtime.ledger.fetch_step_age(runtime.effect_address(params)) > TIMINGS.key_lifetime_seconds


async def _inspect_step(
    tool: AnyTool, runtime: WorkerRuntime, params: StepRef, fenced: Fenced, ends_at: float
) -> _Inspection:
    """Read the recorded call, and run the tool's lookup for it if there is one."""
    try:
        stored = upgrade_step(tool, to_stored_step(params.key, fenced))
        call = read_call(tool, stored)
    except UnreadableStepError as error:
        inconclusive = Sighting(Finding.INCONCLUSIVE, Unknown(why=""))
        return _Inspection(inconclusive, call=None, doubt=f"{error}; {_format_search(params)}")

    if tool.lookup:
        attempt = create_read_only_attempt(ends_at, stored.before)
        sighting = await _look_up_or_wait(tool, runtime, params, call, attempt, fenced=fenced)
        sighting = await doubt_if_taken(tool, runtime, runtime.effect_address(params), sighting)
        problem = truncate_and_escape(sighting.reason)
    else:
        sighting = NO_SIGHTING
        problem = f"{format_tool_name(tool.name)} has no lookup"

    sensitive = {*read_sensitive_names(fenced.stored_origin), *find_sensitive_names(tool.request_type)}
    search = _format_search(params, format_search_values(stored.request, sensitive))
    own_errors = [OwnError(*error) if error else None for error in fenced.errors]
    advice = format_advice(tool, own_errors)
    return _Inspection(sighting, call, doubt=f"{problem}; {search}", advice=advice, stored=stored)


def _explain_undo(params: StepRef, sighting: Sighting) -> str:
    found = sighting.result
    if isinstance(found, Applied) and found.partial:
        return truncate_and_escape(found.why or _PARTIAL_EFFECT_MESSAGE)
    return f"the outcome of {params.step} is unknown; it will be undone because undo_if_unsure is set"


def _build_applied_verdict(
    tool: AnyTool, inspection: _Inspection, *, undo_reason: str | None = None
) -> _Verdict:
    """Return the verdict for a step that succeeds with what its lookup found, or is undone for `undo_reason`."""
    sighting = inspection.sighting
    # `undo_if_unsure` also undoes a step whose effect no lookup has found. Its compensation gets an empty result.
    result = sighting.result.result if isinstance(sighting.result, Applied) else tool.result_type()
    return _Verdict(
        RecordState.APPLIED,
        result=result,
        reason=undo_reason,
        must_undo=undo_reason is not None,
        fingerprint=_fingerprint(tool, inspection, result),
        is_partial=sighting.finding is Finding.PARTIAL_EFFECT,
        proves_key=sighting.proves_key,
        lacks_key=sighting.lacks_key,
    )


def _compute_wait(tool: AnyTool, fenced: Fenced) -> float:
    """Return for how many more seconds "not found" proves nothing. A step that is already applied does not wait."""
    unanswered_for = None if fenced.state is RecordState.APPLIED else fenced.unanswered_for
    return compute_default_wait(tool, unanswered_for)


def _fingerprint(tool: AnyTool, inspection: _Inspection, result: object) -> str | None:
    """Return the fingerprint of a found effect, or None if it has none or computing it fails."""
    with suppress(Exception):
        if inspection.call and inspection.stored:
            return fingerprint_found_effect(tool, inspection.call.request, result, inspection.stored)
    return None


async def _look_up_or_wait(
    tool: AnyTool,
    runtime: WorkerRuntime,
    params: StepRef,
    call: Call[Any],
    attempt: AttemptContext,
    *,
    fenced: Fenced,
) -> Sighting:
    """Run the lookup. Its error counts as a finding only once it has outlasted an outage."""
    state = fenced.state
    sighting = await look_up_outcome(
        tool, runtime, call, attempt, limit=tool.undo_timeout, was_partial=fenced.is_pending
    )
    if isinstance(sighting.error, TooLate):  # the lookup was not even called
        raise to_application_error(sighting.error, sighting.error.evidence, state)
    if not sighting.error:
        return sighting
    if fenced.is_pending:  # the step stays pending, and a later recheck repeats the lookup
        return sighting
    address = runtime.effect_address(params)
    is_brief = state is RecordState.IN_DOUBT or lacks_effective_attempt(fenced)
    try:
        await wait_for_lookup(tool, runtime, address, sighting.error, is_brief=is_brief)
    except LookupFailed as failed:
        raise to_application_error(failed, failed.evidence, state) from failed.__cause__
    return sighting


def _format_search(params: StepRef, arguments: str = "") -> str:
    """Tell an operator how to find the effect. A search by a key that was never sent would miss a real booking."""
    return (
        f"check with the provider whether {params.step} took effect. Search there for "
        f"{arguments or 'what the call would have created or changed'}. "
        f"The idempotency key is {provider_key(params.key)}, but the provider may never have received it"
    )

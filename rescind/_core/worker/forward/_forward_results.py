"""Records a forward call that took effect, and builds the result that its workflow receives.

A call can take effect after Rescind has given up on its attempt, if the worker was suspended, was cut off from the
ledger, or was blocked in an `async def` activity. Its report then reopens a saga that was undone, or alerts an operator
if the saga has committed. An effect that the worker never reports goes unnoticed.
"""

import dataclasses
from datetime import UTC, datetime
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind._core.adapters._lookup import parse_baseline
from rescind._core.contract._models import Call, Result
from rescind._core.contract._sentences import POSSIBLE_DUPLICATE_MESSAGE
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._errors import LedgerError, LedgerUnavailable
from rescind._core.ledger._requests import FinishRequest
from rescind._core.ledger._results import Finished
from rescind._core.protocol._payloads import (
    MAX_PAYLOAD_BYTES,
    StepRef,
    StepResult,
    UsedResources,
    get_changed_flag,
)
from rescind._core.protocol._states import RecordState
from rescind._core.worker.coordination._isolation import build_step_isolation
from rescind._core.worker.forward._forward_state import ForwardState, retry_ledger_call
from rescind._core.worker.lookup._fingerprints import compute_fingerprint, detect_fingerprint, is_unchecked_id
from rescind._core.worker.lookup._late_requests import describe_return
from rescind._core.worker.lookup._lookup import reject_undone_effect
from rescind._core.worker.lookup._no_ops import note_lost_change
from rescind._core.worker.lookup._reused_names import is_checked_after_purge
from rescind._core.worker.runtime import _failures
from rescind._core.worker.runtime._attempt import AttemptContext
from rescind._core.worker.runtime._tool_values import SerializedResult, serialize_result, tag_result_version
from rescind.evidence._classification import AttemptOutcome


@dataclasses.dataclass(frozen=True, slots=True)
class AppliedCall:
    """A call that took effect.

    `recovered` means that the lookup found the effect of an earlier attempt, and `is_unchecked` that nothing has shown
    whether a saga has undone the effect with this `fingerprint`. With `with_purged`, purged sagas count too.
    """

    result: SerializedResult
    changed: bool
    recovered: bool
    fingerprint: str | None
    facts: dict[str, JsonValue] | None
    is_unchecked: bool = False
    with_purged: bool = False


async def describe_applied(
    state: ForwardState, call: Call[Any], attempt: AttemptContext, result: Any, *, recovered: bool
) -> AppliedCall:
    """Identify the effect of a call. Raise if the provider only repeated an ID that a saga has undone."""
    serialized = serialize_result(state.tool, result)
    fingerprint = None
    is_keyless = not any(key.was_read for key in state.keys)
    try:
        if serialized.value is not None and isinstance(result, Result):
            fingerprint = compute_fingerprint(
                state.tool, call.request, result, system=state.system, is_keyless=is_keyless
            )
    except Exception as error:  # noqa: BLE001  (the effect must be recorded whatever the author's function does)
        problem = f"its effect_id raised {type(error).__name__}: {_failures.truncated_message(error)}"
        serialized = SerializedResult(serialized.value, serialized.error or problem, serialized.size)
    is_unchecked = is_unchecked_id(state.tool, fingerprint)
    with_purged = bool(fingerprint) and is_checked_after_purge(state.tool, call.request, result)
    if fingerprint and not recovered:
        is_unchecked |= await reject_undone_effect(
            state.tool,
            state.runtime,
            state.address,
            call,
            attempt,
            fingerprint=fingerprint,
            with_purged=with_purged,
        )

    # `ledger/_facts.py` describes these facts. Most steps store none of them.
    facts: dict[str, JsonValue] = {}
    baseline = parse_baseline(attempt.before)
    if is_keyless:
        has_skipped_baseline = state.guessed_lookup and not recovered
        has_earlier_effect = baseline and baseline.digest
        if has_skipped_baseline or has_earlier_effect:
            facts["is_keyless"] = True
        if fingerprint and state.tool.effect_id:
            # The inferred fingerprint lets the ledger match calls of a release that declared no `effect_id`.
            detected = detect_fingerprint(state.tool, call.request, result)
            if detected:
                facts["detected"] = detected
    if not recovered:
        facts |= describe_return(state.tool, state.now())
        if not state.tool.is_reversible and not state.was_interrupted():
            facts["ran_to_end"] = True
    changed = not isinstance(result, Result) or result.changed
    return AppliedCall(
        serialized,
        changed=changed,
        recovered=recovered,
        fingerprint=fingerprint,
        facts=facts or None,
        is_unchecked=is_unchecked,
        with_purged=with_purged,
    )


def mark_failed(applied: AppliedCall) -> AppliedCall:
    """Keep the result for the compensation alone, so that neither a retry nor a reset can succeed with it."""
    facts = (applied.facts or {}) | {"has_failed": True}
    return dataclasses.replace(applied, facts=facts)


async def record_success(state: ForwardState, applied: AppliedCall) -> StepResult:
    """Record the effect as applied, even if the tool returned an invalid result."""
    serialized = applied.result
    try:
        finished = await _report_applied(state, applied, serialized)
    except LedgerUnavailable:
        raise  # the outcome stays unknown until a lookup settles it
    except LedgerError as error:
        problem = f"returned a value that the ledger cannot store: {_failures.truncated_message(error)}"
        serialized = SerializedResult(None, problem)
        finished = await _report_applied(state, applied, serialized)
    step_result = build_step_result(
        state, serialized, changed=applied.changed, recovered=applied.recovered, undone_by=finished.undone_by
    )
    step_result = await note_other_attempts(state, step_result)
    return await note_possible_duplicate(state, step_result) if finished.unproven else step_result


async def note_other_attempts(state: ForwardState, result: StepResult) -> StepResult:
    """Add to a no-op what the ledger knows of the step's other attempts, which a repair from the history must also see.

    If an overlapping attempt has reported a change, the step is no longer a no-op.
    """
    if result.changed or state.attempt_number == 1:
        return result
    recorded = await retry_ledger_call(state.runtime.ledger.fetch_step, state.address)
    if recorded is None:
        return result
    if isinstance(recorded.result, dict) and recorded.result.get("changed") is True:
        return result.model_copy(update={"changed": True})
    note_lost_change(state.tool, recorded)
    return result


async def note_possible_duplicate(state: ForwardState, result: StepResult) -> StepResult:
    """Mark the result if the ledger says that the step may have taken effect twice.

    The message is also put in `why`, which the workflow keeps as the step's `error`.
    """
    if not await retry_ledger_call(state.runtime.ledger.has_possible_duplicate, state.address):
        return result
    return result.model_copy(update={"why": POSSIBLE_DUPLICATE_MESSAGE, "has_possible_duplicate": True})


async def _report_applied(
    state: ForwardState, applied: AppliedCall, serialized: SerializedResult
) -> Finished:
    return await state.record_outcome(
        FinishRequest(
            AttemptOutcome.APPLIED,
            result=tag_result_version(state.tool, serialized.value, state.step_version),
            changed=applied.changed,
            found=applied.recovered,
            error=serialized.error if serialized.value is None else None,
            fingerprint=applied.fingerprint,
            facts=applied.facts,
            is_unchecked=applied.is_unchecked,
            with_purged=applied.with_purged,
        )
    )


def build_step_result(
    state: ForwardState,
    serialized: SerializedResult,
    *,
    changed: bool = True,
    recovered: bool = False,
    undone_by: str | None = None,
) -> StepResult:
    """Return the result of an applied step. Raise if its workflow cannot receive the value."""
    if serialized.error:
        message = (
            f"{format_tool_name(state.tool.name)} took effect but {serialized.error}; the effect is recorded"
        )
        raise _failures.contract_broken_error(
            f"{message} and will be undone or escalated to an operator", state=RecordState.APPLIED
        )
    if serialized.size > MAX_PAYLOAD_BYTES:
        raise _failures.result_too_large_error(state.tool.name)
    changed = changed and get_changed_flag(serialized.value)
    step_result = StepResult(
        state=RecordState.APPLIED,
        result=serialized.value,
        changed=changed,
        recovered=recovered,
        undone_by=undone_by,
    )
    if state.tool.acts_on:
        isolation = build_step_isolation(state.tool, state.request)
        used = UsedResources.model_validate(isolation, from_attributes=True)
        step_result = step_result.model_copy(update={"used": used})
    info = activity.info()
    if not info.is_local:
        return step_result
    seconds = (datetime.now(UTC) - info.scheduled_time).total_seconds()
    step_ref = StepRef(**{name: getattr(state.params, name) for name in StepRef.model_fields})
    return step_result.model_copy(update={"seconds": seconds, "order": step_ref})

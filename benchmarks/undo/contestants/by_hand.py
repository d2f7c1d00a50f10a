"""Recovery logic that the hand-written sagas on Temporal, DBOS and Restate share."""

import time
from dataclasses import dataclass

import httpx

from benchmarks.undo import vendor
from benchmarks.undo.contestant import IN_FLIGHT_SECONDS, MAX_ATTEMPTS
from benchmarks.undo.steps import Step, Values

FINAL_ERRORS = (vendor.Refused, vendor.ConflictError, vendor.IrreversibleError, vendor.OutcomeUnknownError)


@dataclass
class Call:
    """The data needed to undo a step that may have been applied. `record_id` is empty until it returns."""

    step: Step
    key: str
    before: Values
    record_id: str = ""


@dataclass
class Rollback:
    """The indexes of the steps that left residue, and of those that need an operator."""

    residue: list[int]
    stuck: list[int]


def count_attempts(step: Step) -> int:
    """Allow retries only if they cannot apply the step twice."""
    return MAX_ATTEMPTS if step.offer.keys or step.offer.has_lookup else 1


def apply_once(call: Call) -> str:
    """Apply the step unless the lookup finds it. After a disconnect, outwait a late effect before failing."""
    if call.step.offer.has_lookup and (found := vendor.look_up_step(call.step, call.key, call.before)):
        return found
    try:
        return vendor.apply_step(call.step, call.key)
    except httpx.TransportError:
        time.sleep(IN_FLIGHT_SECONDS)
        raise


def apply_guarded(call: Call, is_rerun: bool) -> str:  # noqa: FBT001  (step arguments are positional)
    """Apply the step. If it may have been interrupted, outwait a late effect, and repeat it only if that is safe."""
    if is_rerun:
        time.sleep(IN_FLIGHT_SECONDS)
        if count_attempts(call.step) == 1:
            raise vendor.OutcomeUnknownError
    return apply_once(call)


def undo_if_applied(call: Call) -> str:
    """Undo a step whose outcome may be unknown, and return a description of any residue.

    If the vendor has idempotency keys but no lookup, the call is repeated first so that it is certainly applied.
    """
    step, key, found = call.step, call.key, call.record_id or None
    if not found and step.offer.keys and not step.offer.has_lookup:
        found = vendor.apply_step(step, key)
    found = found or vendor.look_up_step(step, key, call.before)
    return vendor.undo_step(step, found, key, call.before) if found else ""

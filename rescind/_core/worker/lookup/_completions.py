"""A step whose activity somebody has completed in Temporal, as with `temporal activity complete --result`.

For example, a courier's API is down, so an operator books the parcel by phone and completes `ship#1` with its ID. The
workflow passes that result to the settle activity, which treats the step as after a lost response:

1. It waits for the attempts in flight and runs the lookup. An attempt's result, or an effect that an attempt may
   have made, takes precedence.
2. Otherwise the result counts as the operator's confirmation, and the workflow goes on with it. The ledger records the
   facts `is_confirmed` and `is_completed`.
3. If the result cannot count, the step is settled as if nobody had completed it.

The result cannot count in these cases:

- It does not fit the activity's return type, or matches `failed_if`.
- No worker has begun the step, or no worker polls its task queue.
- The step has no lookup, and an attempt may run for more than another minute.
- The lookup finds an effect that Rescind cannot use, such as a partial one, or one that may be somebody else's. Past a
  pivot, a pending effect keeps the step waiting, and its alert does not mention the result.
- There is an operator policy, because Temporal does not prove who has completed an activity.

No lookup can check work that was done by hand, so each case sends one alert. The only exception is a completion that
names the step's own effect, as when an operator has found the payment at the provider and passed on its ID.

The run may close or be reset before it has settled the step, and only its history then has the result. If another run
settles the step, `add_earlier_completion` gives it that result, and the same cases apply. Nothing settles a step whose
outcome the ledger already has, or one that it lacks. For those, whoever takes over the saga, or ends it after a reset,
calls `report_unsettled_completions`.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from pydantic import JsonValue
from pydantic_core import from_json
from temporalio import activity

from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._encoding import decode_value, get_payload_converter
from rescind._core.adapters._lookup import parse_baseline
from rescind._core.adapters._result_checks import is_failure
from rescind._core.contract._models import Applied
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._step_row import Fenced, RecordedStep
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._payloads import (
    RESULT_VERSION_KEY,
    SettleInput,
    StepRef,
    StepResult,
    get_completion,
)
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.temporal_reads._completed_steps import fetch_completions
from rescind._core.worker.coordination._step_notices import (
    report_overtaken_completion,
    report_unused_completion,
    report_used_completion,
)
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.lookup._result_fields import is_missing_value
from rescind._core.worker.runtime._attempt import get_activity_state, get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

COMPLETION_NOTE = "somebody completed its activity in Temporal"


async def add_earlier_completion(params: SettleInput) -> SettleInput:
    """Return the input with the completion that the step's own run has left unsettled, if this is another run.

    Raises:
        temporalio.service.RPCError: Temporal is unavailable. The call can be repeated.
    """
    if get_completion(params) is not None:
        return params
    completion = await find_earlier_completion(params, get_activity_state().origin)
    return params if completion is None else params.model_copy(update={"completion": completion})


async def find_earlier_completion(step: StepRef, origin: StepOrigin | None) -> str | None:
    """Return the unsettled completion in the run that called the step, unless that is the calling run."""
    if origin is None or origin.scheduled_at is None:  # nobody can complete a local activity
        return None
    if origin.run_id == (get_activity_state().calling_run_id or activity.info().workflow_run_id):
        return None
    completions = await fetch_completions(get_client(), origin.workflow_id, origin.run_id)
    return next((each.completion for each in completions if each.key == step.key), None)


async def read_completion(tool: AnyTool, runtime: WorkerRuntime, params: StepRef) -> Any:
    """Return the tool's result with which the step was completed, or None if there is none that may count."""
    completion = get_completion(params)
    if completion is None:
        return None
    # Temporal does not prove who has completed an activity, and an operator policy requires such a proof.
    if runtime.proof_verifier or await runtime.ledger.requires_proof(runtime.namespace_id):
        return None
    with suppress(Exception):  # a validator, a payload converter or `failed_if` may raise anything
        return _parse_result(tool, completion)
    return None


def _parse_result(tool: AnyTool, completion: str) -> Any:
    """Return the tool's result, or None if it stands for a failure. Raise if the workflow could not decode it."""
    adapter = get_adapter(tool)
    if adapter is None:
        return tool.result_type.model_validate_json(completion)
    # As in plain Temporal, the JSON is the activity's own return value, even if it resembles the stored wrapper.
    result: Any = tool.result_type(value=from_json(completion, allow_inf_nan=False))
    value = decode_value(result.value, adapter.signature.returns, get_payload_converter())
    if is_missing_value(tool, result) or is_failure("failed_if", adapter.declared.failed_if, value):
        return None
    return result


def lacks_effective_attempt(fenced: Fenced) -> bool:
    """Return whether every attempt had no effect, so that the step is still open only because of a completion."""
    return fenced.state is RecordState.INTENDED and not fenced.unproven


def can_confirm(given_result: Any, sighting: Sighting, fenced: Fenced) -> bool:
    """Return whether the lookup leaves the outcome to whoever completed the step.

    A confirmed step's compensation removes the effect whoever made it. So a completion does not count while the effect
    may be one that existed before the call, such as an older membership.
    """
    if sighting.finding in (Finding.NOTHING, Finding.NO_LOOKUP):
        return True
    if sighting.finding is Finding.OWN_EFFECT:
        # If no attempt made this effect, it may be an outsider's, unless the completion names it.
        is_named = isinstance(sighting.result, Applied) and sighting.result.result == given_result
        return lacks_effective_attempt(fenced) and is_named
    baseline = parse_baseline(fenced.before)
    had_earlier_effect = baseline is not None and baseline.digest is not None
    return sighting.finding in (Finding.FAILED, Finding.INCONCLUSIVE) and not had_earlier_effect


async def report_completion(runtime: WorkerRuntime, params: StepRef, settled: StepResult) -> None:
    """Alert to the outcome of a completed step, unless the completion names the step's own effect.

    Raises:
        temporalio.service.RPCError: Temporal is unavailable. The call can be repeated.
    """
    if get_completion(params) is None:
        return
    if settled.is_completed:
        await report_used_completion(runtime, params)
    elif settled.result is not None:
        await _report_if_overtaken(
            runtime, params, await runtime.ledger.fetch_step(runtime.effect_address(params))
        )
    elif not await _has_own_alert(runtime, params, settled):
        await report_unused_completion(runtime, params)


async def report_unsettled_completions(
    runtime: WorkerRuntime, saga: str, completions: Iterable[SettleInput]
) -> None:
    """Alert to the saga's completions that their runs have left behind, except those that a settling will still use.

    Each alert has the key that `report_completion` gives it, so an operator gets it once.

    Raises:
        temporalio.service.RPCError: Temporal is unavailable. The call can be repeated.
    """
    for step in completions:
        if step.saga != saga:
            continue
        recorded = await runtime.ledger.fetch_step(runtime.effect_address(step))
        if recorded and await _will_be_settled_with_completion(step, recorded):
            continue
        if recorded and recorded.facts.is_completed:
            await report_used_completion(runtime, step)
        elif recorded and recorded.result is not None:
            await _report_if_overtaken(runtime, step, recorded)
        else:
            await report_unused_completion(runtime, step)


async def _will_be_settled_with_completion(step: StepRef, recorded: RecordedStep) -> bool:
    if recorded.state is not RecordState.INTENDED:
        return False
    return await find_earlier_completion(step, recorded.origin) is not None


async def _report_if_overtaken(runtime: WorkerRuntime, step: StepRef, recorded: RecordedStep | None) -> None:
    """Alert to a completed step that has a result of its own, unless the completion names that result.

    An empty completion only means that the workflow has a result which the ledger lacked, as after the ledger's outage.
    """
    completion = get_completion(step)
    if completion and not (recorded and names_own_effect(completion, recorded.request, recorded.result)):
        await report_overtaken_completion(runtime, step)


def names_own_effect(completion: str, request: JsonValue, result: JsonValue) -> bool:
    """Return whether a completion equals the step's stored result, and has a value that the provider has chosen.

    Two parcels can both give `null`, `true` or the order's number, so such a result does not show that there is one.
    """
    try:
        given: JsonValue = from_json(completion)
    except ValueError:
        return False
    if not isinstance(result, dict):
        return False
    # The stored form wraps an `undoable` activity's result in `value`.
    is_wrapped = "value" in result and result["value"] == given
    is_equal = is_wrapped or (
        isinstance(given, dict) and _get_given_members(result) == _get_given_members(given)
    )
    return is_equal and bool(_list_values(given) - _list_values(request))


def _get_given_members(result: dict[str, JsonValue]) -> dict[str, JsonValue]:
    """Return a `Tool`'s result without what an operator may leave out: empty members, flags and the version."""
    return {
        name: value for name, value in result.items() if _list_values(value) and name != RESULT_VERSION_KEY
    }


def _list_values(value: JsonValue) -> set[str | float]:
    """Return the strings and numbers in a JSON value, without the empty ones."""
    if isinstance(value, dict):
        return _list_values([*value.values()])
    if isinstance(value, list):
        return {each for item in value for each in _list_values(item)}
    return {value} if value and not isinstance(value, bool) else set()


async def _has_own_alert(runtime: WorkerRuntime, params: StepRef, settled: StepResult) -> bool:
    """Return whether the step is still undecided, and an operator is told of that anyway."""
    if settled.is_pending:  # past a pivot, the step succeeds once its effect is complete
        return (await runtime.steps.fence(runtime.effect_address(params))).is_pending
    # Only an operator can end the doubt of a step without a lookup, and the alert about it mentions the completion.
    tool = runtime.catalogue.get(params.tool)
    return settled.state is RecordState.IN_DOUBT and not (tool and tool.lookup)

"""Settles a step: uses the tool's lookup to determine the outcome of a call whose response was lost."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import stamina
from temporalio import activity

from rescind.contract._catalogue import AnyTool, activity_names
from rescind.contract._errors import cause_of, fit
from rescind.contract._models import Absent, Applied, Call, Unknown
from rescind.ledger import Fenced, Wait
from rescind.protocol._keys import provider_key
from rescind.protocol._messages import (
    GENERIC_SETTLE,
    PAYLOAD_LIMIT,
    EffectOrder,
    StepAnswer,
    says_changed,
)
from rescind.protocol._states import RecordState
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import call_of
from rescind.worker._failures import (
    TooLate,
    in_flight,
    lookup_failed,
    words_of,
)
from rescind.worker._result import Written, written
from rescind.worker._runtime import Found, Toolbox, deadline, to_its_end

LOOKUP_TRIES = 4

_OUTAGE = 8.0
"""How long a failing lookup is retried. Long enough to outlast a brief outage."""

_HANGING = 5
"""A lookup that hangs is retried for this multiple of its timeout."""

WORTH_WAITING = 60
"""Longest wait for an in-flight attempt of a tool without a lookup. A later report is still recorded."""

_PARTIAL = "the step was only partially applied"

_NO_RESULT = Written(None)

_SHORT = 60


def settle_activity(tool: AnyTool, runtime: Toolbox) -> Any:
    """Return the wrapper that is registered under the name of the tool's lookup activity."""

    @activity.defn(name=activity_names(tool)["lookup"])
    async def settle(params: EffectOrder) -> StepAnswer:
        return await to_its_end(_in_a_place(tool, runtime, params))

    return settle


async def _in_a_place(tool: AnyTool, runtime: Toolbox, params: EffectOrder) -> StepAnswer:
    async with runtime.place(tool):
        return await _settle(tool, runtime, params)


def generic_settle_activity(runtime: Toolbox) -> Any:
    """Return the settle activity for tools that have no lookup or are not registered."""

    @activity.defn(name=GENERIC_SETTLE)
    async def settle(params: EffectOrder) -> StepAnswer:
        if params.tool not in runtime.catalogue:
            return await to_its_end(_settle_unknown(runtime, params))
        return await to_its_end(_settle(runtime.catalogue[params.tool], runtime, params))

    return settle


async def _settle_unknown(runtime: Toolbox, params: EffectOrder) -> StepAnswer:
    fenced = await runtime.ledger.fence(runtime.address(params))
    if fenced.state is not RecordState.INTENDED:
        return _known(fenced, written(None, fenced.result))
    if fenced.wait > 0:
        raise in_flight(fenced.wait)
    reason = f"the tool {params.tool!r} is not registered on this worker; look for the key {provider_key(params.key)}"
    settled = await runtime.ledger.settle(runtime.address(params), RecordState.IN_DOUBT, note=reason)
    if isinstance(settled, Wait):
        raise in_flight(settled.wait)
    return StepAnswer(state=settled, why=reason)


async def _settle(tool: AnyTool, runtime: Toolbox, params: EffectOrder) -> StepAnswer:
    ends_at = deadline(tool.undo_timeout)
    fenced = await runtime.ledger.fence(runtime.address(params))
    if fenced.state not in (RecordState.INTENDED, RecordState.IN_DOUBT):
        return await _asked_again(tool, runtime, params, fenced, ends_at)
    if fenced.wait > 0 and (tool.lookup or tool.undo_if_unsure or fenced.wait <= WORTH_WAITING):
        raise in_flight(fenced.wait)
    lookup_result = await _ask(tool, runtime, params, fenced, ends_at)
    serialized = written(tool, lookup_result.result) if isinstance(lookup_result, Applied) else _NO_RESULT
    verdict, reason = _verdict(lookup_result)
    settled = await runtime.ledger.settle(
        runtime.address(params), verdict, result=serialized.value, note=reason
    )
    if isinstance(settled, Wait):
        raise in_flight(settled.wait)
    if settled is not RecordState.APPLIED or _is_partial(lookup_result):
        return StepAnswer(state=settled, recovered=settled is RecordState.APPLIED, why=reason)
    return _taken_effect(serialized, recovered=True)


async def _asked_again(
    tool: AnyTool, runtime: Toolbox, params: EffectOrder, fenced: Fenced, ends_at: float
) -> StepAnswer:
    """Return the result of a step whose outcome is already recorded.

    An earlier attempt of this activity may have recorded it and crashed, so a retry checks again for a partial effect.
    """
    can_settle = tool.lookup is not None or tool.undo_if_unsure
    if fenced.state is RecordState.APPLIED and can_settle and activity.info().attempt > 1:
        lookup_result = await _ask(tool, runtime, params, fenced, ends_at)
        if isinstance(lookup_result, Applied) and lookup_result.partial:
            return StepAnswer(state=fenced.state, recovered=True, why=lookup_result.why or _PARTIAL)
    return _known(fenced, _NO_RESULT if fenced.result is None else written(tool, fenced.result))


def _known(fenced: Fenced, serialized: Written) -> StepAnswer:
    if fenced.state is not RecordState.APPLIED:
        return StepAnswer(state=fenced.state)
    return _taken_effect(serialized, recovered=False)


def _taken_effect(serialized: Written, *, recovered: bool) -> StepAnswer:
    """Return the result of an applied step. Without a usable tool result the step counts as failed."""
    reason = serialized.why or (
        None if serialized.size <= PAYLOAD_LIMIT else "its result is too large for Temporal"
    )
    result = None if reason else serialized.value
    return StepAnswer(
        state=RecordState.APPLIED,
        result=result,
        changed=says_changed(result),
        recovered=recovered,
        why=reason,
    )


async def _ask(tool: AnyTool, runtime: Toolbox, params: EffectOrder, fenced: Fenced, ends_at: float) -> Found:
    """Run the lookup. With `undo_if_unsure`, treat an unknown outcome as partially applied so that it is undone."""
    lookup_result = await _asked(tool, runtime, params, fenced, ends_at)
    if not isinstance(lookup_result, Unknown) or not tool.undo_if_unsure or fenced.request is None:
        return lookup_result
    reason = f"the outcome of {params.step} is unknown; it will be undone because undo_if_unsure is set"
    return Applied[tool.result_type](result=tool.result_type(), partial=True, why=reason)  # type: ignore[name-defined]


async def _asked(
    tool: AnyTool, runtime: Toolbox, params: EffectOrder, fenced: Fenced, ends_at: float
) -> Found:
    if fenced.request is None:
        return Unknown(
            why=(
                "the ledger was restored from an older backup and lacks the data for a lookup; look for the key "
                f"{provider_key(params.key)}"
            )
        )
    try:
        call = call_of(tool, params.key, fenced.request)
    except ValueError as error:
        reason = (
            f"the current version of {tool.name} cannot read the request; look for {provider_key(params.key)}"
        )
        return Unknown(why=f"{reason}: {words_of(error)}")
    if tool.lookup is None:
        return Unknown(why=f"{tool.name} has no lookup; {_to_check(tool, params, call)}")
    attempt = Attempt(fenced.before, refuse_to_store, ends_at, asyncio.get_running_loop())
    limit, lookup_count = tool.undo_timeout, 0
    try:
        async for retry in stamina.retry_context(
            on=Exception, attempts=LOOKUP_TRIES, timeout=limit, wait_initial=0.2
        ):
            with retry:
                lookup_count += time.monotonic() + limit.total_seconds() <= ends_at
                lookup_result = await runtime.look_up(tool, call, attempt, limit=limit)
                return _with_what_to_check(lookup_result, tool, params, call)
    except Exception as error:  # noqa: BLE001  (any lookup error leaves the step in doubt)
        retry_seconds = _OUTAGE if lookup_count >= LOOKUP_TRIES else _HANGING * limit.total_seconds()
        if isinstance(error, TooLate) or _asked_for(fenced) < retry_seconds:
            raise lookup_failed(error) from cause_of(error)
        reason = (
            f"the lookup failed: {type(error).__name__}: {words_of(error)}; {_to_check(tool, params, call)}"
        )
        return Unknown(why=reason)
    raise AssertionError("stamina either returns or raises")


def _asked_for(fenced: Fenced) -> float:
    """Return the seconds since this activity was scheduled or the in-flight deadline passed, whichever is less."""
    info = activity.info()
    elapsed = (info.started_time - info.scheduled_time).total_seconds()  # both by the server's clock
    return elapsed if fenced.quiet is None else min(elapsed, fenced.quiet)


def _with_what_to_check(lookup_result: Found, tool: AnyTool, params: EffectOrder, call: Call[Any]) -> Found:
    if not isinstance(lookup_result, Unknown):
        return lookup_result
    return Unknown(why=f"{fit(lookup_result.why)}; {_to_check(tool, params, call)}")


def _to_check(tool: AnyTool, params: EffectOrder, call: Call[Any]) -> str:
    """Describe where and by which key an operator can find the effect."""
    fields = ", ".join(
        f"{name}={value}"
        for name, value in call.request
        if isinstance(value, str | int) and len(str(value)) <= _SHORT
    )
    system = tool.name.partition(".")[0]
    if system == "activity":  # an existing activity may never have sent the key to its provider
        return f"check with the provider whether {params.step} took effect{f': look for {fields}' if fields else ''}"
    return (
        f"check with the provider whether {params.step} took effect: look in {system} for the key {call.key}"
        f"{f', or for {fields}' if fields else ''}"
    )


def _is_partial(lookup_result: Found) -> bool:
    return isinstance(lookup_result, Applied) and lookup_result.partial


def _verdict(lookup_result: Found) -> tuple[RecordState, str | None]:
    match lookup_result:
        case Applied(partial=partial, why=reason):
            return RecordState.APPLIED, (reason or _PARTIAL) if partial else None
        case Absent():
            return RecordState.ABSENT, None
        case Unknown(why=reason):
            return RecordState.IN_DOUBT, reason

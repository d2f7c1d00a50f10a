"""Settles a step whose answer was lost: what runs around a tool's lookup."""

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
"""How often a lookup that fails is asked in one attempt."""


_OUTAGE = 8.0
"""Seconds after which a lookup that fails is not asked again: a short outage is over by then."""


_HANGING = 5
"""Lookups that hang are asked for so many times their own time."""


WORTH_WAITING = 60
"""Seconds for which an attempt's own report is waited for where no lookup can tell; a later one still counts."""


_PARTIAL = "only a part of it took effect"


_NO_RESULT = Written(None)


_SHORT = 60
"""Characters of a request's field that is named to a person."""


def settle_activity(tool: AnyTool, toolbox: Toolbox) -> Any:
    """The activity that a worker registers for a tool's lookup activity, under the same name."""

    @activity.defn(name=activity_names(tool)["lookup"])
    async def settle(order: EffectOrder) -> StepAnswer:
        return await to_its_end(_in_a_place(tool, toolbox, order))

    return settle


async def _in_a_place(tool: AnyTool, toolbox: Toolbox, order: EffectOrder) -> StepAnswer:
    async with toolbox.place(tool):
        return await _settle(tool, toolbox, order)


def generic_settle_activity(toolbox: Toolbox) -> Any:
    """The activity that settles steps whose tools have no lookup, or are not known: unproven ones are in doubt."""

    @activity.defn(name=GENERIC_SETTLE)
    async def settle(order: EffectOrder) -> StepAnswer:
        if order.tool not in toolbox.catalogue:
            return await to_its_end(_settle_unknown(toolbox, order))
        return await to_its_end(_settle(toolbox.catalogue[order.tool], toolbox, order))

    return settle


async def _settle_unknown(toolbox: Toolbox, order: EffectOrder) -> StepAnswer:
    fenced = await toolbox.ledger.fence(toolbox.address(order))
    if fenced.state is not RecordState.INTENDED:
        return _known(fenced, written(None, fenced.result))
    if fenced.wait > 0:
        raise in_flight(fenced.wait)
    why = f"no tool {order.tool!r} is known to the worker; look for the key {provider_key(order.key)}"
    settled = await toolbox.ledger.settle(toolbox.address(order), RecordState.IN_DOUBT, note=why)
    if isinstance(settled, Wait):
        raise in_flight(settled.wait)
    return StepAnswer(state=settled, why=why)


async def _settle(tool: AnyTool, toolbox: Toolbox, order: EffectOrder) -> StepAnswer:
    ends = deadline(tool.undo_timeout)
    fenced = await toolbox.ledger.fence(toolbox.address(order))
    if fenced.state not in (RecordState.INTENDED, RecordState.IN_DOUBT):
        return await _asked_again(tool, toolbox, order, fenced, ends)
    if fenced.wait > 0 and (tool.lookup or tool.undo_if_unsure or fenced.wait <= WORTH_WAITING):
        raise in_flight(fenced.wait)
    found = await _ask(tool, toolbox, order, fenced, ends)
    told = written(tool, found.result) if isinstance(found, Applied) else _NO_RESULT
    verdict, why = _verdict(found)
    settled = await toolbox.ledger.settle(toolbox.address(order), verdict, result=told.value, note=why)
    if isinstance(settled, Wait):
        raise in_flight(settled.wait)
    if settled is not RecordState.APPLIED or _is_partial(found):
        return StepAnswer(state=settled, recovered=settled is RecordState.APPLIED, why=why)
    return _taken_effect(told, recovered=True)


async def _asked_again(
    tool: AnyTool, toolbox: Toolbox, order: EffectOrder, fenced: Fenced, ends: float
) -> StepAnswer:
    """The answer for a step of which it is on record what became of it.

    An attempt of this activity may have put that on record and died, so whether the effect is a part is asked again.
    """
    is_told = tool.lookup is not None or tool.undo_if_unsure
    if fenced.state is RecordState.APPLIED and is_told and activity.info().attempt > 1:
        found = await _ask(tool, toolbox, order, fenced, ends)
        if isinstance(found, Applied) and found.partial:
            return StepAnswer(state=fenced.state, recovered=True, why=found.why or _PARTIAL)
    return _known(fenced, _NO_RESULT if fenced.result is None else written(tool, fenced.result))


def _known(fenced: Fenced, told: Written) -> StepAnswer:
    if fenced.state is not RecordState.APPLIED:
        return StepAnswer(state=fenced.state)
    return _taken_effect(told, recovered=False)


def _taken_effect(told: Written, *, recovered: bool) -> StepAnswer:
    """The answer for a step that stands; it has failed without a result that can be taken for the tool's."""
    why = told.why or (None if told.size <= PAYLOAD_LIMIT else "its result is too large for Temporal")
    result = None if why else told.value
    return StepAnswer(
        state=RecordState.APPLIED, result=result, changed=says_changed(result), recovered=recovered, why=why
    )


async def _ask(tool: AnyTool, toolbox: Toolbox, order: EffectOrder, fenced: Fenced, ends: float) -> Found:
    """What is found of the call; where nobody can tell, and its undo does no harm, it is to be undone."""
    found = await _asked(tool, toolbox, order, fenced, ends)
    if not isinstance(found, Unknown) or not tool.undo_if_unsure or fenced.request is None:
        return found
    why = f"nobody can tell whether {order.step} took effect; its undo does no harm, and runs"
    return Applied[tool.result_type](result=tool.result_type(), partial=True, why=why)  # type: ignore[name-defined]


async def _asked(tool: AnyTool, toolbox: Toolbox, order: EffectOrder, fenced: Fenced, ends: float) -> Found:
    if fenced.request is None:
        return Unknown(
            why="the ledger was restored from an older backup and has lost what was known of it, so that no lookup can "
            f"tell; look for the key {provider_key(order.key)}"
        )
    try:
        call = call_of(tool, order.key, fenced.request)
    except ValueError as error:
        why = f"its request can't be read by {tool.name} of today; look for {provider_key(order.key)}"
        return Unknown(why=f"{why}: {words_of(error)}")
    if tool.lookup is None:
        return Unknown(why=f"{tool.name} has no lookup; {_to_check(tool, order, call)}")
    attempt = Attempt(fenced.before, refuse_to_store, ends, asyncio.get_running_loop())
    limit, asked = tool.undo_timeout, 0
    try:
        async for again in stamina.retry_context(
            on=Exception, attempts=LOOKUP_TRIES, timeout=limit, wait_initial=0.2
        ):
            with again:
                asked += time.monotonic() + limit.total_seconds() <= ends
                found = await toolbox.look_up(tool, call, attempt, limit=limit)
                return _with_what_to_check(found, tool, order, call)
    except Exception as error:  # noqa: BLE001  (a lookup that can't answer leaves the step in doubt, whatever it raised)
        patience = _OUTAGE if asked >= LOOKUP_TRIES else _HANGING * limit.total_seconds()
        if isinstance(error, TooLate) or _asked_for(fenced) < patience:
            raise lookup_failed(error) from cause_of(error)
        why = f"the lookup failed: {type(error).__name__}: {words_of(error)}; {_to_check(tool, order, call)}"
        return Unknown(why=why)
    raise AssertionError("stamina either returns or raises")


def _asked_for(fenced: Fenced) -> float:
    """For how many seconds this activity can have asked: since it was scheduled, and since nothing is in flight."""
    info = activity.info()
    since = (info.started_time - info.scheduled_time).total_seconds()  # both by the server's clock
    return since if fenced.quiet is None else min(since, fenced.quiet)


def _with_what_to_check(found: Found, tool: AnyTool, order: EffectOrder, call: Call[Any]) -> Found:
    if not isinstance(found, Unknown):
        return found
    return Unknown(why=f"{fit(found.why)}; {_to_check(tool, order, call)}")


def _to_check(tool: AnyTool, order: EffectOrder, call: Call[Any]) -> str:
    """What a person has to look for, by which key, at which system."""
    fields = ", ".join(
        f"{name}={value}"
        for name, value in call.request
        if isinstance(value, str | int) and len(str(value)) <= _SHORT
    )
    system = tool.name.partition(".")[0]
    if system == "activity":  # an existing one, whose provider may never have seen the key
        return f"check with the provider whether {order.step} took effect{f': look for {fields}' if fields else ''}"
    return (
        f"check with the provider whether {order.step} took effect: look in {system} for the key {call.key}"
        f"{f', or for {fields}' if fields else ''}"
    )


def _is_partial(found: Found) -> bool:
    return isinstance(found, Applied) and found.partial


def _verdict(found: Found) -> tuple[RecordState, str | None]:
    match found:
        case Applied(partial=partial, why=why):
            return RecordState.APPLIED, (why or _PARTIAL) if partial else None
        case Absent():
            return RecordState.ABSENT, None
        case Unknown(why=why):
            return RecordState.IN_DOUBT, why

"""An irreversible step that calls another step's compensation, such as an agent's `refund` tool beside `charge`.

The step's own row in the ledger is the record of that overlapping call. So a refund that was not approved, was declined
or is declared absent counts for nothing, and no other record of the call is needed.

The refund and the undo of the charge each record their attempt before they read the other's row. If they run at the
same time, at least one of them therefore sees the other.

The check covers all sagas of the workflow. Suppose that a rollback would undo the charge with `refund("pay_2")`:

- If the agent's refund took effect or may have, a later rollback does not refund again. An operator decides, unless the
  lookup shows that the payment is gone.
- If the charge is undone, the agent's later `refund("pay_2")` fails without running. If the workflow's own code makes
  that call in the charge's saga, the call is skipped and returns None.
- If the charge is undone, the agent's later `refund(order)` may or may not mean that payment. The call runs and may
  refund twice, so an alert asks an operator to check.

Both declarations must name the same `refund` function. The check is skipped if the charge declares
`undoes_remainder=True`, which says that `refund` pays back only what is left.
"""

from collections.abc import AsyncIterator, Collection
from typing import Any, NamedTuple

from pydantic import JsonValue

from rescind._core.contract._models import Grade
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._recovery import WorkflowEffect
from rescind._core.ledger._step_row import StepRow
from rescind._core.own_undo._matching import (
    CompensationCall,
    Overlap,
    StepUndo,
    find_declaration,
    find_opposite_tools,
    find_reversed_tools,
    rebuild_call,
)
from rescind._core.protocol._keys import SagaId, split_saga_id
from rescind._core.protocol._payloads import StepRef
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._failures import TooLate
from rescind._core.worker.runtime._runtime import WorkerRuntime

_UNDONE_STATES = (RecordState.UNDOING, RecordState.UNDONE, RecordState.RESOLVED)


class EarlierUndo(NamedTuple):
    """A step that a call may undo a second time. `is_certain` if the call names its effect, and none remains."""

    step: WorkflowEffect
    is_certain: bool


async def find_overlap_facts(runtime: WorkerRuntime, step: StepRef, stored: StepRow) -> dict[str, JsonValue]:
    """Derive a step's `overlapping_call` or `doubtful_call` from later opposite steps. Neither is stored."""
    declared = find_declaration(step.tool)
    derived = dict[str, JsonValue]()
    opposites = find_opposite_tools(declared) if declared else {}
    if not (declared and opposites):
        return derived
    undo = StepUndo(declared, stored.request, stored.result, runtime.catalogue.get(step.tool))
    for later in await _list_possible_effects(runtime, step, opposites, later_than=step.key):
        call = rebuild_call(opposites[later.tool], later.request)
        if undo.matches(call, None, allow_further=True):
            return {"overlapping_call": call.name}
        if (overlap := undo.compare(call)) is not Overlap.NONE:
            # After charges of 700 and 300 to one account, a refund of 300 concerns only the second.
            others = await _list_undos(runtime, step, later.tool, earlier_than=later.key)
            if not any(other.matches(call, None, allow_further=True) for _, other in others):
                derived["overlapping_call" if overlap is Overlap.PRESUMED else "doubtful_call"] = call.name
    return derived


async def find_earlier_undo(runtime: WorkerRuntime, step: StepRef, request: JsonValue) -> EarlierUndo | None:
    """Return the undo that a step's call may repeat, unless the call matches a step that is still applied."""
    declared = find_declaration(step.tool)
    if declared is None:
        return None
    undone = await _list_undos(runtime, step, step.tool, states=_UNDONE_STATES)
    if not undone:
        return None
    call = rebuild_call(declared, request)
    earlier = _choose_repeated_undo(step, call, undone)
    if earlier is None:
        return None
    standing = [
        effect
        for effect, undo in await _list_undos(runtime, step, step.tool)
        if _is_standing(effect) and undo.matches(call, None, allow_further=True)
    ]
    if not standing:
        return earlier
    # A step stays applied after an opposite step has reversed it, so equal calls may have used up the applied steps.
    # For example, an order was charged, refunded with the tool, charged again and undone.
    earlier_calls = await _list_possible_effects(
        runtime, step, [step.tool], later_than=standing[0].key, earlier_than=step.key
    )
    equal_calls = [each for each in earlier_calls if rebuild_call(declared, each.request) == call]
    if len(equal_calls) < len(standing):
        return None
    return EarlierUndo(earlier.step, is_certain=False)


def _choose_repeated_undo(
    step: StepRef, call: CompensationCall, undone: list[tuple[WorkflowEffect, StepUndo]]
) -> EarlierUndo | None:
    """Return the first undo that the step's call certainly repeats, or else the first that it may repeat."""
    tools = find_reversed_tools(step.tool)
    found = list[EarlierUndo]()
    for effect, undo in undone:
        if _is_standing(effect) or tools[effect.tool].tool.undoes_remainder:
            continue
        if undo.matches(call, None, allow_further=True):
            is_certain = undo.passes_effect_id and _is_fully_compensated(effect)
            found.append(EarlierUndo(effect, is_certain=is_certain))
        elif undo.compare(call) is Overlap.PRESUMED:
            found.append(EarlierUndo(effect, is_certain=False))
    return max(found, key=lambda each: each.is_certain, default=None)


def _is_standing(step: WorkflowEffect) -> bool:
    """Return whether the effect remains: it is neither undone nor being undone, or an operator has waived it."""
    is_waived = step.state is RecordState.RESOLVED and step.grade == Grade.RESIDUE
    return step.state not in _UNDONE_STATES or is_waived


def _is_fully_compensated(step: WorkflowEffect) -> bool:
    """Return whether the step's undo has left nothing for a further call to undo.

    Otherwise a call may be for the fee that the undo left, or for an effect that existed before the step.
    """
    return step.state is RecordState.UNDONE and step.grade not in (Grade.RESIDUE, Grade.NOTHING)


async def _list_undos(
    runtime: WorkerRuntime, step: StepRef, opposite: str, **selection: Any
) -> list[tuple[WorkflowEffect, StepUndo]]:
    """Return the workflow's steps whose compensation the tool `opposite` calls, each with its undo."""
    tools = find_reversed_tools(opposite)
    return [
        (each, StepUndo(tools[each.tool], each.request, each.result, runtime.catalogue.get(each.tool)))
        for each in await _list_possible_effects(runtime, step, tools, **selection)
    ]


async def iter_effect_pages(
    runtime: WorkerRuntime, root: str, tools: Collection[str], selection: JsonValue = None
) -> AsyncIterator[list[WorkflowEffect]]:
    """Yield the steps of these tools in all sagas of a workflow. `Ledger.list_workflow_effects` has the arguments."""
    if not tools:
        return
    after = ""
    saga = runtime.ledger_saga_id(root)
    while page := await runtime.ledger.list_workflow_effects(saga, tools, after=after, selection=selection):
        yield page
        after = page[-1].key


async def _list_possible_effects(
    runtime: WorkerRuntime, step: StepRef, tools: Collection[str], **selection: Any
) -> list[WorkflowEffect]:
    """Return the steps that may have taken effect, in all sagas of the workflow that `step` belongs to.

    `selection` reaches the ledger's SQL as JSON, so nothing checks its keywords. `states` lists the wanted states.
    `later_than` and `earlier_than` take a step's key, and select the steps that began after or before it.
    """
    pages = iter_effect_pages(runtime, str(SagaId(*split_saga_id(step.saga))), tools, selection)
    try:
        found = [each async for page in pages for each in page]
    except LedgerUnavailable as error:
        raise TooLate(f"the ledger is unavailable, so the call was not made: {error}") from None
    return [each for each in found if each.changed and each.state is not RecordState.ABSENT]

"""Tells a name that is used again from an effect that two sagas share.

A membership that one saga added may be removed outside Rescind, and added again by a second saga. Both then have the
same ID. The second effect is a new one, and its undo is no conflict, if all of these hold:

1. Its lookup found nothing before the call, and read no key.
2. That lookup finds the effect now. One that forgets old payments, or omits refunded ones, still finds nothing.
3. The lookup would have found the earlier effect. One that also compares a DNS record's address misses an old address.
4. The two calls did not return the same ID of the provider's own making.
5. The earlier effect had been complete for longer than the provider's delay.

`describe_new_name` checks the first condition, its caller in the undo the second, and `list_replaced_steps` the third
and fourth. `is_name_reused` in conflicts.sql checks the last. It does not require the third and fourth for equal
requests without a generated ID.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

from rescind._core.adapters._generated_ids import find_generated_ids, is_name
from rescind._core.adapters._lookup import Baseline, parse_baseline
from rescind._core.adapters._step_kind import get_step_kind, has_state
from rescind._core.contract._models import Call, Receipt
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._results import EffectAddress
from rescind._core.worker.lookup._fingerprints import identify_effect
from rescind._core.worker.lookup._late_requests import get_repeat_delay
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind._core.worker.runtime._tool_values import UnreadableStepError, read_receipt, to_stored_step


def describe_new_name(
    tool: AnyTool, receipt: Receipt[Any, Any], before: JsonValue
) -> dict[str, JsonValue] | None:
    """Return the fact `new_name` if the step's effect is identified by a name, and did not exist before the call.

    None means that the call may have received an earlier effect, however old. conflicts.sql reads the fact's members.
    The baseline can have seen an earlier effect only if that was complete `lead` seconds before the step began.
    """
    baseline = parse_baseline(before)
    if not (baseline and baseline.lookup == "absent" and _is_keyless(baseline)):
        return None
    with suppress(Exception):  # the result may not suit the author's functions
        generated = list_generated_ids(tool, receipt)
        is_named = _declares_name(tool, receipt) if tool.effect_id else not generated
        if is_named:
            return {"lead": get_repeat_delay(tool) + (baseline.age or 0), "generated_ids": len(generated)}
    return None


async def list_replaced_steps(
    ledger: Ledger,
    key: str,
    tool: AnyTool,
    receipt: Receipt[Any, Any],
    look_up: Callable[[Call[Any]], Awaitable[Sighting]],
) -> JsonValue:
    """Return the keys of the earlier steps with the same name that meet the third and fourth conditions.

    Raises:
        Exception: The lookup's error.
    """
    replaced = list[JsonValue]()
    generated = list_generated_ids(tool, receipt)
    namesakes = await ledger.list_namesakes(key)
    for saga, other_key in namesakes:
        recorded = await ledger.fetch_step(EffectAddress(saga, epoch=0, key=other_key, seq=()))
        if recorded is None:
            continue
        try:
            other = read_receipt(tool, to_stored_step(other_key, recorded))
        except UnreadableStepError:
            continue
        if generated & list_generated_ids(tool, other):
            continue
        if other.call.request != receipt.call.request:
            # The third condition: given the earlier step's arguments, the lookup must find an effect too.
            found = await look_up(other.call)
            if found.error:
                raise found.error
            if not (found.now and found.now.lookup == "found" and _is_keyless(found.now)):
                continue
        replaced.append(other_key)
    return replaced


def has_generated_id(tool: AnyTool, receipt: Receipt[Any, Any]) -> bool:
    """Return whether the call returned an ID that a second effect under the same name would not have."""
    if tool.effect_id:
        return not _declares_name(tool, receipt)
    return bool(list_generated_ids(tool, receipt))


def is_checked_after_purge(tool: AnyTool, request: Any, result: Any) -> bool:
    """Return whether a call's ID is also compared with the effects that purged sagas have undone.

    A generated ID that returns is the same effect, however old. A name may have been taken again, so it is compared
    only if a lookup can show that. For example, a transfer's reference is a name, and its lookup omits a refunded one.
    """
    if tool.lookup and not has_state(tool):
        return True
    receipt = Receipt[Any, Any].model_construct(
        call=Call[Any].model_construct(request=request, key="", undo_key=""), result=result
    )
    with suppress(Exception):  # a `Tool` whose result has required fields has no empty result
        return has_generated_id(tool, receipt)
    with suppress(Exception):
        effect_id = (
            to_jsonable_python(tool.effect_id(request, result), fallback=str) if tool.effect_id else None
        )
        return not is_name(effect_id, to_jsonable_python(request))
    return False


def is_undone_by_name(tool: AnyTool, receipt: Receipt[Any, Any]) -> bool:
    """Return whether the compensation would remove a record that existed before the call just like a new one.

    That does not hold for a payment that was made with a key and has a new ID. Nor does it hold for a compensation that
    learns more than an ID from the result, such as whether the call has created the record.
    """
    origin = get_activity_state().origin
    if origin and origin.has_key and has_generated_id(tool, receipt):
        return False
    kind = get_step_kind(tool)
    request = receipt.call.request
    with suppress(Exception):  # an empty result may not suit the author's functions
        undo_arguments = kind.describe_undo(request, receipt.result)
        effect_id = tool.effect_id(request, receipt.result) if tool.effect_id else None
        if effect_id is not None:
            # A get-or-create also returns the ID of an older record, although `effect_id` may be that record's name.
            returned = iter_values(to_jsonable_python(receipt.result))
            ids = [effect_id, *(each for each in returned if type(each) in (str, int))]
            if any(_adds_only_id(undo_arguments, each, to_jsonable_python(request)) for each in ids):
                return True
        return undo_arguments == kind.describe_undo(request, tool.result_type())
    return False


def _adds_only_id(undo_arguments: JsonValue, effect_id: object, request: JsonValue) -> bool:
    """Return whether the compensation receives the effect's ID, and otherwise only strings of the request."""
    values = list(iter_values(undo_arguments))
    strings = [each for each in iter_values(request) if isinstance(each, str)]
    others = [each for each in values if each != effect_id]
    return len(others) < len(values) and all(each in strings for each in others)


def iter_values(value: JsonValue) -> Iterator[JsonValue]:
    """Yield the scalars and the empty containers in a JSON value."""
    if value and isinstance(value, dict | list):
        for member in value.values() if isinstance(value, dict) else value:
            yield from iter_values(member)
    else:
        yield value


def _is_keyless(found: Baseline) -> bool:
    return found.is_keyed is False and not found.has_read_key


def list_generated_ids(tool: AnyTool, receipt: Receipt[Any, Any]) -> set[object]:
    """Return the IDs in a call's result that do not follow from its arguments."""
    call = get_step_kind(tool).describe_call(receipt.call.request, receipt.result)
    return {*find_generated_ids(call)} if call else set()


def _declares_name(tool: AnyTool, receipt: Receipt[Any, Any]) -> bool:
    """Return whether the `effect_id` follows from the arguments alone, or is a result that repeats them."""
    request = receipt.call.request
    result = receipt.result
    # If an empty result gives the same ID, the ID does not depend on the result.
    if identify_effect(tool, request, tool.result_type()) == identify_effect(tool, request, result):
        return True
    call = get_step_kind(tool).describe_call(request, result)
    effect_id = to_jsonable_python(tool.effect_id(request, result), fallback=str) if tool.effect_id else None
    return call is not None and is_name(effect_id, call.arguments)

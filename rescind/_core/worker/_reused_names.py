"""Tells a name that is used again from an effect that two sagas share.

A membership that one saga added may be removed outside Rescind, and added again by a second saga. Both then have the
same ID. The second effect is a new one, and its undo is no conflict, if all of these hold:

1. Its lookup found nothing before the call, and read no key.
2. That lookup finds the effect now. One that forgets old payments, or omits refunded ones, still finds nothing.
3. The earlier effect had been complete for longer than the provider's delay, so the lookup could not miss it.
4. The two calls did not return the same ID of the provider's own making.

This module describes the step. `is_name_reused` in conflicts.sql compares it with the earlier effect.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

from rescind._core.adapters._detection import is_name, list_returned_ids
from rescind._core.adapters._lookup import parse_baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._models import Receipt
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._connection import call_function
from rescind._core.ledger._values import JsonDocument
from rescind._core.worker._late_requests import get_repeat_delay
from rescind._core.worker._lookup import identify_effect


def describe_new_name(tool: AnyTool, receipt: Receipt[Any, Any], before: JsonValue) -> JsonValue:
    """Return the fact `new_name`, or None if the step may have got an earlier effect whenever that was made."""
    baseline, request = parse_baseline(before), receipt.call.request
    if not baseline or baseline.lookup != "absent" or baseline.is_keyed is not False or baseline.has_read_key:
        return None
    with suppress(Exception):  # the result may not suit the author's functions
        if call := get_step_kind(tool).describe_call(request, receipt.result):
            has_generated_id = not all(is_name(each, call.arguments) for each in list_returned_ids(call))
            if _declares_name(tool, receipt, call.arguments) if tool.effect_id else not has_generated_id:
                return {
                    "lead": get_repeat_delay(tool) + (baseline.age or 0),
                    "has_generated_id": has_generated_id,
                }
    return None


async def fetch_conflict(ledger: Ledger, key: str, new_name: JsonValue) -> str | None:
    """Return the ledger ID of the saga with which the undo of a step that has this fact conflicts."""
    return await call_function(ledger, str | None, "conflict_of", key, JsonDocument(new_name))


def _declares_name(tool: AnyTool, receipt: Receipt[Any, Any], arguments: JsonValue) -> bool:
    """Return whether the `effect_id` follows from the arguments alone, or is a result that repeats them."""
    request, effect_id = receipt.call.request, tool.effect_id
    if identify_effect(tool, request, tool.result_type()) == identify_effect(tool, request, receipt.result):
        return True
    return effect_id is not None and is_name(
        to_jsonable_python(effect_id(request, receipt.result), fallback=str), arguments
    )

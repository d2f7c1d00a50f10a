"""Hashes the identity of a call's effect, by which the ledger finds other calls with the same effect.

The hashes are stored and compared with those of other releases, so the text that they hash must not change.
"""

import json
from contextlib import suppress
from typing import Any, cast

from pydantic import JsonValue

from rescind._core.adapters._detection import (
    ID_PREFIX,
    detect_shared_effect,
)
from rescind._core.adapters._lookup import (
    Baseline,
    parse_baseline,
)
from rescind._core.adapters._step_kind import get_step_kind, states_sharing
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._values import hash_text, resource_scope
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.worker.runtime._attempt import (
    get_activity_state,
)
from rescind._core.worker.runtime._tool_values import StoredStep

DECLARED_ID_PREFIX = "effect:"
"""Marks the fingerprint of an `effect_id`, which the ledger compares whatever the requests were."""

_ROW_PREFIX = "row:"
"""Marks the fingerprint of a database step, which the ledger matches only with an equal one."""


def identify_effect(tool: AnyTool, request: Any, result: Any) -> str | None:
    """Hash the declared ID of an effect, or else what its compensation would receive. None if neither is known."""
    with suppress(Exception):  # a lookup's result, or a missing one, may not suit the author's function
        if tool.effect_id:
            return _hash_effect_id(tool, request, result)
        return hash_text(json.dumps(get_step_kind(tool).describe_undo(request, result), sort_keys=True))
    return None


def identify_plainly(tool: AnyTool, request: Any, result: Any) -> str | None:
    """Hash the declared ID of an effect, or else a result that is a plain string or number. Otherwise return None.

    Unlike the hash of `identify_effect`, this does not change with a record's status.
    """
    if tool.effect_id:
        return identify_effect(tool, request, result)
    value = getattr(result, "value", None)
    if not value or type(value) not in (str, int, float):
        return None
    return hash_text(str(value).removesuffix(".0") if isinstance(value, float) else str(value))


def _hash_effect_id(tool: AnyTool, request: Any, result: Any) -> str | None:
    effect_id = cast("Any", tool.effect_id)(request, result)
    return None if effect_id is None else hash_text(str(effect_id))


def compute_fingerprint(
    tool: AnyTool, request: Any, result: Any, *, system: str | None, is_keyless: bool
) -> str | None:
    """Return what the ledger compares to find other calls with the same effect, or None if there can be none.

    Raises:
        Exception: The error of the tool's `effect_id`.
    """
    scope = resource_scope.get()
    for interceptor in get_activity_state().wrapper_interceptors:
        if (narrower := interceptor.narrow_id_scope(tool, request, result)) is None:
            return None
        scope += narrower
    if tool.effect_id:
        effect_id = _hash_effect_id(tool, request, result)
        if effect_id is None:
            return None
        return DECLARED_ID_PREFIX + hash_text(json.dumps([scope, tool.name, system, effect_id]))
    if get_step_kind(tool).is_transactional:
        return _fingerprint_row(tool, request, result)
    return detect_fingerprint(tool, request, result) if is_keyless else None


def fingerprint_found_effect(tool: AnyTool, request: Any, result: Any, stored: StoredStep) -> str | None:
    """Return the fingerprint of a result that a lookup or an operator has supplied, because the call's was lost.

    The ledger keeps a detected ID as the fact `found_id`, so that a restart which gets the same payment learns of its
    refund. The call may have described the same effect differently, so the step gets no fingerprint from that ID or
    from the rest of the result. Any equal call on its resources then counts as shared.

    Raises:
        Exception: The error of the tool's `effect_id`.
    """
    origin = get_activity_state().origin or stored.origin  # a reconciliation's list lacks the fact `has_key`
    system = origin.system if origin else None
    is_keyless = _has_sent_no_key(origin, parse_baseline(stored.before))
    fingerprint = compute_fingerprint(tool, request, result, system=system, is_keyless=is_keyless)
    if fingerprint and fingerprint.startswith((DECLARED_ID_PREFIX, ID_PREFIX, _ROW_PREFIX)):
        return fingerprint
    return None


def _has_sent_no_key(origin: StepOrigin | None, baseline: Baseline | None) -> bool:
    """Return whether the call counts as keyless. If its worker died before recording that, its lookup decides."""
    if origin and origin.has_key is not None:
        return not origin.has_key
    return baseline is not None and baseline.is_keyed is False  # None means "not recorded"


def _fingerprint_row(tool: AnyTool, request: Any, result: Any) -> str | None:
    """Fingerprint a database step with `acts_on` whose undo removes a row by the ID that the step returned.

    The step's key only guards its marker, so an equal call can get the same row. Any less certain case gets no
    fingerprint, because it must not stop the undo. For example, two equal debits both return None.
    """
    call = get_step_kind(tool).describe_call(request, result)
    if call is None or not call.derive_undo_arguments:
        return None
    if not tool.acts_on or states_sharing(tool):
        return None
    detected = detect_shared_effect(call, resource_scope.get())
    if detected is None:
        return None
    prefix, text = detected
    # An undo that receives a flag, as in `(id, was_created)`, spares a row that the call only found.
    if prefix != ID_PREFIX or _has_boolean_member(call.value):
        return None
    return _ROW_PREFIX + hash_text(text)


def _has_boolean_member(value: JsonValue) -> bool:
    if isinstance(value, dict):
        return any(isinstance(member, bool) for member in value.values())
    return isinstance(value, list) and any(isinstance(member, bool) for member in value)


def detect_fingerprint(tool: AnyTool, request: Any, result: Any) -> str | None:
    """Return the fingerprint that a call without an idempotency key gets if its tool has no `effect_id`."""
    call = get_step_kind(tool).describe_call(request, result)
    if call is None or tool.detect_conflicts is False:
        return None
    detected = detect_shared_effect(call, resource_scope.get())
    if detected is None:
        return None
    prefix, text = detected
    return prefix + hash_text(text)


def is_unchecked_id(tool: AnyTool, fingerprint: str | None) -> bool:
    """Return whether a result looks like an ID, but no lookup or declaration could tell if its effect was undone."""
    return bool(fingerprint and fingerprint.startswith(ID_PREFIX)) and not (tool.effect_id or tool.lookup)

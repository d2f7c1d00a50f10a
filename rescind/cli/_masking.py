"""Masks `Sensitive` values in the reports and journal entries that commands print.

A `SagaReport` has the real results, because applications read them. Only the ledger says which fields are sensitive.
"""

from typing import Any

from pydantic import JsonValue

from rescind._core.contract._sensitive import MASK, find_secrets, mask_fields
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import EffectView, SagaView
from rescind._core.protocol._formatting import read_sensitive_names

_VALUE_FIELDS = frozenset({"request", "result"})
_MESSAGE_FIELDS = frozenset({"error", "detail", "why"})


def mask_report(report: dict[str, Any], view: SagaView | None) -> dict[str, Any]:
    """Mask a report in its JSON form. Without the saga's `view`, every result is masked as a whole."""
    effects = _index_effects(view) if view else {}
    return report | {"steps": [_mask_members(step, effects, None) for step in report["steps"]]}


def mask_journal(view: SagaView) -> list[JsonValue]:
    """Return the masked body of each journal entry."""
    effects = _index_effects(view)
    return [_mask_members(entry.body, effects, None) for entry in view.journal]


def _index_effects(view: SagaView) -> dict[str, EffectView]:
    """Return the effects by their keys, as in the journal, and by their steps' names, as in a report."""
    prefix = f"{strip_namespace(view.id)}/"
    return {name: effect for effect in view.effects for name in (effect.key, effect.key.removeprefix(prefix))}


def _mask_members(data: JsonValue, effects: dict[str, EffectView], effect: EffectView | None) -> JsonValue:
    """Mask each member by the marks of the step that the nearest enclosing object names."""
    if isinstance(data, list):
        return [_mask_members(item, effects, effect) for item in data]
    if not isinstance(data, dict):
        return data
    effect = effects.get(str(data.get("key") or data.get("step")), effect)
    masked: dict[str, JsonValue] = {}
    for name, value in data.items():
        if value is None or name == "shown":  # what approvers see is stored masked
            masked[name] = value
        elif name == "before":  # its type's sensitive fields are not recorded
            masked[name] = MASK
        elif name in _VALUE_FIELDS:
            # After a restore, a step has no version until a worker has recorded its sensitive fields.
            is_known = effect is not None and (effect.version or name == "request")
            masked[name] = _mask_value(value, effect) if effect and is_known else MASK
        elif name in _MESSAGE_FIELDS and effect:
            masked[name] = _mask_value(value, effect)
        else:
            masked[name] = _mask_members(value, effects, effect)
    return masked


def _mask_value(value: JsonValue, effect: EffectView) -> JsonValue:
    names = read_sensitive_names(effect.origin)
    return mask_fields(value, names, set(find_secrets([effect.request, effect.result], names)))

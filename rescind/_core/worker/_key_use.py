"""Decides whether a lookup by key can see a step, whose call may have been made by an earlier version of the code.

The lookup with which a step began keeps its meaning. Any other must be able to see the call:

| The step began with | Its call read its key | It did not | That is not recorded |
|---|---|---|---|
| A lookup by key | trusted | trusted | trusted |
| This lookup, which then read no key | trusted | `UNRECORDED` | trusted |
| Another lookup, which read no key | trusted | `KEYLESS` | `UNRECORDED` |
| No lookup | trusted | `KEYLESS` | `KEYLESS` |

A checksum of its code tells one lookup from another. It misses a change inside a client, so the second row doubts a
call without a key. That row also doubts a lookup that has since been declared `lookup_by_key=True`.
"""

from enum import Enum, auto

from pydantic import JsonValue

from rescind._core.adapters._lookup import Baseline, compute_checksum, parse_baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import StepOrigin, has_lookup


class KeyDoubt(Enum):
    """Why "not found" by key proves nothing."""

    KEYLESS = auto()
    """The lookup is new and the call sent no key, so the step is undone as it would be without the lookup."""
    UNRECORDED = auto()
    """The lookup may well be right, so an operator decides wherever it would prevent the compensation."""


def find_key_doubt(tool: AnyTool, origin: StepOrigin | None, before: JsonValue) -> KeyDoubt | None:
    """Return why the tool's lookup, which has just searched by key, may not see a step."""
    if origin is None or origin.has_key or tool.lookup is None:
        return None
    if not has_lookup(origin.undo):
        return KeyDoubt.KEYLESS
    if origin.keyless_lookup:  # a `Tool` takes no baseline, and its unchanged lookup may only log the key
        return None if origin.keyless_lookup == compute_checksum(tool.lookup) else KeyDoubt.KEYLESS
    lookup, baseline = get_step_kind(tool).lookup, parse_baseline(before)
    is_same = bool(lookup and baseline and baseline.checksum == lookup.checksum)
    has_key = _read_old_key_use(origin, baseline) if origin.has_key is None else origin.has_key
    if has_key is not None:
        return None if has_key else KeyDoubt.UNRECORDED if is_same else KeyDoubt.KEYLESS
    # An unchanged lookup may have returned before it read its key, for example because the customer did not exist yet.
    if not (lookup and baseline) or baseline.is_keyed or (is_same and not lookup.is_declared):
        return None
    # A baseline that failed, or is from before 0.8.0, does not say how its lookup searched.
    return KeyDoubt.UNRECORDED if baseline.is_keyed is False or lookup.states_key else None


def _read_old_key_use(origin: StepOrigin, baseline: Baseline | None) -> bool | None:
    """Before 0.8.0, only the fingerprint of a call with a lookup recorded that it had read no key."""
    is_old = baseline is not None and baseline.checksum is None
    return not origin.is_detected if is_old and origin.is_detected is not None else None

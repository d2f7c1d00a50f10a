"""Decides whether a lookup by key can see a step, whose call may have been made by an earlier version of the code.

A lookup by key finds nothing for a call that sent no key. Whether its "not found" is trusted therefore depends on the
lookup with which the step began, and on whether the call read its key, which `ForwardState._describe_key_use` records.

| The step began with | Its call read its key | It did not | That is not recorded |
|---|---|---|---|
| `lookup_by_key=True`, or this lookup, expected to use its key | trusted | trusted | trusted |
| Another lookup that was expected to use its key | trusted | `UNRECORDED` | trusted |
| This lookup, which then read no key | trusted | `UNRECORDED` | trusted |
| Another lookup, which read no key | trusted | `KEYLESS` | `UNRECORDED` |
| A baseline that does not name its lookup | trusted | `UNRECORDED` | trusted |
| No lookup | trusted | `KEYLESS` | `KEYLESS` |

A checksum of a lookup's code tells it from another. The checksum misses a change inside a client, so even an unchanged
lookup can be doubted if the call read no key. A lookup that took a baseline and has since got `lookup_by_key=True` is
never trusted blindly.

A step whose lookup is not trusted is still compensated, even with `authoritative_lookup`. If its response was lost, an
operator must find out whether it took effect.
"""

from enum import Enum, auto

from pydantic import JsonValue

from rescind._core.adapters._lookup import AdaptedLookup, Baseline, compute_checksum, parse_baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import has_lookup
from rescind._core.protocol._step_facts import StepOrigin


class KeyDoubt(Enum):
    """Why "not found" by key proves nothing."""

    KEYLESS = auto()
    """The lookup is new and the call sent no key, so the step is undone as it would be without the lookup."""
    UNRECORDED = auto()
    """The lookup may well be right, so an operator decides wherever it would prevent the compensation."""


def find_key_doubt(tool: AnyTool, origin: StepOrigin | None, before: JsonValue) -> KeyDoubt | None:
    """Return why the tool's lookup, which has just searched by key, may not see a step. None means it is trusted.

    `origin.has_key` selects the table's column: True, False, or None if it is not recorded. `origin.guessed_lookup` is
    the checksum of a lookup that was expected to use its key, and `baseline.checksum` that of one that ran before
    the call.
    """
    if origin is None or origin.has_key or tool.lookup is None:
        return None
    if not has_lookup(origin.undo):
        return KeyDoubt.KEYLESS
    if origin.keyless_lookup:  # a `Tool` takes no baseline, and its unchanged lookup may only log the key
        return None if origin.keyless_lookup == compute_checksum(tool.lookup) else KeyDoubt.KEYLESS
    lookup = get_step_kind(tool).lookup
    baseline = parse_baseline(before)
    if lookup and origin.guessed_lookup:
        # A changed lookup is trusted if nothing is recorded about the call's key. One deploy can both kill a worker
        # during the call, so that nothing is recorded, and change the checksum by adding a log line to the lookup.
        is_trusted = origin.guessed_lookup == lookup.checksum or origin.has_key is None
        return None if is_trusted else KeyDoubt.UNRECORDED
    if origin.has_key is False:
        is_same = lookup and baseline and baseline.checksum == lookup.checksum
        return KeyDoubt.UNRECORDED if is_same else KeyDoubt.KEYLESS
    if lookup and baseline and _may_be_replaced(lookup, baseline, origin):
        return KeyDoubt.UNRECORDED
    return None


def _may_be_replaced(lookup: AdaptedLookup, baseline: Baseline, origin: StepOrigin) -> bool:
    """Return whether the baseline suggests that a lookup by key has replaced the one with which the step began."""
    if baseline.is_keyed:
        return False
    # If the baseline has no checksum, only an inferred fingerprint shows that the call read no key.
    if baseline.checksum is None and origin.is_detected is not None:
        return origin.is_detected
    # An unchanged lookup may have returned before it read its key, for example because the customer did not exist yet.
    return lookup.is_declared or baseline.checksum not in (None, lookup.checksum)

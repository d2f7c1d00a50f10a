"""When a step is retried while an earlier attempt may be in flight, and whether that can repeat its effect."""

from rescind.adapters._declaration import get_adapter
from rescind.contract._catalogue import AnyTool
from rescind.contract._models import Repeat

POSSIBLE_DUPLICATE_MESSAGE = (
    "an earlier attempt has an unknown outcome, so the step may have taken effect twice"
)


def choose_repeat(tool: AnyTool, *, has_own_heartbeats: bool) -> Repeat:
    """Return the rule that the ledger enforces. `DEDUPLICATED` admits a retry immediately."""
    if tool.repeats is not Repeat.LOOKED_UP:
        return tool.repeats
    adapter = get_adapter(tool)
    is_unstated = adapter is not None and adapter.declared.is_idempotence_unknown
    keeps_temporal_retries = is_unstated and has_own_heartbeats and not tool.late_for
    is_prompt = tool.retry_in_flight or is_idempotent(tool) or keeps_temporal_retries
    return Repeat.DEDUPLICATED if is_prompt else Repeat.LOOKED_UP


def can_duplicate(tool: AnyTool, repeat: Repeat) -> bool:
    """Return whether retries under this rule can repeat the effect."""
    return repeat is Repeat.DEDUPLICATED and not is_idempotent(tool)


def is_idempotent(tool: AnyTool) -> bool:
    """Return whether the author stated that a retry cannot repeat the effect."""
    adapter = get_adapter(tool)
    if adapter and "repeat" not in adapter.declared.options:
        return adapter.declared.idempotent is True
    return tool.repeats is Repeat.DEDUPLICATED

"""Names the statement of a declaration that a wrong external state shows to be false or missing."""

from __future__ import annotations

from rescind._core.adapters._declaration import get_adapter
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._models import Repeat
from rescind._core.contract._tool import AnyTool

_NARROW_UNDO = "make the compensation remove only what its own call wrote"
_SEARCH_BY_KEY = "make the lookup search by the idempotency key"


def is_idempotent(tool: AnyTool) -> bool:
    """Return whether the declaration states that a retry cannot repeat the effect."""
    adapter = get_adapter(tool)
    return adapter.is_idempotent(tool) if adapter else tool.repeats is Repeat.DEDUPLICATED


def explain_duplicate(tool: AnyTool) -> str:
    """Advise on a retry that repeated the effect."""
    if tool.lookup and not is_idempotent(tool):
        return explain_missed_effect(tool)
    if not _is_activity(tool):
        return (
            "`repeat=Repeat.DEDUPLICATED` is false. Send `call.key` to the provider as its idempotency key, or "
            "remove the option and declare a lookup"
        )
    if tool.lookup:
        return "`idempotent=True` is false. Send the idempotency key to the provider, or declare `idempotent=False`"
    return (
        "`idempotent=True` does not hold for this activity. Send the idempotency key to the provider, or declare "
        "`idempotent=False` and a lookup"
    )


def explain_pending_effect() -> str:
    """Advise on a lookup that reported a pending effect as finished or absent."""
    return (
        "While the call would still be waiting for its confirmation, make the lookup return "
        "`Applied(result=..., partial=True)`"
    )


def explain_missed_effect(tool: AnyTool) -> str:
    """Advise on a lookup that did not find a call which had taken effect."""
    delay = tool.late_for.total_seconds()
    statement = (
        f"`max_provider_delay` of {delay:g} s is too short" if delay else "`max_provider_delay` is missing"
    )
    return get_step_kind(tool).note_exclusions(
        tool,
        f"The lookup missed the effect. If the provider's reads lag, {statement}: declare its longest delay. "
        "Otherwise make the lookup search for what the call writes",
    )


def explain_undeclared_failure() -> str:
    """Advise on a step that is in doubt after a permanent failure."""
    return (
        "An ordinary failure, such as a declined card, alerts an operator. If the activity's non-retryable errors mean "
        "that it had no effect, declare `rejected=NON_RETRYABLE`, or list their types in `rejected=[...]`"
    )


def explain_unrepeated_undo(tool: AnyTool | None) -> str:
    """Advise on a compensation that was not repeated after its response was lost."""
    advice = (
        "The compensation never returned and was not repeated, so an operator is alerted to check its work. "
        "Send `idempotency_key()` from the compensation of an `idempotent=True` step. Otherwise declare "
        "`undoes_remainder=True` if it undoes only what remains, or `authoritative_lookup=True` if it makes a single "
        "write and the lookup is always current"
    )
    return get_step_kind(tool).note_exclusions(tool, advice) if tool else advice


def explain_unverified_undo() -> str:
    """Advise on a step that is stuck although its compensation removed the effect."""
    return "The effect is gone. If the lookup shows an undo late, `verify_within` is too short"


def explain_lost_work(tool: AnyTool, *, is_from_saga: bool = True) -> str:
    """Advise on a compensation that removed an effect which existed before its call.

    The ledger can protect an effect by its ID only if a saga created it.
    """
    if tool.effect_id and is_from_saga:
        return f"`effect_id` is false: it must return one ID for all calls that share an effect. Or {_NARROW_UNDO}"
    by_id = get_step_kind(tool).note_exclusions(tool, ", declare `effect_id`") if is_from_saga else ""
    if get_step_kind(tool).is_transactional:  # its lookup is fixed
        return f"Return whether the step created its row, and spare any other{by_id}, or {_NARROW_UNDO}"
    if not _is_activity(tool):
        return f"Return a result with `changed=False` if the effect already exists{by_id}, or {_NARROW_UNDO}"
    if tool.lookup is None:
        return f"A lookup is missing. Declare one that finds an existing effect{by_id}, or {_NARROW_UNDO}"
    return (
        "The lookup did not show that the effect existed before the call. Make it search by the arguments and "
        f"declare `lookup_by_key=False`{by_id}, or {_NARROW_UNDO}"
    )


def explain_lost_work_without_call(tool: AnyTool) -> str:
    """Advise on a step whose request was lost, and whose compensation removed another call's effect."""
    if tool.undo_if_unsure:
        return (
            "`undo_if_unsure=True` is false: the compensation is not harmless after a call without effect. "
            f"Replace the option with a lookup, or {_NARROW_UNDO}"
        )
    if _is_activity(tool):
        return (
            "`lookup_by_key=True` does not hold: the lookup finds the effect of another call. Declare "
            f"`lookup_by_key=False`, or {_SEARCH_BY_KEY}"
        )
    return (
        f"The lookup finds the effect of another call. Store `call.key` with the effect and {_SEARCH_BY_KEY}"
    )


def explain_second_effect(tool: AnyTool) -> str:
    """Advise on a repeated call that had an effect of its own, which its undo left behind."""
    if tool.effect_id:
        return "`effect_id` is false: it must return different IDs, or None, for calls with separate effects"
    if (
        _is_activity(tool)
        and tool.lookup
        and is_idempotent(tool)
        and not get_step_kind(tool).is_transactional
    ):
        return get_step_kind(tool).note_exclusions(
            tool,
            "`idempotent=True` and a lookup that finds an earlier call's effect state that the call adds nothing. "
            f"If it does, {_SEARCH_BY_KEY} and declare `lookup_by_key=True`",
        )
    return "Make the compensation remove the effect of its own call"


def explain_shared_effect(tool: AnyTool) -> str:
    """Advise on a repeated call that was escalated, although no work was lost."""
    if not _is_activity(tool) or tool.effect_id or get_step_kind(tool).is_transactional:
        return ""
    remedy = (
        "`effect_id`, or a lookup by key with `lookup_by_key=True`"
        if tool.lookup
        else "A lookup that finds an existing effect, with `effect_id`"
    )
    return get_step_kind(tool).note_exclusions(tool, f"{remedy}, would avoid the alert.")


def explain_other_instance(tool: AnyTool) -> str:
    """Advise on a step that was concluded from what another instance of the provider showed."""
    if get_step_kind(tool).is_transactional:  # it cannot declare `system`
        return "A database step cannot tell instances apart. Give all of its workers the same database"
    if tool.system:
        return "`system` is false, because it returns the same name for both instances. Include what differs"
    return "`system` is missing. Declare a function that names the account, region or host"


def _is_activity(tool: AnyTool) -> bool:
    return get_adapter(tool) is not None or tool.name in REMOTE_DECLARATIONS

"""Names the statement of a declaration that a wrong external state shows to be false or missing."""

from rescind._core.adapters._activity_adapter import get_adapter
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._step_kind import get_step_kind, has_state
from rescind._core.adapters._writes import CreateNamed, GetOrCreate, Increment, Overwrite
from rescind._core.contract._models import Repeat
from rescind._core.contract._tool import AnyTool

_NARROW_UNDO = "make the compensation remove only what its own call wrote"
_RAISE = "Check the response's status, as with `raise_for_status()`, and let the error propagate"
_SEARCH_BY_KEY = "make the lookup search by the idempotency key"
_EQUAL_NAMES = "the name must be equal for all calls on one record, and the lookup must search by it"
_REPEATABLE_UNDO = (
    "Send `idempotency_key()` from the compensation and declare `undo_idempotent=True`. Otherwise declare "
    "`undoes_remainder=True` if it undoes only what remains"
)
_WAIT_LONGER = "If the provider only needs longer, raise `verify_within` and `patience`"


def is_idempotent(tool: AnyTool) -> bool:
    """Return whether the declaration states that a retry cannot repeat the effect."""
    adapter = get_adapter(tool)
    return adapter.is_idempotent(tool) if adapter else tool.repeats is Repeat.DEDUPLICATED


def never_repeats_undo(tool: AnyTool) -> bool:
    """Return whether only an operator can repeat the compensation after an unknown outcome."""
    return get_step_kind(tool).is_undo_idempotent is False and not (tool.lookup or tool.undoes_remainder)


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
    return get_step_kind(tool).adapt_advice(
        tool,
        f"The lookup missed the effect. If the provider's reads lag, {statement}: declare its longest delay. "
        "Otherwise make the lookup search for what the call writes, and check that the call stores what it searches by",
    )


def explain_unsent_key() -> str:
    """Advise on an activity that never asked for the key by which its lookup searches."""
    return (
        "The call never reads `idempotency_key()`, so the lookup, which searches by that key, cannot find its effect. "
        "Send the key with the call, in a field that the provider keeps"
    )


def explain_partial_search() -> str:
    """Advise on a lookup that finds a call only among few records."""
    return (
        "The lookup reads only part of the records, such as the first page of a list. Let the provider filter by the "
        "key, or read every page"
    )


def explain_broad_lookup() -> str:
    """Advise on a lookup that takes another record for the call's effect."""
    return (
        "The lookup is too broad. Store the idempotency key with the effect and search by it, or compare every "
        "argument that tells the call's record from others"
    )


def explain_lookup_of_any_record(tool: AnyTool) -> str:
    """Advise on a lookup by name that finds an earlier call's record, although each call makes its own."""
    return get_step_kind(tool).adapt_advice(
        tool,
        "The lookup is too broad. Store the idempotency key with the record, search by it, and declare "
        "`writes=Create(...)`. If the provider cannot store a key, compare every argument and return the newest match",
    )


def explain_writing_lookup() -> str:
    """Advise on a lookup that found an effect before the call, perhaps by making it."""
    return "Make the lookup only read, and search by the key alone. It must not send the call's request again"


def explain_lookup_beyond_key(tool: AnyTool) -> str:
    """Advise on a lookup that is declared to search by key, but finds an effect which has another."""
    return get_step_kind(tool).adapt_advice(
        tool,
        "The lookup does not search by the key alone. Compare the key of each record, and check that the provider "
        "knows the filter. If it is meant to search by a name, declare `writes=CreateNamed(...)` or "
        "`writes=GetOrCreate(...)`",
    )


def explain_lookup_error_for_nothing() -> str:
    """Advise on a lookup that raises an error if there is nothing to find."""
    return (
        "Make the lookup return None, or `Absent()` in a `Tool`, if the provider has no such record, as after a 404 or "
        "an empty list. Let only other errors propagate"
    )


def explain_lookup_error_for_effect() -> str:
    """Advise on a lookup that raises an error if there is an effect."""
    return "Make the lookup return what the call returned for a record that exists"


def explain_empty_lookup_result() -> str:
    """Advise on a lookup that answers with a false value if there is nothing to find."""
    return "Rescind cannot tell whether such a value is the call's result, so a lost request would need an operator"


def explain_lookup_result_type() -> str:
    """Advise on a lookup whose value cannot serve as the call's result."""
    return "Make the lookup return what the call returns, because the workflow and the compensation receive it instead"


def explain_operator_despite_lookup(cause: str) -> str:
    """Quote why a step that has a lookup was left to an operator."""
    first_line = cause.partition("\n")[0].removesuffix(".")
    return f"An operator was needed although the step has a lookup: {first_line}"


def explain_undeclared_write() -> str:
    """Advise on an activity that changed the external state, but is not a step."""
    return (
        "Nothing undoes this call, because it is not a step. Declare it with `undoable(..., undo=...)` and call it "
        "inside the `Saga` block. If its effect may remain, list it in `leftovers=`"
    )


def explain_ignored_step_failure() -> str:
    """Advise on a workflow that completed without the effect of a step that had failed."""
    return (
        "The workflow completed although this step failed. Let the step's error end the workflow's saga. If the "
        "workflow may complete without the step, list it in `optional=`"
    )


def explain_awaited_approval() -> str:
    """Advise on a run without faults that waits for the approval of a step."""
    return (
        "If the step is the saga's point of no return, name it in `Saga(pivot=...)`. If it needs no approver, list it "
        "in `Saga(approved=[...])`. Otherwise pass `check_saga` a function that approves it, as `people=`"
    )


def recognizes_declines(tool: AnyTool | None) -> bool:
    """Return whether an activity has a classifier or `failed_if`, neither of which knows an injected error."""
    adapter = tool and get_adapter(tool)
    return bool(adapter and (adapter.declared.classifier or adapter.declared.failed_if))


def explain_undeclared_failure() -> str:
    """Advise on a step that is in doubt after a permanent failure."""
    return (
        "An ordinary failure, such as a declined card, alerts an operator. If the activity's non-retryable errors mean "
        "that it had no effect, declare `rejected=NON_RETRYABLE`, or list their types in `rejected=[...]`"
    )


def explain_unrepeated_undo(tool: AnyTool | None) -> str:
    """Advise on a compensation that did not return, and was not repeated, after its response was lost."""
    problem = "The compensation never returned, so an operator is alerted to check its work"
    if tool is None:
        return f"{problem}. {_REPEATABLE_UNDO}"
    kind = get_step_kind(tool)
    if tool.undoes_remainder or kind.is_undo_idempotent:
        option = "undoes_remainder" if tool.undoes_remainder else "undo_idempotent"
        return (
            f"{problem}. `{option}` says that a repeat succeeds, but it failed. Let the compensation return if nothing "
            "is left to undo, as after a 404"
        )
    advice = f"{problem}. {_REPEATABLE_UNDO}"
    if tool.lookup and not (has_state(tool) or tool.authoritative_lookup):
        advice += (
            ", or `authoritative_lookup=True` if it makes a single write and the lookup is always current"
        )
    return kind.adapt_advice(tool, advice)


def explain_ineffective_undo(tool: AnyTool | None) -> str:
    """Advise on a compensation that returned, and left its step's effect or a part of it."""
    if tool and has_state(tool):  # a difference that `state` shows would have alerted an operator
        return (
            "The compensation returned, but this remains, and `state` does not show it. Make `state` return all that "
            "the call overwrites, as it is stored and without a default for an unset value, and make the compensation "
            "restore that. If this is only history, leave it out of `world`"
        )
    return (
        "The compensation returned, but this remains. Make it undo all of the call's work, check its response, and "
        "send its own idempotency key instead of the call's. If this is only history, leave it out of `world`"
    )


def explain_repeated_undo(tool: AnyTool | None) -> str:
    """Advise on a compensation that left a change of its own after its response was lost."""
    advice = (
        "The compensation was repeated after its response was lost. Send `idempotency_key()` with its request, or make "
        "it undo only what remains"
    )
    if tool is None or not _is_activity(tool) or get_step_kind(tool).is_transactional:
        return advice
    if tool.undoes_remainder:
        return f"{advice}. Otherwise replace `undoes_remainder=True` with `undo_idempotent=False`"
    if get_step_kind(tool).is_undo_idempotent is False:  # its lookup or `state` allowed the repeat
        return advice
    return f"{advice}. Otherwise declare `undo_idempotent=False`"


def explain_broken_undo(step: str, error: str) -> str:
    """Advise on a compensation that is retried in vain."""
    first_line = error.partition("\n")[0].removesuffix(".")
    return f"The undo of {step} does not succeed: {first_line}"


def explain_idle_undo(step: str) -> str:
    """Advise on a compensation that changed nothing, and whose lookup still finds the effect."""
    return (
        f"The compensation of {step} returned, but changed nothing, so the lookup rightly still finds the effect. "
        "Make it undo the call's work, check its response, and send its own idempotency key instead of the "
        f"call's. {_WAIT_LONGER}"
    )


def explain_partial_undo(step: str) -> str:
    """Advise on a compensation that left some of its step's changes, and whose lookup still finds the effect."""
    return (
        f"The compensation of {step} returned, but did not restore the earlier state, and the lookup still finds the "
        "effect. Make it undo all of the call's work. If what remains is only history, leave it out of `world`, and "
        f"let the lookup return None for an effect that was undone. {_WAIT_LONGER}"
    )


def explain_unconfirmed_undo(step: str, error: str) -> str:
    """Advise on a lookup that still finds the effect, although no change of its step is known to remain."""
    return (
        f"{explain_broken_undo(step, error)}. Make the lookup return None for an effect that was undone, such as a "
        f"refunded payment, and check that the compensation undoes all of it. {_WAIT_LONGER}"
    )


def explain_false_decline(tool: AnyTool) -> str:
    """Advise on a step that took a lost response for proof that nothing happened."""
    problem = (
        "The error counted as a decline, but a 5xx response, a timeout or a lost connection does not prove that "
        "nothing happened"
    )
    if not _is_activity(tool):
        return f"{problem}. {_RAISE}. Raise `Refused` or `NothingHappened` only if the provider has declined"
    return (
        f"{problem}. {_RAISE}. Let `rejected`, `refused`, `failed_if` and the classifier match only real declines. If "
        "one error class covers every status, classify it with `http.proves_status`"
    )


def explain_several_writes() -> str:
    """Advise on a call that failed between two of its requests."""
    return (
        "The call failed after part of its work. Make one write per step. Otherwise make each write safe to repeat, "
        "keep the errors of later requests from the classifier, `rejected` and `Refused`, and make the lookup return "
        "`Applied(result=..., partial=True)` unless all writes exist"
    )


def explain_client_retry() -> str:
    """Advise on a client that resent a write which the provider had applied."""
    return (
        "The call sent the request again by itself. Turn off the client's own retries, or "
        "send the step's idempotency key with every copy"
    )


def explain_wrong_recovered_result(tool: AnyTool) -> str:
    """Advise on a step that recovered from a lost response with a result that its compensation cannot use."""
    return get_step_kind(tool).adapt_advice(
        tool,
        "After the lost response, the retry or the lookup gave another result than the first call, so the undo missed "
        "the effect. Make both return what that call would have returned. To restore a previous value, declare "
        "`writes=Overwrite(...)`, because a retry reads the new one",
    )


def explain_ignored_call_error() -> str:
    """Advise on a call that returned although its request had failed."""
    return f"The call returned although its request failed, and the rollback missed its effect. {_RAISE}"


def explain_ignored_undo_error() -> str:
    """Advise on a compensation that returned although its request had failed."""
    return f"The compensation returned although its request failed, so it was not retried. {_RAISE}"


def explain_interrupted_undo() -> str:
    """Advise on a compensation that left a wrong state after one of its requests had failed."""
    return (
        "The compensation did not recover from the error. Make its retry finish every write and repeat none: send "
        "`idempotency_key()` with each, and do not return early because one of them is done"
    )


def explain_swallowed_lookup_error() -> str:
    """Advise on a lookup that answered although its request had failed."""
    return f"The lookup took an error for a missing effect. {_RAISE}"


def explain_unverified_undo() -> str:
    """Advise on a step that is stuck although its compensation removed the effect."""
    return "The effect is gone. If the lookup shows an undo late, `verify_within` is too short"


def explain_lost_work(tool: AnyTool, *, is_from_saga: bool = True) -> str:
    """Advise on a compensation that removed an effect which existed before its call.

    The ledger can protect an effect by its ID only if a saga created it.
    """
    kind = get_step_kind(tool)
    if _takes_named_kinds(tool):
        return (
            f"If each call makes a record of its own, {_NARROW_UNDO}. {_choose_kind_of_shared_record(tool)}"
        )
    if tool.effect_id and is_from_saga:
        return f"`effect_id` is false: it must return one ID for all calls that share an effect. Or {_NARROW_UNDO}"
    by_id = kind.adapt_advice(tool, ", declare `effect_id`") if is_from_saga else ""
    if kind.is_transactional:  # its lookup is fixed
        return f"Return whether the step created its row, and spare any other{by_id}, or {_NARROW_UNDO}"
    return f"Return a result with `changed=False` if the effect already exists{by_id}, or {_NARROW_UNDO}"


def explain_lost_work_without_call(tool: AnyTool) -> str:
    """Advise on a step whose request was lost, and whose compensation removed another call's effect."""
    if tool.undo_if_unsure and not has_state(tool):
        return (
            "`undo_if_unsure=True` is false: the compensation is not harmless after a call without effect. "
            f"Replace the option with a lookup, or {_NARROW_UNDO}"
        )
    if not _is_activity(tool):
        return f"The lookup finds the effect of another call. Store `call.key` with the effect and {_SEARCH_BY_KEY}"
    lookup = get_step_kind(tool).lookup
    return explain_lookup_beyond_key(tool) if lookup and lookup.is_keyed else explain_lost_work(tool)


def explain_shared_record(tool: AnyTool) -> str:
    """Advise on a compensation that removed or overwrote a record on which a later saga had committed."""
    if _takes_named_kinds(tool):
        return _choose_kind_of_shared_record(tool)
    if tool.effect_id:
        return (
            "`effect_id` is false: it must return one ID for all calls that share a record. For a value that the call "
            "overwrites, name the record in `acts_on`, and declare `lock=True`"
        )
    return get_step_kind(tool).adapt_advice(
        tool,
        "Both sagas rely on one record, and nothing tells Rescind so. If the call gets or creates it, declare "
        "`effect_id`. If it overwrites a value, name the record in `acts_on`, and declare `detect_conflicts=True`",
    )


def _choose_kind_of_shared_record(tool: AnyTool) -> str:
    """Say which kind fits a call whose repeat, under another key, has acted on the same record."""
    kind = get_step_kind(tool)
    unchanged = "`writes=GetOrCreate(...)` if the call leaves an existing record unchanged"
    replaced = "`writes=Overwrite(...)` if the call replaces what is there"
    match kind.writes:
        case Overwrite():
            advice = (
                "The name must be equal for all calls on one record, `state` must return all that the call "
                "overwrites, and the compensation must restore that"
            )
        case GetOrCreate():
            advice = f"Declare {replaced}. Otherwise {_EQUAL_NAMES}"
        case CreateNamed():
            advice = f"Declare {unchanged}, or {replaced}. Otherwise {_EQUAL_NAMES}"
        case Increment():
            advice = (
                "A second equal call added nothing, so the amounts cannot be undone in any order. If the call computes "
                "its amount from the present value, declare `writes=Overwrite(...)` on that value. If it adds to a "
                "set, declare `writes=GetOrCreate(...)`"
            )
        case _:
            advice = f"If a second equal call makes no record of its own, declare {unchanged}, or {replaced}"
    return kind.adapt_advice(tool, advice)


def explain_undo_of_both(_tool: AnyTool) -> str:
    """Advise on a compensation that also removed the separate effect of a later call."""
    return f"The compensation also removed the later call's effect, so {_NARROW_UNDO}"


def explain_second_effect(tool: AnyTool) -> str:
    """Advise on a repeated call that had an effect of its own, which its undo left behind."""
    kind = get_step_kind(tool)
    if kind.lookup and not kind.lookup.is_keyed:
        problem = (
            "Each call has an effect of its own, but the declaration lets a repeat share the earlier one"
        )
        advice = f"{problem}. Declare `writes=Create(...)`, and {_SEARCH_BY_KEY}"
        if not isinstance(kind.writes, CreateNamed):
            advice += ". If the provider cannot store a key, declare `writes=CreateNamed(...)`"
        return kind.adapt_advice(tool, advice)
    if tool.effect_id:
        return "`effect_id` is false: it must return different IDs, or None, for calls with separate effects"
    return "Make the compensation remove the effect of its own call"


def explain_shared_effect(tool: AnyTool) -> str:
    """Advise on a repeated call that was escalated, although no work was lost."""
    kind = get_step_kind(tool)
    if kind.lookup and kind.lookup.is_keyed:
        return ""
    if not _takes_named_kinds(tool) or tool.effect_id or has_state(tool):
        return ""
    advice = "If a second call succeeds on the same record, `writes=GetOrCreate(...)` would avoid the alert."
    if isinstance(kind.writes, CreateNamed):
        advice += ' If it fails with "already exists", so would listing that error as a decline.'
        advice += f" If it makes another record, declare `writes=Create(...)`, and {_SEARCH_BY_KEY}."
    return kind.adapt_advice(tool, advice)


def explain_other_instance(tool: AnyTool) -> str:
    """Advise on a step that was concluded from what another instance of the provider showed."""
    if get_step_kind(tool).is_transactional:  # it cannot declare `system`
        return "A database step cannot tell instances apart. Give all of its workers the same database"
    if tool.system:
        return "`system` is false, because it returns the same name for both instances. Include what differs"
    return "`system` is missing. Declare a function that names the account, region or host"


def _takes_named_kinds(tool: AnyTool) -> bool:
    return _is_activity(tool) and not get_step_kind(tool).is_transactional


def _is_activity(tool: AnyTool) -> bool:
    return get_adapter(tool) is not None or tool.name in REMOTE_DECLARATIONS

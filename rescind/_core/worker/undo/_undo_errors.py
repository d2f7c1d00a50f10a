"""The errors of an undo attempt: those that Rescind raises to end it, and what those of the compensation prove.

`_undo.py` chooses the attempt's outcome by the error's class. `EffectRemains` is a wait, `UndoBlocked` makes the step
stuck but lets reconciliation retry it, and a `Conflict` or `Refused` stops the automatic retries. The class names reach
histories and the ledger, so they must not change.
"""

from datetime import timedelta

from temporalio.exceptions import ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._declines import (
    doubts_listing,
    is_denial,
    is_inconclusive,
)
from rescind._core.adapters._step_kind import NAMING_OPTIONS, get_step_kind
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._models import Applied
from rescind._core.contract._sentences import ADVICE_PREFIX, POSSIBLE_DUPLICATE_MESSAGE
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._undo_facts import UndoFacts
from rescind._core.protocol._undo_rules import interpret_undo, may_remove_unchecked_record, may_undo_twice
from rescind._core.worker.coordination._isolation import format_conflict
from rescind._core.worker.lookup._lookup import Sighting
from rescind.evidence import Conflict, Refused, Unproven, classify_error
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import iter_leaf_errors

UNCONFIRMED_UNDO_PREFIX = "the compensation reported success and is not called again, but "

_RESOLVE_ADVICE = "Check the provider, undo by hand what the step left, and run `rescind resolve`"

_EARLIER_EFFECT_MESSAGE = (
    "the lookup found an effect before the call, and nothing shows that the call added one of its own, so the "
    f"compensation was not called. {_RESOLVE_ADVICE}. To avoid this, declare writes=GetOrCreate(...) if a "
    "repeated call leaves the record unchanged, or writes=Create(...) if it makes another. If it fails instead, list "
    "that error as a decline"
)

_SKIPPED_BASELINE_MESSAGE = (
    "the lookup was expected to search by idempotency key, so it did not run before the call. It has now searched "
    "without that key, and what it finds may have existed already, so the compensation was not called. "
    f"{_RESOLVE_ADVICE}, or `rescind waive` to keep the effect. To avoid this, declare writes=CreateNamed(...) or "
    "writes=GetOrCreate(...)"
)

_BASELINE_DOUBTS = {
    "appeared": (
        "the effect appeared after an attempt whose error counts as having no effect. It may be that attempt's work or "
        f"somebody else's, so the compensation was not called. {_RESOLVE_ADVICE}, or `rescind waive` to keep the "
        "effect. To avoid this, raise an unclassified error for a request that follows the write"
    ),
    "lost": (
        "the ledger has lost what the lookup found before the call. The effect may have existed already, so the "
        f"compensation was not called. {_RESOLVE_ADVICE}, or `rescind waive` to keep the effect"
    ),
}

_UNCHECKED_RECORD_MESSAGE = (
    "the lookup was down before the call, so the effect may have existed already, and the compensation was not called. "
    f"{_RESOLVE_ADVICE}, or `rescind waive` to keep the effect"
)

_UNKNOWN_UNDO_MESSAGE = (
    "a call of the compensation has an unknown outcome, and a repeat could undo the step twice. Check the provider. "
    f"Run `rescind resolve` if the step is undone, and `rescind retry` if it is not{ADVICE_PREFIX}send "
    "idempotency_key() from the compensation and declare undo_idempotent=True, or declare undoes_remainder=True if it "
    "undoes only what remains"
)

_UNRECORDED_KEY_MESSAGE = (
    "the lookup finds nothing by idempotency key, but the call is not recorded as having sent one. The step may "
    f"already have been undone by hand, so the compensation was not called. {_RESOLVE_ADVICE}"
)

_REPLACED_MESSAGE = (
    "the step's effect was gone, but the lookup finds one again, which a repeat of the compensation would remove. "
    "Finish the undo by hand, and run `rescind waive` to keep the new effect"
)


class EffectRemains(Exception):
    """The lookup does not confirm the undo yet, and is to be repeated after `delay`.

    This uses up no attempt. With `is_postponed`, the rollback undoes its other steps before it continues with this one.
    """

    def __init__(self, message: str, delay: timedelta, *, is_postponed: bool = False) -> None:
        super().__init__(message)
        self.delay = delay
        self.is_postponed = is_postponed


class AwaitsProvider(EffectRemains):
    """The attempt only waits for the provider's delay to pass, so nothing has gone wrong."""


class UndoBlocked(Exception):
    """The step needs an operator, but the cause can pass, so reconciliation keeps trying."""


class StillFound(UndoBlocked):
    """The lookup has not confirmed the undo, and the time for verifying the compensation has passed."""


class UnclearEffect(Refused):
    """Nothing shows what the compensation would remove."""


class PossibleDuplicate(Refused):
    """One effect was undone, and nothing shows whether another attempt left a second one."""

    def __init__(self) -> None:
        super().__init__(
            f"the compensation ran once, but {POSSIBLE_DUPLICATE_MESSAGE}. Check the provider, remove any duplicate "
            "and run `rescind resolve`. To avoid this, declare a lookup by idempotency key, or idempotent=True "
            "(in place of retry_in_flight=True) if the provider ignores a repeated call"
        )


def build_ledger_wait(error: LedgerUnavailable) -> EffectRemains:
    """Return the error that ends an attempt which cannot confirm the undo without the ledger."""
    message = f"the undo is not confirmed yet, because the ledger is unavailable: {error}"
    return EffectRemains(message, timedelta(seconds=TIMINGS.min_verify_poll_seconds))


def describe_unconfirmed_undo(sighting: Sighting) -> str:
    """Explain why the lookup does not confirm a compensation that has returned."""
    why = sighting.result.why if isinstance(sighting.result, Applied) else sighting.reason
    problem = truncate_and_escape(why or "the lookup still finds the effect")
    return UNCONFIRMED_UNDO_PREFIX + problem


def build_escalation(
    tool: AnyTool, sighting: Sighting, facts: UndoFacts, *, conflict: str | None, verify_within: float
) -> Exception:
    """Return the error that tells an operator why `decide_undo` has escalated the step.

    `decide` gives no reason, so these branches must cover each of its cases. `conflict` names the other saga, if any.
    """
    finding = interpret_undo(facts).finding
    if finding is Finding.OTHER_SYSTEM:
        return UndoBlocked(sighting.reason)
    if facts.stored.undo:
        if finding in (Finding.NO_LOOKUP, Finding.INCONCLUSIVE, Finding.UNCLEAR_OWNER):
            return PossibleDuplicate()
        return StillFound(
            f"{describe_unconfirmed_undo(sighting)} after {verify_within:g} s. The lookup is repeated. "
            f"{_RESOLVE_ADVICE}. If nothing is left, do not undo it again: the lookup must return None for an undone "
            "effect. If the provider only needs longer, raise verify_within"
        )
    if conflict:
        return Conflict(format_conflict(conflict, tool))
    if facts.is_replaced:
        return Conflict(_REPLACED_MESSAGE)
    if finding is Finding.UNCLEAR_OWNER:
        return sighting.error or UnclearEffect(_explain_unclear_owner(facts))
    if may_undo_twice(facts):
        return UnclearEffect(_UNKNOWN_UNDO_MESSAGE)
    # The only case left is an overlapping call. A later lookup may still show that it has undone the step.
    message = (
        f"the workflow called {facts.stored.overlapping_call} itself, which may have undone some or all of this "
        f"step, so the compensation was not called. {_RESOLVE_ADVICE}. To avoid this, replace such calls with "
        f"saga.undo behind workflow.patched(), declare {NAMING_OPTIONS} if they concern other effects, or "
        "declare undoes_remainder=True if that is true of the compensation"
    )
    return UndoBlocked(message) if tool.lookup else UnclearEffect(message)


def _explain_unclear_owner(facts: UndoFacts) -> str:
    lookup = facts.lookup
    if lookup.may_be_right:
        return _UNRECORDED_KEY_MESSAGE
    if lookup.before and lookup.before.doubt:
        return _BASELINE_DOUBTS[lookup.before.doubt]
    if may_remove_unchecked_record(facts):
        return _UNCHECKED_RECORD_MESSAGE
    if lookup.lacks_baseline:
        return _SKIPPED_BASELINE_MESSAGE
    return _EARLIER_EFFECT_MESSAGE


# What an error of the compensation proves. `_undo.py` and `_compensation.py` act on these answers:
#
# | If this is True       | Then                                                                                      |
# |-----------------------|-------------------------------------------------------------------------------------------|
# | `is_non_retryable`    | The step becomes stuck without using its remaining attempts.                              |
# | `is_wrapped_unknown`  | With `undoes_remainder`, a rollback retries although the error is non-retryable.          |
# | `is_rejection`        | If the effect may be missing, the lookup runs again, and can close the step as undone.    |
# | `is_final_answer`     | If the lookup has not shown the effect, the call is not suspected of having removed it.   |
# | `proves_no_effect`    | The same, but only if the effect was already gone before the call.                        |
# | `has_unknown_outcome` | The call is stored as `unknown_undo`, so that a later attempt knows that it may have run. |


def is_non_retryable(tool: AnyTool, error: Exception) -> bool:
    """Return True if the tool explicitly ruled out a retry. Client library errors may be transient and do not."""
    leaves = list(iter_leaf_errors(error))
    if any(map(get_step_kind(tool).is_rejection, leaves)):
        return True
    explicit = [leaf for leaf in leaves if isinstance(leaf, StatedEvidence | ApplicationError)]
    return any(not classify_error(leaf, None).try_again for leaf in explicit)


def is_wrapped_unknown(tool: AnyTool, error: Exception) -> bool:
    """Return whether only its label makes an error final, as for a timeout that is raised again as non-retryable."""
    is_labelled = isinstance(error, ApplicationError) and error.non_retryable
    # A compensation's unreadable response counts even without a lookup, because the step would otherwise be stuck.
    is_unknown = is_labelled and is_inconclusive(error, has_lookup=True)
    return is_unknown and not classify_error(error, tool.proves).nothing_happened


def is_rejection(tool: AnyTool, error: Exception) -> bool:
    """Return whether the provider has declined the compensation, for another reason than a conflict."""
    evidence = classify_error(error, tool.proves)
    is_declined = is_non_retryable(tool, error) or (evidence.nothing_happened and not evidence.try_again)
    is_open = is_wrapped_unknown(tool, error) or doubts_listing(tool, error)
    return is_declined and not (isinstance(error, Conflict | Unproven) or is_open)


def is_final_answer(tool: AnyTool, error: Exception) -> bool:
    """Return whether a rejection is about the effect, unlike a 403."""
    return is_rejection(tool, error) and not is_denial(error)


def proves_no_effect(tool: AnyTool, error: Exception) -> bool:
    """Return whether the error proves that its request had no effect, unlike a listed class that carries a 504."""
    return classify_error(error, tool.proves).nothing_happened and not doubts_listing(tool, error)


def has_unknown_outcome(tool: AnyTool, error: Exception) -> bool:
    """Return whether a compensation that raised may nevertheless have finished, as after a lost response."""
    return not (is_rejection(tool, error) or proves_no_effect(tool, error))

"""The rules of evidence: what happens next to a step, given its declaration and what is known about it.

Every kind of step and every recovery path runs the same three activity wrappers, which collect the facts, call
`decide`, and do what it returns. Its docstring lists the rules, and a test compares them with the code.
"""

from dataclasses import dataclass
from enum import Enum, auto


class Stage(Enum):
    """How far a step has got."""

    OUTCOME_UNKNOWN = auto()
    UNDO_DUE = auto()
    COMPENSATED = auto()
    """The compensation has returned."""


class Finding(Enum):
    """What the lookup shows, compared with what it showed before the call."""

    NO_LOOKUP = auto()
    OTHER_SYSTEM = auto()
    """This worker would reach another account, region or host, so it called nothing."""
    FAILED = auto()
    INCONCLUSIVE = auto()
    NOTHING = auto()
    EARLIER_EFFECT = auto()
    """Only what existed before the call."""
    OWN_EFFECT = auto()
    PARTIAL_EFFECT = auto()
    SECOND_EFFECT = auto()
    """An effect of another attempt of the step, which has not been compensated."""
    UNCLEAR_OWNER = auto()
    """An effect that may be the step's, or somebody else's."""


class Action(Enum):
    """What happens next."""

    RETRY = auto()
    ADOPT = auto()
    """The step succeeds with the result that the lookup found."""
    NO_EFFECT = auto()
    COMPENSATE = auto()
    UNDONE = auto()
    VERIFY_LATER = auto()
    WAIT = auto()
    """Decide again once no request can arrive any more."""
    ESCALATE = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Declared:
    """What the author stated.

    Attributes:
        is_idempotent: A retry cannot repeat the effect.
        resumes_partial: A retry completes partial work, as that of a `Tool` must.
        undo_if_unsure: The compensation is harmless if nothing happened.
        undoes_remainder: The compensation undoes only what remains.
    """

    is_idempotent: bool = False
    resumes_partial: bool = False
    undo_if_unsure: bool = False
    undoes_remainder: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What is known about a step.

    Attributes:
        stage: How far it has got.
        finding: What the lookup shows now.
        can_retry: The call has an attempt left.
        keeps_failing: So many attempts have failed that another is unlikely to return.
        is_denied: The provider denied each attempt that may have acted, and the step can fail and be undone.
        has_conflict: Another saga wrote or relies on the same resource.
        has_overlap: The workflow made a call to the compensation that may have undone some or all of the step.
        may_be_gone: The undo was escalated, was rejected or may have worked, or the lookup is declared authoritative.
        may_land: A request of the step may still take effect, because the provider's delay has not passed.
        may_have_duplicate: Another attempt may have had an effect of its own.
        is_overdue: The time for verifying the compensation had passed when the lookup began.
    """

    stage: Stage
    finding: Finding
    can_retry: bool = False
    keeps_failing: bool = False
    is_denied: bool = False
    has_conflict: bool = False
    has_overlap: bool = False
    may_be_gone: bool = False
    may_land: bool = False
    may_have_duplicate: bool = False
    is_overdue: bool = False


def decide(declared: Declared, facts: Facts) -> Action:
    """Return what happens next to a step. The first rule that matches decides.

    1. Any: The worker reaches another system. -> Escalate
    2. Outcome unknown: An attempt is left, and the call is idempotent, has no lookup, or had no effect by its lookup.
       A `Tool` is also retried after partial work. -> Retry
    3. Outcome unknown: The lookup finds partial work, or the effect of a call that the provider denied. -> Compensate
    4. Outcome unknown: `undo_if_unsure` is set, and no lookup finds an effect, or the call is idempotent and yet
       never returned. -> Compensate
    5. Outcome unknown: The lookup finds the effect. -> Adopt the result
    6. Outcome unknown: The lookup finds nothing, or only what existed before the call. -> No effect
    7. Undo due: The call only found what existed before it. -> No effect
    8. Undo due: Another saga relies on the effect, or it may have existed before the call. -> Escalate
    9. Undo due: The lookup finds nothing, and it is authoritative, or there was an overlapping call, an escalation, a
       rejected compensation, or one with an unknown outcome before which the lookup found the effect. -> Undone
    10. Undo due: There was no overlapping call. -> Compensate
    11. Compensation returned: The lookup finds a second effect of the step. -> Compensate
    12. Compensation returned: The lookup finds nothing new. Or no lookup can tell, and no attempt may have left a
        duplicate. -> Undone
    13. Compensation returned: The lookup fails or still finds the effect, and `verify_within` has not passed.
        -> Verify later
    14. Any: No other rule matches. -> Escalate

    While a request may still arrive, the rules that rely on not finding its effect wait: 6, 9, rule 2 unless the
    call is idempotent, rules 3 and 4 unless the lookup finds the effect, and rule 12 if there is a lookup.

    A provider may reject the repeat of a call that worked. So if the lookup finds the effect, rule 2 stops applying
    after four failed attempts or a non-retryable error. If adopting the result would alert, it applies for up to five
    minutes while the first attempt's own error recurs, or the provider refuses the call for now.

    If the lookup has never shown the effect, rule 12 also waits until the provider's delay has passed since the call
    returned. If an effect that is known to be the step's then appears and stays, `undoes_remainder` gets one more
    compensation before rule 14.

    An overlapping call is the workflow's own call to the compensation that may have undone some of the step. It does
    not count with `undoes_remainder`. With `undo_if_unsure`, rule 9 applies only after an overlapping call.
    """
    if facts.finding is Finding.OTHER_SYSTEM:
        return Action.ESCALATE
    match facts.stage:
        case Stage.OUTCOME_UNKNOWN:
            action = _decide_outcome(declared, facts)
        case Stage.UNDO_DUE:
            action = _decide_undo(declared, facts)
        case Stage.COMPENSATED:
            action = _decide_verification(facts)
    if facts.may_land and _relies_on_absence(declared, facts, action):
        return Action.WAIT
    return action or Action.ESCALATE


def _relies_on_absence(declared: Declared, facts: Facts, action: Action | None) -> bool:
    """Return whether a request that still arrives could make the action wrong. None stands for an escalation."""
    if facts.stage is not Stage.OUTCOME_UNKNOWN:
        return action is Action.UNDONE and facts.finding is not Finding.NO_LOOKUP
    if action is Action.RETRY:
        return not declared.is_idempotent
    return action is not None and facts.finding is not Finding.OWN_EFFECT


def _decide_outcome(declared: Declared, facts: Facts) -> Action | None:
    """Apply rules 2 to 6. None means that no rule matches."""
    finding = facts.finding
    is_absent = finding in (Finding.NOTHING, Finding.EARLIER_EFFECT)
    # Only a call that returns shows that its work is complete. But a repeat can also fail because it is a repeat.
    prefers_retry = facts.can_retry and declared.is_idempotent and not facts.keeps_failing
    if finding is Finding.OWN_EFFECT and not prefers_retry:
        is_incomplete = facts.is_denied or (declared.is_idempotent and declared.undo_if_unsure)
        return Action.COMPENSATE if is_incomplete else Action.ADOPT
    can_resume = finding is Finding.PARTIAL_EFFECT and declared.resumes_partial
    is_retry_safe = declared.is_idempotent or is_absent or can_resume
    if facts.can_retry and (is_retry_safe or finding is Finding.NO_LOOKUP):
        return Action.RETRY
    # A lookup that knows only complete work returns nothing for half of it.
    is_unsure = finding in (Finding.NO_LOOKUP, Finding.FAILED, Finding.INCONCLUSIVE, Finding.NOTHING)
    if finding is Finding.PARTIAL_EFFECT or (is_unsure and declared.undo_if_unsure):
        return Action.COMPENSATE
    return Action.NO_EFFECT if is_absent else None


def _decide_undo(declared: Declared, facts: Facts) -> Action | None:
    """Apply rules 7 to 10. None means that the step is escalated."""
    if facts.finding is Finding.EARLIER_EFFECT:
        return Action.NO_EFFECT
    if facts.has_conflict or facts.finding is Finding.UNCLEAR_OWNER:
        return None
    may_undo_twice = facts.has_overlap and not declared.undoes_remainder
    may_be_gone = may_undo_twice or (facts.may_be_gone and not declared.undo_if_unsure)
    if may_be_gone and facts.finding is Finding.NOTHING:
        return Action.UNDONE
    return None if may_undo_twice else Action.COMPENSATE


def _decide_verification(facts: Facts) -> Action | None:
    """Apply rules 11 to 13. None means that no rule matches."""
    match facts.finding:
        case Finding.SECOND_EFFECT:
            return Action.COMPENSATE
        case Finding.NOTHING | Finding.EARLIER_EFFECT:
            return Action.UNDONE
        case Finding.NO_LOOKUP | Finding.INCONCLUSIVE if not facts.may_have_duplicate:
            return Action.UNDONE
        case Finding.OWN_EFFECT | Finding.PARTIAL_EFFECT | Finding.FAILED if not facts.is_overdue:
            return Action.VERIFY_LATER
        case _:
            return None

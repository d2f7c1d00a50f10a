"""The rules of an undo: what the lookup's result means for it, and how its outcome is graded.

`worker/_compensation.py` fills in an `UndoFacts`, does what `decide_undo` returns, and reports what `grade_undo`
returns. Nothing here calls a provider or the ledger, or reads a clock.
"""

from dataclasses import dataclass

from rescind._core.adapters._lookup import Baseline
from rescind._core.contract._models import Grade, Restoration
from rescind._core.protocol._evidence import Action, Declared, Facts, Finding, Stage, decide
from rescind._core.protocol._payloads import ReturnedCompensation, StepFacts


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoFacts:
    """Everything that an undo attempt knows at one moment.

    Attributes:
        declared: The statements on which `decide` depends.
        is_adapted: The lookup is the application's own function. Unlike that of a `Tool`, which is consistent by
            contract, it must first show that it can see the effect.
        is_authoritative: The lookup is declared authoritative.
        has_effect_id: `effect_id` is declared.
        states_sharing: `effect_id`, `lock` or `detect_conflicts` is declared.
        states_delay: A `max_provider_delay` above zero is declared.
        states_verify_within: `verify_within` is declared.
        stored: What the step's attempts have recorded, including this one.
        extra_attempts: The number of forward attempts that may have had a further effect.
        may_have_duplicate: One of them was not deduplicated, and no second effect is on record.
        has_conflict: Another saga wrote or relies on the same resource.
        has_twin: Another saga made an equal call, and may rely on the same effect.
        is_baseline_stale: Another saga has undone the same effect since the step began.
        is_unprotected: The ledger would not notice another saga that relies on the effect.
        is_system_unknown: `system` is declared, but the step has no record of it.
        is_explicit: The attempt is the workflow's own call to the compensation.
        was_escalated: The attempt is a reconciliation's retry of a failed undo.
        rejection: The error type with which the provider has just declined the compensation.
        may_land: A request of the step may still take effect.
        is_overdue: The time for verifying the compensation has passed.
        finding: What the latest lookup shows by itself.
        attributed: What it shows when compared with the baseline and the call's result.
        now: Its result in the form of a baseline, unless the step is a `Tool`.
        before: The baseline, or None if the lookup can find only this step's effect.
        is_unchanged: It finds exactly what it found before the call.
        identity: The hash that identifies the effect which it finds, if that is known.
        reason: Why it proves nothing.
    """

    declared: Declared
    is_adapted: bool = False
    is_authoritative: bool = False
    has_effect_id: bool = False
    states_sharing: bool = False
    states_delay: bool = False
    states_verify_within: bool = False

    stored: StepFacts
    extra_attempts: int = 0
    may_have_duplicate: bool = False
    has_conflict: bool = False
    has_twin: bool = False
    is_baseline_stale: bool = False
    is_unprotected: bool = False
    is_system_unknown: bool = False

    is_explicit: bool = False
    was_escalated: bool = False
    rejection: str | None = None
    may_land: bool = False
    is_overdue: bool = False

    finding: Finding = Finding.NO_LOOKUP
    attributed: Finding = Finding.NO_LOOKUP
    now: Baseline | None = None
    before: Baseline | None = None
    is_unchanged: bool = False
    identity: str | None = None
    reason: str = ""

    @property
    def is_found(self) -> bool:
        """Whether the lookup finds any effect."""
        return self.finding in (Finding.OWN_EFFECT, Finding.PARTIAL_EFFECT)

    @property
    def is_empty(self) -> bool:
        """Whether the lookup returned a value such as False, which could mean found or not found."""
        return self.now is not None and self.now.lookup == "empty"

    @property
    def is_gone(self) -> bool:
        """Whether the lookup shows nothing that the step added."""
        return self.finding is Finding.NOTHING or self.is_unchanged or (self.is_empty and not self.is_found)

    @property
    def was_seen(self) -> bool:
        """Whether the lookup is known to be able to see the step's effect."""
        return self.stored.was_seen or not self.is_adapted

    @property
    def was_recreated(self) -> bool:
        """Whether another saga undid what the baseline shows, so that the equal effect found now is the step's."""
        return _attribute(self) is Finding.EARLIER_EFFECT and self.is_baseline_stale and self.is_unchanged


def decide_undo(facts: UndoFacts) -> Action:
    """Return what the undo attempt does next."""
    return decide(facts.declared, interpret_undo(facts))


def interpret_undo(facts: UndoFacts) -> Facts:
    """Reduce what an undo attempt knows to the input of `decide`."""
    stored = facts.stored
    if stored.undo:
        return Facts(
            stage=Stage.COMPENSATED,
            finding=_compare_with_compensated(facts, stored.undo),
            may_have_duplicate=facts.may_have_duplicate,
            may_land=facts.may_land,
            is_overdue=facts.is_overdue,
        )
    may_be_manual = facts.was_escalated or (stored.was_with_operator and facts.is_adapted)
    return Facts(
        stage=Stage.UNDO_DUE,
        finding=_compare_with_result(facts),
        has_conflict=facts.has_conflict,
        has_overlap=stored.overlapping_call is not None and not facts.is_explicit,
        may_be_gone=(may_be_manual or _trusts_absence(facts)) and not facts.is_system_unknown,
        may_land=facts.may_land,
    )


def _trusts_absence(facts: UndoFacts) -> bool:
    """Return whether the author or the provider confirms a lookup that finds nothing. The workflow's own call runs."""
    return facts.rejection is not None or (facts.is_authoritative and not facts.is_explicit)


def _attribute(facts: UndoFacts) -> Finding:
    # The workflow's own call and an operator's confirmation both say that this effect is to go.
    return facts.finding if facts.is_explicit or facts.stored.is_confirmed else facts.attributed


def _compare_with_result(facts: UndoFacts) -> Finding:
    finding = facts.finding if facts.was_recreated else _attribute(facts)
    may_lag = facts.states_delay and not facts.was_seen
    is_stale = finding is Finding.EARLIER_EFFECT and facts.is_baseline_stale  # that effect has been undone
    if is_stale and (may_lag or facts.finding is not Finding.NOTHING):
        return Finding.UNCLEAR_OWNER
    is_doubtful = finding is Finding.NOTHING and may_lag and not _trusts_absence(facts)
    return Finding.INCONCLUSIVE if is_doubtful else finding


def _compare_with_compensated(facts: UndoFacts, returned: ReturnedCompensation) -> Finding:
    if facts.is_empty or not facts.is_found:
        return Finding.INCONCLUSIVE if facts.is_empty else facts.finding
    is_another = facts.identity is not None and facts.identity not in returned.effects
    if facts.before is None:  # the lookup finds only effects of this step
        return Finding.SECOND_EFFECT if is_another and _can_have_second(facts, returned) else facts.finding
    if facts.may_have_duplicate:
        return Finding.UNCLEAR_OWNER
    if facts.is_unchanged:
        return Finding.EARLIER_EFFECT
    other_effect = Finding.UNCLEAR_OWNER if facts.stored.is_early_retry else Finding.INCONCLUSIVE
    return other_effect if is_another and facts.has_effect_id else facts.finding


def _can_have_second(facts: UndoFacts, returned: ReturnedCompensation) -> bool:
    """Return whether a different result can mean another effect, and not just a change of status."""
    if len(returned.effects) > facts.extra_attempts or facts.declared.is_idempotent:
        return False
    return facts.may_have_duplicate or facts.has_effect_id or not facts.is_adapted


def grade_undo(facts: UndoFacts) -> Restoration:
    """Return the restoration of a step that `decide_undo` has found undone."""
    returned = facts.stored.undo
    if returned is None:
        return _grade_absence(facts)
    if facts.is_system_unknown and returned.restoration.grade is Grade.NOTHING:
        return Restoration.unverified(
            "nothing was found to undo, but the system on which the step acted is not recorded"
        )
    is_graded = returned.restoration.grade is not Grade.UNVERIFIED
    if is_graded or not facts.is_gone or not (facts.is_adapted or facts.states_verify_within):
        return returned.restoration
    if doubt := _find_doubt(facts, returned):
        return Restoration.unverified(f"the undo succeeded, but {doubt}")
    return Restoration.equivalent("the lookup no longer finds the effect")


def _grade_absence(facts: UndoFacts) -> Restoration:
    """Grade a step whose effect the lookup does not find, although no compensation has returned."""
    # After a rejection, an earlier attempt may have done only the part that the lookup covers.
    if (facts.was_seen or facts.is_authoritative) and not facts.rejection:
        return Restoration.nothing("the lookup no longer finds the effect")
    outcome = f"was rejected with {facts.rejection}" if facts.rejection else "was not called"
    return Restoration.unverified(f"the lookup does not find the effect, and the compensation {outcome}")


def _find_doubt(facts: UndoFacts, returned: ReturnedCompensation) -> str | None:
    """Return why the lookup proves too little, although it no longer finds the effect."""
    before = facts.before
    if facts.is_empty and not facts.is_found:
        return facts.reason
    if before and before.digest and not facts.is_unchanged:
        return "the lookup no longer finds what existed before the call either; check whether it was removed"
    if not returned.was_seen:
        return "the lookup did not find the effect before the undo either"
    if before and before.lookup == "unavailable":
        return "the lookup gave no result before the call, so the effect may have existed already"
    if (before and facts.is_unprotected) or (
        facts.has_twin and facts.is_adapted and not facts.states_sharing
    ):
        return "another saga may rely on the same effect; declare effect_id= to have that checked"
    return None

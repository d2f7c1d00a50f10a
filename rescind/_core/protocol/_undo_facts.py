"""What an undo attempt knows about its step.

`worker/undo/_compensation.py` collects it, and `_undo_rules.py` judges it. These classes exist only during an attempt,
so their fields can be renamed. Only `UndoFacts.stored` has a stored format.

## Four facts about whether the lookup shows the effect

Two describe the latest lookup, and two are kept in the ledger from one attempt to the next:

- `lookup.finds_any_effect`: The latest lookup finds an effect, even if that existed before the step's call.
- `lookup.finds_new_effect`: It finds an effect that differs from what it found before the step's call.
- `stored.was_seen`: A lookup has found a new effect at some time, normally just before a call of the compensation. This
  shows that the lookup works, so the fact stays True when the effect disappears. An attempt records it only for an
  adapted lookup, so `lookup_can_see_effect` adds the lookups that need no such proof.
- `stored.was_seen_last`: Whether the effect outlasted the compensation's last failed call. It starts as None, and an
  operator's hold resets it. It becomes False when a call fails that may have removed the effect. It becomes True if the
  lookup still finds the effect when the step goes to an operator.

For example, an `undoable` step books a seat. Its compensation cancels the booking and then refunds it:

| What has just happened | `finds_any_effect` | `finds_new_effect` | `was_seen` | `was_seen_last` |
|---|---|---|---|---|
| The first lookup finds the booking | True | True | False | None |
| The compensation is about to be called | True | True | True | None |
| It has failed | True | True | True | False |
| After its last attempt, a lookup still finds the booking | True | True | True | True |
| Support cancels the booking, and a later lookup finds nothing | False | False | True | True |

Had the compensation cancelled the booking and then failed to refund it, the last row would end with False, and an
operator would be alerted. Had the customer held that booking before the step, `finds_new_effect` would never be True.
"""

import math
from dataclasses import dataclass, replace
from typing import Self

from rescind._core.adapters._lookup import Baseline
from rescind._core.protocol._evidence import Declared, Finding
from rescind._core.protocol._step_facts import StepFacts


@dataclass(frozen=True, slots=True, kw_only=True)
class ToolFacts:
    """What today's code declares about the step, in addition to `Declared`. A deploy may have changed it.

    Attributes:
        has_lookup: The step has a lookup.
        is_adapted: The lookup is the application's own function, as declared with `undoable`. Unlike that of a `Tool`,
            which is consistent by contract, it must first show that it can see the effect.
        is_tool: The step is a `Tool`, whose compensation must be safe to repeat by contract.
        has_state: `state` is declared, which the compensation reads before each call.
        is_undo_idempotent: The declared `undo_idempotent`, if any.
        is_authoritative: The lookup is declared authoritative.
        is_transactional: The step and its compensation each commit together with the marker that the lookup reads.
        checks_itself: The compensation reads the provider's state before it changes anything, as that of a `Tool`
            with a lookup must, or the provider of a `Tool` deduplicates it.
        names_key: The compensation's own code, without its helpers, mentions `idempotency_key()`. A call may still not
            read the key. None unless the step is `undoable`.
        undo_delay: The declared seconds for which the provider may need to finish an undo, or zero.
        has_effect_id: `effect_id` is declared.
        states_sharing: `effect_id`, `lock`, `detect_conflicts` or `creates` is declared.
        states_delay: A `max_provider_delay` above zero is declared.
        states_verify_within: `verify_within` is declared.
        restores_old_value: `restores` is declared.
    """

    has_lookup: bool = False
    is_adapted: bool = False
    is_tool: bool = False
    has_state: bool = False
    is_undo_idempotent: bool | None = None
    is_authoritative: bool = False
    is_transactional: bool = False
    checks_itself: bool = False
    names_key: bool | None = None
    undo_delay: float = 0
    has_effect_id: bool = False
    states_sharing: bool = False
    states_delay: bool = False
    states_verify_within: bool = False
    restores_old_value: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerFacts:
    """What follows from the ledger's record of the step's forward call, and from its records of other sagas.

    Attributes:
        extra_attempts: The number of forward attempts that may have had a further effect.
        may_have_duplicate: One of those attempts was not deduplicated, and no second effect is on record.
        has_conflict: Another saga wrote or relies on the same resource.
        has_twin: Another saga may rely on the same effect, for example because it made an equal call. Finding that out
            costs a query, so this is False until `UndoFacts.with_twin` sets it.
        own_identity: The hash that identifies the effect which the call returned, if that is known.
        is_baseline_stale: Another saga has undone the same effect since the step began.
        is_unprotected: The ledger would not notice another saga that relies on the effect.
        is_system_unknown: `system` is declared, but the step has no record of the system on which it acted.
        is_undone_by_name: The lookup was down before the call, and the compensation would remove an older record just
            like a new one.
        is_old: The call was made so long ago that its provider may have forgotten its key. Finding that out costs a
            query, so this is False unless the provider has declined the compensation, or a stuck effect has vanished.
        had_lookup: The step had a lookup when it began, or its origin is unknown.
    """

    extra_attempts: int = 0
    may_have_duplicate: bool = False
    has_conflict: bool = False
    has_twin: bool = False
    own_identity: str | None = None
    is_baseline_stale: bool = False
    is_unprotected: bool = False
    is_system_unknown: bool = False
    is_undone_by_name: bool = False
    is_old: bool = False
    had_lookup: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class AttemptFacts:
    """Why this undo attempt runs, what its call of the compensation has shown, and which delays apply to it.

    Attributes:
        is_explicit: The attempt is the workflow's own call to the compensation.
        was_escalated: The attempt is a reconciliation's retry of a failed undo.
        rejection: The error type with which the provider has just declined the compensation.
        sends_key: The compensation has read `idempotency_key()`, in this attempt or in one with an unknown outcome.
            Until a call has returned, it is enough that its code mentions the key.
        repeat_delay: The seconds that must pass between an unknown outcome and the compensation's next call.
        max_repeat_delay: The longest such wait that the timeout of the workflow's own call allows.
        may_land: A request of the step may still take effect, or its effect may still appear in the lookup.
        is_overdue: The time for verifying the compensation had passed when the lookup began.
    """

    is_explicit: bool = False
    was_escalated: bool = False
    rejection: str | None = None
    sends_key: bool = False
    repeat_delay: float = 0
    max_repeat_delay: float = math.inf
    may_land: bool = False
    is_overdue: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class LookupFacts:
    """What the latest lookup shows. The *baseline* is what the lookup showed before the step's call.

    Attributes:
        finding: What the result alone shows. It is `NO_LOOKUP` also if the lookup was skipped.
        attributed: What the result shows when compared with the baseline and the call's result.
        now: The result in the form of a baseline, unless the step is a `Tool`.
        before: The baseline, or None if the lookup can find only this step's effect, as one by idempotency key does.
        is_unchanged: The lookup finds exactly the effect that it found before the call.
        is_blind: The lookup finds nothing by an idempotency key that the call may not have sent, so its finding is
            `INCONCLUSIVE`. For example, a deploy added both the key and the lookup after the call.
        may_be_right: The lookup `is_blind`, but the effect may really be gone, because the records do not show that
            the lookup is unable to see the call. For example, a deploy has edited a lookup by key, perhaps only to add
            a log line. An operator then decides wherever "not found" would prevent the compensation. This is
            `KeyDoubt.UNRECORDED` in `worker/lookup/_key_use.py`, whose table lists the cases.
        lacks_baseline: What the lookup finds may have existed before the call. The baseline was skipped on the wrong
            guess that the lookup searches by key.
        identity: The hash that identifies the effect which the lookup finds, if that is known.
        reason: Why the lookup proves nothing, or an empty string.
    """

    finding: Finding = Finding.NO_LOOKUP
    attributed: Finding = Finding.NO_LOOKUP
    now: Baseline | None = None
    before: Baseline | None = None
    is_unchanged: bool = False
    is_blind: bool = False
    may_be_right: bool = False
    lacks_baseline: bool = False
    identity: str | None = None
    reason: str = ""

    @property
    def is_empty(self) -> bool:
        """Whether the lookup returned a value such as False or 0, which could mean found or not found.

        Its `finding` is an effect if the lookup returned None before the call, and `INCONCLUSIVE` otherwise.
        """
        return self.now is not None and self.now.lookup == "empty"

    @property
    def finds_any_effect(self) -> bool:
        """Whether the lookup finds a whole or partial effect, which may have existed before the call."""
        return self.finding in (Finding.OWN_EFFECT, Finding.PARTIAL_EFFECT)

    @property
    def finds_new_effect(self) -> bool:
        """Whether the lookup clearly finds something that was not there before the call."""
        return self.finds_any_effect and not (self.is_unchanged or self.is_empty)

    @property
    def is_gone(self) -> bool:
        """Whether the lookup shows nothing that the step added.

        This is not the opposite of `finds_new_effect`. Both are False if the lookup failed or was skipped.
        """
        if self.finding is Finding.NOTHING or self.is_unchanged:
            return True
        return self.is_empty and not self.finds_any_effect


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoFacts:
    """Everything that an undo attempt knows at one moment.

    Attributes:
        declared: The author's statements on which `decide` depends.
        tool: The rest of the declaration.
        stored: What the step's attempts have recorded, including this one. `ledger/_facts.py` describes each member.
        ledger: What else the ledger knows.
        attempt: The circumstances of this attempt.
        lookup: What the latest lookup shows.
    """

    declared: Declared
    tool: ToolFacts
    stored: StepFacts
    ledger: LedgerFacts
    attempt: AttemptFacts
    lookup: LookupFacts

    def with_twin(self, *, has_twin: bool) -> Self:
        """Return a copy with this value of `ledger.has_twin`."""
        return replace(self, ledger=replace(self.ledger, has_twin=has_twin))

    @property
    def lookup_can_see_effect(self) -> bool:
        """Whether the lookup is known to be able to see the step's effect.

        An adapted lookup must have found the effect once. A `Tool`'s lookup and a database step's marker are trusted.
        """
        return self.stored.was_seen or self.tool.is_transactional or not self.tool.is_adapted

    @property
    def is_key_changed(self) -> bool:
        """Whether a deploy has added or removed the compensation's key since a call with an unknown outcome."""
        unknown = self.stored.unknown_undo
        if unknown is None:
            return False
        if unknown.was_changed:
            return True
        if unknown.names_key in (None, self.tool.names_key):
            return False
        # The earlier call read its key in a helper, and the deploy has only moved that into the compensation.
        is_only_moved = self.tool.names_key and unknown.has_read_key
        return not is_only_moved

    @property
    def is_repeat_harmless(self) -> bool:
        """Whether a second call of the compensation is known to do nothing twice."""
        if self.declared.undoes_remainder or self.tool.is_transactional:
            return True
        if self.is_key_changed:
            return False
        if self.tool.is_undo_idempotent is not None:
            return self.tool.is_undo_idempotent
        # Sending a key is not enough. A provider without idempotency may store it as a reference, and refund twice.
        return self.declared.is_idempotent and self.attempt.sends_key

    @property
    def is_replaced(self) -> bool:
        """Whether an operator's repeat would hit another effect, as when the cancelled order was booked again."""
        can_find_others = self.lookup.before is not None
        return self.stored.is_repeat_requested and self.lookup.finds_new_effect and can_find_others

    @property
    def attributed_finding(self) -> Finding:
        """Whose effect the compensation would remove."""
        # The workflow's own call and an operator's confirmation both ask for this effect's removal, whoever made it.
        if self.attempt.is_explicit or self.stored.is_confirmed:
            return self.lookup.finding
        return Finding.UNCLEAR_OWNER if self.lookup.lacks_baseline else self.lookup.attributed

    @property
    def was_recreated(self) -> bool:
        """Whether another saga undid what the baseline shows, so that the equal effect found now is the step's."""
        seems_earlier = self.attributed_finding is Finding.EARLIER_EFFECT and self.lookup.is_unchanged
        return seems_earlier and self.ledger.is_baseline_stale

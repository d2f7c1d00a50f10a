"""The rules of an undo, as a table of facts. `worker/rules/` shows that the attempts collect these facts."""

from datetime import UTC, datetime

import pytest

from rescind import Grade, Restoration
from rescind._core.adapters._lookup import Baseline
from rescind._core.contract._sentences import NOT_OUR_UNDO_SUFFIX, UNREPEATED_MARK
from rescind._core.protocol._evidence import Action, Declared, Finding
from rescind._core.protocol._step_facts import ReturnedCompensation, StepFacts, UnknownCompensation
from rescind._core.protocol._undo_facts import AttemptFacts, LedgerFacts, LookupFacts, ToolFacts, UndoFacts
from rescind._core.protocol._undo_rules import (
    compute_repeat_wait,
    decide_undo,
    grade_undo,
    has_overruled_lookup,
    has_refuted_guess,
    is_blind_repeat,
    is_unguarded_repeat,
    is_unrepeated,
)

WORDS = {
    "finds": {"finding": Finding.OWN_EFFECT, "identity": "own", "now": Baseline(lookup="found")},
    "finds_another": {"finding": Finding.OWN_EFFECT, "identity": "other"},
    "finds_earlier": {
        "finding": Finding.OWN_EFFECT,
        "attributed": Finding.EARLIER_EFFECT,
        "is_unchanged": True,
    },
    "finds_part": {"finding": Finding.PARTIAL_EFFECT, "identity": "own"},
    "finds_unidentified": {"finding": Finding.OWN_EFFECT},
    "finds_zero": {"finding": Finding.OWN_EFFECT, "now": Baseline(lookup="empty")},  # it was None before
    "answers_false": {"finding": Finding.INCONCLUSIVE, "now": Baseline(lookup="empty"), "reason": "empty"},
    "misses_earlier": {"finding": Finding.NOTHING, "attributed": Finding.EARLIER_EFFECT},
    "misses_blindly": {"finding": Finding.INCONCLUSIVE, "is_blind": True},
    "misses": {"finding": Finding.NOTHING},
    "fails": {"finding": Finding.FAILED},
    "cannot_tell": {"finding": Finding.INCONCLUSIVE},
    "no_lookup": {"finding": Finding.NO_LOOKUP, "is_adapted": False, "has_lookup": False},
    "tool": {"is_adapted": False, "is_tool": True},
    "state": {"finding": Finding.NO_LOOKUP, "is_adapted": False, "has_state": True},
    "repeatable": {"is_undo_idempotent": True},
    "unrepeatable": {"is_undo_idempotent": False},
    "new_lookup": {"had_lookup": False},
    "baseline": {"before": Baseline(lookup="absent")},
    "existed": {"before": Baseline(lookup="found", digest="earlier")},
    "failed_baseline": {"before": Baseline(lookup="unavailable")},
    "keyed": {"is_idempotent": True, "sends_key": True, "names_key": True},
    "names_no_key": {"names_key": False},
    "lost": {"unknown_undo": UnknownCompensation(seconds_ago=10)},
    "timed_out": {"unknown_undo": UnknownCompensation(has_timed_out=True)},
    "just_lost": {"unknown_undo": UnknownCompensation()},
    "lost_with_key": {"unknown_undo": UnknownCompensation(names_key=True, has_read_key=True)},
    "lost_before_key": {"unknown_undo": UnknownCompensation(names_key=True)},
    "lost_with_helpers_key": {"unknown_undo": UnknownCompensation(names_key=False, has_read_key=True)},
    "by_key": {"now": Baseline(lookup="absent", is_keyed=True, checksum="guessed")},
    "by_arguments": {"now": Baseline(lookup="absent", is_keyed=False, checksum="guessed")},
    "by_new_code": {"now": Baseline(lookup="absent", is_keyed=False, checksum="new")},
    "lost_without_key": {"unknown_undo": UnknownCompensation(names_key=False)},
    "lost_in_two_versions": {"unknown_undo": UnknownCompensation(names_key=True, was_changed=True)},
    "allowed": {"unknown_undo": UnknownCompensation(seconds_ago=10, is_retry_allowed=True)},
    "ending_delay": {"repeat_delay": 10.5},
    "short_delay": {"repeat_delay": 5},
    "long_delay": {"repeat_delay": 30},
    "short_deadline": {"max_repeat_delay": 8},
    "long_deadline": {"max_repeat_delay": 14},
    "slow_undo": {"undo_delay": 30},
    "unchecked": {"was_seen_last": False},
    "retried": {"extra_attempts": 1},
    "rejected": {"rejection": "Declined"},
    "overlap": {"overlapping_call": "refund"},
}
"""Any other word is the grade that the compensation returned, or a flag that is set."""


def build_facts(words: str) -> UndoFacts:
    given = {"has_lookup": True, "is_adapted": True, "own_identity": "own"}
    for word in words.split():
        given |= WORDS.get(word, {word: True})
    for grade in Grade:
        if given.pop(grade.value, False):
            given["undo"] = ReturnedCompensation(
                effects=("own",),
                restoration=Restoration(grade=grade, detail="returned"),
                was_seen=given.get("was_seen", False),
                may_be_repeated=given.pop("may_be_repeated", False),
                was_blind=given.pop("was_blind", False),
                was_found_without_key=given.pop("was_found_without_key", False),
                at=datetime.now(UTC),
            )
    stored = StepFacts(**{name: given.pop(name) for name in StepFacts.model_fields.keys() & given.keys()})
    given["lacks_baseline"] = stored.lacks_baseline
    given.setdefault("attributed", given["finding"])

    def take(group):
        return group(**{name: given.pop(name) for name in given.keys() & group.__slots__})

    facts = UndoFacts(
        declared=take(Declared),
        tool=take(ToolFacts),
        stored=stored,
        ledger=take(LedgerFacts),
        attempt=take(AttemptFacts),
        lookup=take(LookupFacts),
    )
    assert not given, "these words name no fact"
    return facts


@pytest.mark.parametrize(
    ("words", "action"),
    [
        ("finds", Action.COMPENSATE),
        ("misses", Action.COMPENSATE),
        ("finds_earlier", Action.NO_EFFECT),
        ("finds_earlier is_explicit", Action.COMPENSATE),
        ("finds_earlier is_baseline_stale", Action.COMPENSATE),
        ("misses is_authoritative", Action.UNDONE),
        ("fails is_authoritative", Action.RETRY),
        ("misses was_escalated", Action.UNDONE),
        ("misses was_escalated states_delay", Action.COMPENSATE),
        ("misses was_escalated is_system_unknown", Action.COMPENSATE),
        ("misses was_seen", Action.COMPENSATE),
        ("misses lost was_seen", Action.UNDONE),
        ("misses lost was_seen long_delay", Action.UNDONE),
        ("misses lost was_seen may_land", Action.WAIT),
        ("misses lost was_seen is_idempotent", Action.UNDONE),
        ("misses lost was_seen sends_key", Action.UNDONE),
        ("misses lost was_seen is_idempotent sends_key", Action.COMPENSATE),
        ("misses lost was_seen undoes_remainder", Action.COMPENSATE),
        ("misses lost was_seen is_transactional", Action.COMPENSATE),
        ("fails lost was_seen", Action.RETRY),
        ("finds lost was_seen long_delay", Action.WAIT),
        ("finds lost was_seen short_delay", Action.COMPENSATE),
        ("finds exact", Action.VERIFY_LATER),
        ("finds exact is_overdue", Action.ESCALATE),
        ("finds_another exact retried has_effect_id", Action.COMPENSATE),
        ("finds_another exact baseline has_effect_id", Action.UNDONE),
        ("no_lookup exact may_have_duplicate", Action.ESCALATE),
        # A compensation with an unknown outcome is repeated only on a declaration, a read or an operator's retry.
        ("no_lookup lost", Action.ESCALATE),
        ("no_lookup lost long_delay", Action.ESCALATE),
        ("no_lookup lost is_idempotent", Action.ESCALATE),
        ("no_lookup lost undo_if_unsure", Action.ESCALATE),
        ("no_lookup lost was_escalated", Action.ESCALATE),
        ("no_lookup lost keyed", Action.COMPENSATE),
        ("no_lookup lost keyed unrepeatable", Action.ESCALATE),
        ("no_lookup lost repeatable", Action.COMPENSATE),
        ("no_lookup lost_without_key repeatable names_key", Action.ESCALATE),
        ("no_lookup lost undoes_remainder", Action.COMPENSATE),
        ("no_lookup lost tool", Action.COMPENSATE),
        ("no_lookup allowed", Action.COMPENSATE),
        ("no_lookup unrepeatable", Action.COMPENSATE),
        ("no_lookup lost exact", Action.UNDONE),
        ("misses lost", Action.ESCALATE),
        ("misses lost long_delay", Action.WAIT),
        ("misses allowed", Action.COMPENSATE),
        ("misses allowed was_seen", Action.UNDONE),
        ("misses lost was_seen repeatable", Action.COMPENSATE),
        ("fails lost", Action.RETRY),
        ("fails lost repeatable", Action.COMPENSATE),
        ("fails allowed", Action.COMPENSATE),
        ("cannot_tell lost was_seen", Action.ESCALATE),
        ("finds lost unrepeatable", Action.COMPENSATE),
        ("finds lost was_seen slow_undo", Action.WAIT),
        ("finds_another lost was_seen baseline", Action.ESCALATE),
        ("state lost long_delay", Action.WAIT),
        ("state lost short_delay", Action.COMPENSATE),
        # So is the workflow's own call, which waits only as long as its timeout allows.
        ("no_lookup lost is_explicit", Action.ESCALATE),
        ("no_lookup lost is_explicit repeatable", Action.COMPENSATE),
        ("misses lost was_seen is_explicit", Action.UNDONE),
        ("fails lost is_explicit", Action.RETRY),
        ("finds lost is_explicit long_delay", Action.WAIT),
        ("finds lost is_explicit long_delay long_deadline", Action.WAIT),
        ("finds lost is_explicit long_delay short_deadline", Action.COMPENSATE),
        # An upsert whose lookup was down may have found an older record.
        ("finds is_idempotent is_undone_by_name", Action.ESCALATE),
        ("finds is_undone_by_name", Action.COMPENSATE),
        ("misses is_idempotent is_undone_by_name", Action.COMPENSATE),
        ("finds is_idempotent is_undone_by_name was_absent", Action.COMPENSATE),
        ("finds is_idempotent is_undone_by_name is_explicit", Action.COMPENSATE),
        ("finds is_idempotent is_undone_by_name is_confirmed", Action.COMPENSATE),
        ("finds is_idempotent is_undone_by_name is_repeat_requested", Action.COMPENSATE),
        # Another saga's work is not removed.
        ("finds has_conflict", Action.ESCALATE),
        ("finds lacks_baseline", Action.ESCALATE),
        ("finds lacks_baseline is_confirmed", Action.COMPENSATE),
        ("finds_earlier is_confirmed", Action.COMPENSATE),
        ("misses_earlier", Action.NO_EFFECT),
        ("misses_earlier states_delay", Action.NO_EFFECT),
        # Another saga has undone what the baseline shows, so a lookup that lags may hide a new effect.
        ("misses_earlier is_baseline_stale", Action.NO_EFFECT),
        ("misses_earlier is_baseline_stale states_delay", Action.ESCALATE),
        ("finds is_baseline_stale", Action.COMPENSATE),
        ("finds_earlier is_baseline_stale lacks_baseline", Action.ESCALATE),
        # The workflow's own call runs as written.
        ("misses is_authoritative is_explicit", Action.COMPENSATE),
        ("fails is_authoritative is_explicit", Action.COMPENSATE),
        ("finds overlap is_explicit", Action.COMPENSATE),
        # After a call that may have undone some of the step, only the lookup or an operator decides.
        ("finds overlap", Action.ESCALATE),
        ("finds overlap is_repeat_requested", Action.COMPENSATE),
        ("misses overlap", Action.UNDONE),
        # A lookup that lags must have seen the effect, unless the author or the provider confirms it.
        ("misses overlap states_delay", Action.ESCALATE),
        ("misses overlap states_delay was_seen", Action.UNDONE),
        ("misses overlap states_delay is_transactional", Action.UNDONE),
        ("misses overlap states_delay tool", Action.UNDONE),
        ("misses is_authoritative states_delay", Action.UNDONE),
        ("misses rejected states_delay", Action.UNDONE),
        ("finds rejected", Action.COMPENSATE),
        ("misses is_authoritative is_system_unknown", Action.COMPENSATE),
        # Only `undoes_remainder` finishes an interrupted compensation against an authoritative lookup.
        ("misses is_authoritative lost undoes_remainder", Action.COMPENSATE),
        ("misses is_authoritative undoes_remainder", Action.UNDONE),
        ("misses is_authoritative lost keyed", Action.UNDONE),
        # An operator may have undone the step, unless its own compensation removed what the lookup sees.
        ("misses was_with_operator", Action.UNDONE),
        ("misses was_with_operator tool", Action.COMPENSATE),
        ("misses was_escalated keyed", Action.UNDONE),
        ("misses was_escalated may_be_half_undone", Action.UNDONE),
        ("misses was_escalated may_be_half_undone undoes_remainder", Action.COMPENSATE),
        ("misses was_escalated tool lost was_seen_last undoes_remainder", Action.COMPENSATE),
        ("misses was_escalated tool was_seen_last undoes_remainder", Action.UNDONE),
        ("misses was_escalated overlap undoes_remainder", Action.COMPENSATE),
        ("misses rejected was_seen undoes_remainder", Action.UNDONE),
        ("misses is_authoritative is_repeat_requested", Action.COMPENSATE),
        ("misses was_escalated may_be_half_undone keyed", Action.COMPENSATE),
        ("misses was_escalated may_be_half_undone keyed is_repeat_requested", Action.UNDONE),
        ("misses was_escalated undo_if_unsure", Action.COMPENSATE),
        # A refund that may have worked is not repeated once the lookup stops showing the payment.
        ("misses lost was_seen undo_if_unsure", Action.UNDONE),
        ("answers_false lost was_seen", Action.UNDONE),
        ("finds_zero lost was_seen", Action.UNDONE),
        ("finds_earlier lost was_seen", Action.UNDONE),
        ("misses_blindly lost was_seen", Action.UNDONE),
        ("finds lost was_seen ending_delay", Action.WAIT),
        ("finds just_lost was_seen", Action.COMPENSATE),
        # A key makes the repeat harmless only if no deploy has added or removed it.
        ("misses was_seen lost_with_key keyed", Action.COMPENSATE),
        ("misses was_seen lost_before_key keyed", Action.COMPENSATE),
        ("misses was_seen lost_with_helpers_key keyed", Action.COMPENSATE),
        ("misses was_seen lost keyed", Action.COMPENSATE),
        ("misses was_seen lost_without_key keyed", Action.UNDONE),
        ("misses was_seen lost_in_two_versions keyed", Action.UNDONE),
        ("misses was_seen lost_with_key keyed names_no_key", Action.UNDONE),
        # Only an operator can tell a manual refund from a lookup that cannot see the payment.
        ("misses_blindly may_be_right was_escalated", Action.ESCALATE),
        ("misses_blindly may_be_right", Action.COMPENSATE),
        ("misses_blindly was_escalated", Action.COMPENSATE),
        ("misses_blindly may_be_right was_escalated is_explicit", Action.COMPENSATE),
        ("misses_blindly may_be_right was_escalated is_confirmed", Action.COMPENSATE),
        ("misses_blindly may_be_right was_escalated is_repeat_requested", Action.COMPENSATE),
        ("misses_blindly may_be_right was_escalated undo_if_unsure", Action.COMPENSATE),
        ("misses_blindly may_be_right was_escalated undoes_remainder", Action.COMPENSATE),
        # An operator's repeat runs unless it could remove a new effect.
        ("misses baseline is_repeat_requested", Action.COMPENSATE),
        ("finds_earlier existed is_repeat_requested", Action.COMPENSATE),
        ("finds is_repeat_requested", Action.COMPENSATE),
        ("finds baseline is_repeat_requested", Action.ESCALATE),
        ("finds baseline", Action.COMPENSATE),
        ("fails is_repeat_requested", Action.RETRY),
        # Without a lookup, the undo of an idempotent call waits for a late copy of its request.
        ("no_lookup may_land states_delay is_idempotent", Action.WAIT),
        ("no_lookup states_delay is_idempotent", Action.COMPENSATE),
        ("no_lookup may_land is_idempotent", Action.COMPENSATE),
        ("no_lookup may_land states_delay", Action.COMPENSATE),
        ("no_lookup may_land states_delay is_idempotent is_explicit", Action.COMPENSATE),
        ("finds may_land states_delay is_idempotent", Action.COMPENSATE),
        # After the compensation has returned, only its verification is repeated.
        ("fails exact is_authoritative", Action.VERIFY_LATER),
        ("finds_part exact", Action.VERIFY_LATER),
        ("misses exact may_land", Action.WAIT),
        ("finds_zero exact", Action.UNDONE),
        ("finds_zero exact may_have_duplicate", Action.ESCALATE),
        ("misses exact baseline may_have_duplicate", Action.UNDONE),
        # A different result by key is a second effect only if another attempt can have made one.
        ("finds_another exact retried may_have_duplicate", Action.COMPENSATE),
        ("finds_another exact retried tool", Action.COMPENSATE),
        ("finds_another exact retried", Action.VERIFY_LATER),
        ("finds_another exact has_effect_id", Action.VERIFY_LATER),
        ("finds_another exact retried has_effect_id is_idempotent", Action.VERIFY_LATER),
        ("finds exact retried has_effect_id", Action.VERIFY_LATER),
        ("finds_unidentified exact retried has_effect_id", Action.VERIFY_LATER),
        # What a lookup finds by arguments may be somebody else's.
        ("finds exact baseline may_have_duplicate", Action.ESCALATE),
        ("finds_earlier exact existed", Action.UNDONE),
        ("finds exact baseline has_effect_id", Action.VERIFY_LATER),
        ("finds_another exact baseline", Action.VERIFY_LATER),
        ("finds_another exact baseline has_effect_id is_early_retry", Action.ESCALATE),
    ],
)
def test_facts_decide_the_next_action(words: str, action: Action) -> None:
    assert decide_undo(build_facts(words)) is action


@pytest.mark.parametrize(
    ("words", "is_blind"),
    [
        ("no_lookup", False),
        ("no_lookup lost", True),
        ("no_lookup lost is_idempotent sends_key", False),
        ("no_lookup lost repeatable", False),
        ("no_lookup lost keyed unrepeatable", True),
        ("finds lost was_seen long_delay short_deadline", False),
        ("cannot_tell lost was_seen", True),
        ("finds lost was_seen", False),
        ("finds lost was_seen slow_undo", True),
        ("finds_another lost was_seen baseline", True),
        ("finds_another lost was_seen retried", True),
        ("finds_another lost was_seen", False),
        ("finds lost was_seen baseline", False),
        ("finds_unidentified lost was_seen baseline", False),
        ("finds_part lost was_seen", False),
        ("finds just_lost was_seen", False),
        ("finds lost was_seen long_delay", True),
        ("finds_zero lost was_seen", True),
        ("finds_earlier lost was_seen", True),
    ],
)
def test_repeat_is_blind_unless_the_lookup_shows_that_the_earlier_call_failed(
    words: str, is_blind: bool
) -> None:
    assert is_blind_repeat(build_facts(words)) is is_blind


@pytest.mark.parametrize(
    ("words", "grade"),
    [
        ("misses unverified was_seen", Grade.EQUIVALENT),
        ("misses unverified", Grade.UNVERIFIED),
        ("misses unverified was_seen has_twin", Grade.UNVERIFIED),
        ("misses unverified was_seen has_twin states_sharing", Grade.EQUIVALENT),
        ("misses unverified was_seen baseline is_unprotected", Grade.UNVERIFIED),
        ("misses unverified was_seen may_be_repeated", Grade.UNVERIFIED),
        ("no_lookup exact may_be_repeated", Grade.UNVERIFIED),
        ("no_lookup exact may_be_repeated checks_itself", Grade.EXACT),
        ("no_lookup residue may_be_repeated", Grade.RESIDUE),
        ("no_lookup nothing may_be_repeated", Grade.NOTHING),
        ("no_lookup nothing is_system_unknown", Grade.UNVERIFIED),
        ("misses exact is_transactional has_twin states_sharing", Grade.EXACT),
        ("misses was_seen", Grade.NOTHING),
        ("misses was_seen rejected", Grade.UNVERIFIED),
        ("misses was_seen lost", Grade.UNVERIFIED),
        ("misses was_seen may_be_half_undone", Grade.UNVERIFIED),
        ("misses was_seen lost is_authoritative", Grade.NOTHING),
        ("misses was_seen lost was_with_operator", Grade.NOTHING),
        # Absence proves nothing if the lookup never saw the effect.
        ("misses", Grade.UNVERIFIED),
        ("misses is_authoritative", Grade.NOTHING),
        ("misses is_authoritative rejected", Grade.UNVERIFIED),
        # A compensation's own grade stands.
        ("misses residue was_seen", Grade.RESIDUE),
        ("misses exact is_system_unknown", Grade.EXACT),
        ("misses exact has_twin", Grade.EXACT),
        ("misses exact is_transactional", Grade.EXACT),
        ("misses nothing is_transactional has_twin", Grade.NOTHING),
        # The lookup raises a grade only if it shows the state from before the call.
        ("cannot_tell unverified was_seen", Grade.UNVERIFIED),
        ("answers_false unverified was_seen", Grade.UNVERIFIED),
        ("finds_zero unverified was_seen baseline", Grade.UNVERIFIED),
        ("misses unverified was_seen baseline", Grade.EQUIVALENT),
        ("misses unverified was_seen by_key is_unprotected", Grade.EQUIVALENT),
        ("misses unverified was_seen failed_baseline", Grade.UNVERIFIED),
        ("misses unverified was_seen existed", Grade.UNVERIFIED),
        ("finds_earlier unverified was_seen existed", Grade.EQUIVALENT),
        ("misses unverified was_seen tool", Grade.UNVERIFIED),
        ("misses unverified was_seen tool states_verify_within has_twin", Grade.EQUIVALENT),
    ],
)
def test_facts_decide_the_grade(words: str, grade: Grade) -> None:
    assert grade_undo(build_facts(words)).grade is grade


def test_only_an_effect_that_outlasted_the_last_call_is_reported_as_undone_by_others() -> None:
    assert NOT_OUR_UNDO_SUFFIX in grade_undo(build_facts("misses was_seen was_seen_last")).detail
    assert NOT_OUR_UNDO_SUFFIX not in grade_undo(build_facts("misses is_authoritative lost")).detail


def test_grade_after_a_rejection_names_the_providers_error() -> None:
    assert "Declined" in grade_undo(build_facts("misses was_seen rejected")).detail


def test_effect_counts_as_replaced_only_when_an_operator_repeats_its_undo() -> None:
    assert build_facts("finds baseline is_repeat_requested").is_replaced
    assert not build_facts("finds baseline").is_replaced


def test_doubt_keeps_what_the_compensation_reported() -> None:
    assert grade_undo(build_facts("no_lookup residue may_be_repeated")).detail.endswith("; returned")


@pytest.mark.parametrize(
    ("words", "seconds"),
    [
        ("lost", 20),
        ("was_seen", 0),
        ("lost keyed", 0),
        ("lost tool", 0),
        ("lost repeatable", 0),
        ("lost is_explicit", 20),
        ("lost is_explicit long_deadline", 4),
        ("lost state", 20),
        ("lost state restores_old_value", 0),
    ],
)
def test_repeat_waits_for_the_rest_of_the_providers_delay(words: str, seconds: float) -> None:
    assert compute_repeat_wait(build_facts(f"finds long_delay {words}")) == seconds


@pytest.mark.parametrize(
    ("words", "alerts"),
    [
        ("misses was_seen lost", True),
        ("misses was_seen lost exact", False),
        ("misses was_seen lost is_authoritative", False),
        ("misses was_seen lost is_transactional", False),
        ("misses was_seen may_be_half_undone was_with_operator", True),
        ("misses was_seen overlap", False),
        ("misses_blindly was_seen lost is_authoritative", True),
        ("misses_blindly exact", False),
        ("misses rejected", False),
        ("misses rejected is_old", True),
        ("misses rejected is_old is_authoritative", False),
        ("misses rejected is_old tool", False),
        ("misses rejected was_seen", True),
        ("misses rejected lost", True),
        ("misses tool may_be_half_undone", True),
        ("misses tool may_be_half_undone lost rejected", False),
        ("misses tool overlap", False),
        ("misses", True),
        ("misses overlap", False),
        ("misses was_seen_last", False),
        ("misses was_seen unchecked", True),
        ("misses tool timed_out was_seen_last", True),
        ("misses tool lost was_seen_last", False),
        ("misses tool rejected unchecked", True),
        ("misses is_confirmed rejected", True),
        ("misses is_confirmed is_authoritative", True),
        ("misses is_confirmed is_authoritative was_seen", False),
        ("misses is_confirmed is_authoritative was_seen_last", False),
        ("misses is_authoritative is_repeat_requested", True),
    ],
)
def test_compensation_that_may_have_stopped_halfway_alerts_and_is_marked(words: str, alerts: bool) -> None:
    facts = build_facts(words)
    assert is_unrepeated(facts) is alerts
    assert (UNREPEATED_MARK in grade_undo(facts).detail) is alerts


@pytest.mark.parametrize(
    ("words", "alerts"),
    [
        # The compensation names its key, but did not read it.
        ("misses lost names_key is_idempotent", True),
        ("misses_blindly lost names_key is_idempotent", True),
        ("answers_false lost names_key is_idempotent", True),
        ("finds lost names_key is_idempotent", False),
        ("no_lookup lost names_key is_idempotent", True),
        ("cannot_tell lost names_key is_idempotent", True),
        ("misses lost names_key is_idempotent is_explicit", True),
        ("misses allowed names_key is_idempotent", False),
        ("misses lost names_key is_idempotent repeatable", False),
        ("misses names_key is_idempotent", False),
        ("misses lost names_key", False),
        ("misses lost is_idempotent", False),
        ("misses lost keyed", False),
        # A deploy has added the key, in the compensation or, together with the lookup, in a helper.
        ("misses lost_without_key names_key", True),
        ("misses lost_without_key keyed names_no_key new_lookup", True),
        ("misses lost_without_key keyed names_no_key", False),
        ("misses lost_without_key names_no_key new_lookup", False),
        ("misses lost_without_key keyed names_no_key new_lookup undoes_remainder", False),
        ("misses lost_with_helpers_key keyed names_no_key new_lookup", False),
        ("misses lost keyed new_lookup", False),
        # No lookup guards the refund of manual work.
        ("misses lost is_confirmed", True),
        ("misses lost is_confirmed keyed", False),
        ("misses lost is_confirmed checks_itself", False),
    ],
)
def test_repeat_that_its_key_did_not_guard_alerts(words: str, alerts: bool) -> None:
    assert is_unguarded_repeat(build_facts(words)) is alerts


@pytest.mark.parametrize(
    ("words", "alerts"),
    [
        ("exact was_blind is_authoritative", True),
        ("exact was_blind", False),
        ("exact is_authoritative", False),
        ("is_authoritative", False),
        ("nothing was_blind is_authoritative", False),
        ("exact was_blind is_authoritative new_lookup", False),
        ("exact was_blind is_authoritative is_explicit", False),
        ("exact was_blind is_authoritative undoes_remainder", False),
    ],
)
def test_compensation_that_an_earlier_lookup_might_have_prevented_alerts(words: str, alerts: bool) -> None:
    assert has_overruled_lookup(build_facts(f"misses_blindly {words}")) is alerts


@pytest.mark.parametrize(
    ("words", "alerts"),
    [
        ("misses by_arguments exact was_found_without_key", True),
        ("misses by_key exact was_found_without_key", False),
        ("misses by_new_code exact was_found_without_key", False),
        ("fails exact was_found_without_key", False),
        ("misses by_arguments exact", False),
        ("misses by_arguments", False),
        ("misses by_arguments nothing was_found_without_key", False),
        ("misses by_arguments exact was_found_without_key is_explicit", False),
        ("misses by_arguments exact was_found_without_key is_confirmed", False),
    ],
)
def test_undo_without_a_baseline_alerts_if_the_lookup_never_read_its_key(words: str, alerts: bool) -> None:
    assert has_refuted_guess(build_facts(words), "guessed") is alerts

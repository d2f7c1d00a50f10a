"""The rules of an undo, as a table of facts. `worker/rules/` shows that the attempts collect these facts."""

from datetime import UTC, datetime

import pytest

from rescind import Grade, Restoration
from rescind._core.adapters._lookup import Baseline
from rescind._core.protocol._evidence import Action, Declared, Finding
from rescind._core.protocol._payloads import ReturnedCompensation, StepFacts, UnknownCompensation
from rescind._core.protocol._undo_rules import UndoFacts, decide_undo, grade_undo, is_blind_repeat

WORDS = {
    "finds": {"finding": Finding.OWN_EFFECT, "identity": "own"},
    "finds_another": {"finding": Finding.OWN_EFFECT, "identity": "other"},
    "finds_earlier": {
        "finding": Finding.OWN_EFFECT,
        "attributed": Finding.EARLIER_EFFECT,
        "is_unchanged": True,
    },
    "misses": {"finding": Finding.NOTHING},
    "fails": {"finding": Finding.FAILED},
    "cannot_tell": {"finding": Finding.INCONCLUSIVE},
    "no_lookup": {"finding": Finding.NO_LOOKUP, "is_adapted": False},
    "baseline": {"before": Baseline(lookup="absent")},
    "lost": {"unknown_undo": UnknownCompensation(seconds_ago=10)},
    "short_delay": {"repeat_delay": 5},
    "long_delay": {"repeat_delay": 30},
    "slow_undo": {"undo_delay": 30},
    "retried": {"extra_attempts": 1},
    "rejected": {"rejection": "Declined"},
}
"""Any other word is the grade that the compensation returned, or a flag that is set."""


def build_facts(words: str) -> UndoFacts:
    given = {"is_adapted": True, "own_identity": "own"}
    for word in words.split():
        given |= WORDS.get(word, {word: True})
    for grade in Grade:
        if given.pop(grade.value, False):
            given["undo"] = ReturnedCompensation(
                effects=("own",),
                restoration=Restoration(grade=grade, detail="returned"),
                was_seen=given.get("was_seen", False),
                may_be_repeated=given.pop("may_be_repeated", False),
                at=datetime.now(UTC),
            )
    stored = StepFacts(**{name: given.pop(name) for name in StepFacts.model_fields.keys() & given.keys()})
    declared = Declared(**{name: given.pop(name) for name in given.keys() & Declared.__slots__})
    return UndoFacts(stored=stored, declared=declared, **{"attributed": given["finding"]} | given)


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
        ("misses lost", Action.COMPENSATE),
        ("fails lost", Action.COMPENSATE),
        ("misses lost was_seen", Action.UNDONE),
        ("misses lost was_seen long_delay", Action.UNDONE),
        ("misses lost was_seen may_land", Action.WAIT),
        ("misses lost was_seen is_idempotent", Action.UNDONE),
        ("misses lost was_seen sends_key", Action.UNDONE),
        ("misses lost was_seen is_idempotent sends_key", Action.COMPENSATE),
        ("misses lost was_seen undoes_remainder", Action.COMPENSATE),
        ("misses lost was_seen is_transactional", Action.COMPENSATE),
        ("misses lost was_seen is_explicit", Action.COMPENSATE),
        ("fails lost was_seen", Action.RETRY),
        ("finds lost was_seen long_delay", Action.WAIT),
        ("finds lost was_seen short_delay", Action.COMPENSATE),
        ("no_lookup lost long_delay", Action.COMPENSATE),
        ("finds exact", Action.VERIFY_LATER),
        ("finds exact is_overdue", Action.ESCALATE),
        ("finds_another exact retried has_effect_id", Action.COMPENSATE),
        ("finds_another exact baseline has_effect_id", Action.UNDONE),
        ("no_lookup exact may_have_duplicate", Action.ESCALATE),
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
        ("cannot_tell lost was_seen", True),
        ("finds lost was_seen", False),
        ("finds lost was_seen slow_undo", True),
        ("finds_another lost was_seen baseline", True),
        ("finds_another lost was_seen retried", True),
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
        ("misses exact is_transactional has_twin", Grade.UNVERIFIED),
        ("misses exact is_transactional has_twin states_sharing", Grade.EXACT),
        ("misses was_seen", Grade.NOTHING),
        ("misses was_seen rejected", Grade.UNVERIFIED),
        ("misses was_seen lost", Grade.UNVERIFIED),
        ("misses was_seen may_be_half_undone", Grade.UNVERIFIED),
        ("misses was_seen lost is_authoritative", Grade.NOTHING),
        ("misses was_seen lost was_with_operator", Grade.NOTHING),
    ],
)
def test_facts_decide_the_grade(words: str, grade: Grade) -> None:
    assert grade_undo(build_facts(words)).grade is grade

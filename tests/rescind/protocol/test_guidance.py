"""Which case a step is, and which decisions every view suggests for it."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from rescind._core.ledger._operator_calls import OpenEffect
from rescind._core.protocol._cases import Case, UnresolvedReason, classify_step
from rescind._core.protocol._guidance import GUIDANCE
from rescind._core.protocol._operator_input import Action, Hold
from rescind._core.protocol._states import RecordState

NOW = datetime(2030, 1, 1, tzinfo=UTC)
STUCK = OpenEffect(
    "order/run/pay#1", (1,), "pay", 1, {}, None, RecordState.STUCK, UnresolvedReason.FINAL, NOW, None, 1
)
IN_DOUBT = replace(STUCK, state=RecordState.IN_DOUBT, how=UnresolvedReason.IN_DOUBT)
FAILED = replace(STUCK, state=RecordState.ABSENT, goes_forward=True, has_failed=True)
STEPS = {
    Case.FAILED: FAILED,
    Case.INCOMPLETE: replace(FAILED, state=RecordState.APPLIED),
    Case.PENDING: replace(FAILED, state=RecordState.APPLIED, is_pending=True),
    Case.FORWARD_IN_DOUBT: replace(IN_DOUBT, goes_forward=True),
    Case.WAITS_BEFORE_UNDO: replace(FAILED, goes_forward=False),
    Case.UNREPEATED: replace(STUCK, is_unrepeated=True, has_unknown_undo=True),
    Case.HELD_BACK: replace(STUCK, how=UnresolvedReason.FAILED, waits_for_pivot=True),
    Case.UNANSWERED: replace(STUCK, has_unknown_undo=True),
    Case.IN_DOUBT: IN_DOUBT,
    Case.CONFLICT: replace(STUCK, how=UnresolvedReason.CONFLICT),
    Case.REFUSED: STUCK,
    Case.UNDO_FAILED: replace(STUCK, how=UnresolvedReason.FAILED, has_unknown_undo=True),
    Case.NO_UNDO: replace(STUCK, how=UnresolvedReason.UNTRIED),
    Case.DISPUTED: replace(STUCK, how=UnresolvedReason.DISPUTED),
    Case.DISPUTED_IN_DOUBT: replace(IN_DOUBT, how=UnresolvedReason.DISPUTED),
    Case.REOPENED: replace(STUCK, how=UnresolvedReason.REOPENED),
}


@pytest.mark.parametrize("case", Case)
def test_each_case_is_reached_and_keeps_its_label_under_a_hold(case):
    held = replace(STEPS[case], hold=Hold(who="anna", until=NOW))
    assert classify_step(STEPS[case]) is case
    assert held.guidance.label == GUIDANCE[case].label
    assert Action.RETRY not in held.guidance.decisions
    assert (held.guidance.offers, held.guidance.bulk_verb) == ((), None)


def test_no_bulk_command_repeats_work_that_may_be_done():
    unsafe = [
        STEPS[Case.UNREPEATED],
        STEPS[Case.UNANSWERED],
        STEPS[Case.DISPUTED],
        replace(STUCK, is_reopened=True),
        replace(STUCK, is_handed_over=True),
        replace(FAILED, has_expired_hold=True),
    ]
    assert [step.guidance.bulk_verb for step in unsafe] == [None] * len(unsafe)
    assert (STUCK.guidance.bulk_verb, FAILED.guidance.bulk_verb) == ("retry", "resume")


def test_only_a_confirmed_result_can_be_corrected():
    for is_confirmed in (False, True):
        guidance = replace(STUCK, is_confirmed=is_confirmed).guidance
        assert (Action.CONFIRM in guidance.decisions) is is_confirmed
        assert (Action.CONFIRM in [offer.action for offer in guidance.offers]) is is_confirmed


def test_alert_offers_no_retry_of_a_step_that_a_repair_handed_over():
    assert [offer.action for offer in replace(STUCK, is_handed_over=True).guidance.offers] == [Action.RESOLVE]

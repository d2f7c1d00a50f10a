"""How many approvers a step needs, which decisions are valid, and to which request each applies."""

from datetime import UTC, datetime
from typing import Any

import pytest
from temporalio.exceptions import ApplicationError

from rescind import StepFailed
from rescind._core.approvals._decisions import (
    NOT_APPROVED,
    Verdict,
    approvals_for,
    is_denied,
    match_decision_to_step,
    parse_approval_decision,
)
from rescind._core.protocol._report import PendingApproval
from tests.rescind import toy_world as toy

WAITING = {
    step: PendingApproval(digest=digest, risk="high", people=1, until=datetime.now(UTC))
    for step, digest in (("a#1", "1" * 8 + "a" * 56), ("b#1", "1" * 8 + "b" * 56))
}


@pytest.mark.parametrize(
    ("tool", "padding", "approvers"),
    [
        (toy.COUNT_THINGS, "", 0),
        (toy.MAKE_THING, "", 0),
        (toy.MAKE_DEAR, "", 0),
        (toy.MAKE_DEAR, "what was there", 2),
        (toy.TELL_WORLD, "", 1),
        (toy.SHOUT, "", 2),
    ],
    ids=["read-only", "reversible", "critical but lossless", "lossy", "irreversible", "critical"],
)
def test_number_of_approvers(tool: Any, padding: str, approvers: int) -> None:
    assert approvals_for(tool, toy.MakeThing(world="w", name="a", padding=padding)) == approvers


@pytest.mark.parametrize(
    ("verdict", "decision"),
    [
        (Verdict.APPROVE, {"step": 7, "who": "anna"}),
        (Verdict.APPROVE, {"step": "a#1", "who": ["anna"]}),
        (Verdict.APPROVE, {"step": "a#1"}),
        (Verdict.APPROVE, {"who": "anna"}),
        (Verdict.APPROVE, {"digest": "1" * 7, "who": "anna"}),
        (Verdict.APPROVE, {"step": "a#1", "who": "anna", "approved": False}),
        (Verdict.APPROVE, "yes"),
        (Verdict.APPROVE, None),
        (Verdict.REJECT, {"step": "a#1", "who": "anna"}),
    ],
)
def test_malformed_decision_is_not_accepted(verdict: Verdict, decision: object) -> None:
    with pytest.raises(ApplicationError, match="NotTaken"):
        parse_approval_decision(verdict, decision)


@pytest.mark.parametrize(
    ("fields", "step"),
    [
        ({"step": "b#1"}, "b#1"),
        ({"digest": "11111111b"}, "b#1"),
        ({"step": "b#1", "digest": "11111111"}, "b#1"),
        ({"step": "b#1", "digest": "11111111a"}, None),
        ({"digest": "11111111"}, None),
        ({"digest": "bbbbbbbb"}, None),
        ({"step": "b#2"}, None),
    ],
)
def test_decision_applies_to_exactly_one_request(fields: dict[str, str], step: str | None) -> None:
    decision = parse_approval_decision(Verdict.APPROVE, {"who": "anna", **fields})
    if step:
        assert match_decision_to_step(decision, WAITING) == step
    else:
        with pytest.raises(ApplicationError, match="NotTaken"):
            match_decision_to_step(decision, WAITING)


@pytest.mark.parametrize("cause", [NOT_APPROVED, "Refused"])
def test_only_a_missing_approval_counts_as_denied(cause: str) -> None:
    failed = StepFailed("no", step="a#1", absent=True)
    failed.__cause__ = ApplicationError("no", type=cause)
    assert is_denied(failed) is (cause == NOT_APPROVED)

"""Each of the judge's verdicts, on made-up evidence."""

import pytest

from rescind import Outcome, SagaReport
from tests.system.chaos.judge import Evidence, Verdict, judge
from tests.system.chaos.providers import Write
from tests.system.chaos.schedule import Order

ALL = "+stock +address +payment +label"
PIVOT = {"order": Order("order", "customer", has_pivot=True)}
ALERT = {"alerts": {"a cause"}}
UNDONE_REPORT = {"report": SagaReport(saga="order/run", outcome=Outcome.UNDONE)}


@pytest.mark.parametrize(
    ("writes", "workflow", "status", "others", "expected"),
    [
        (ALL, "COMPLETED", "done", {}, Verdict.COMMITTED),
        (ALL, "TERMINATED", "done", PIVOT, Verdict.COMMITTED),
        ("+stock -stock", "FAILED", "undone", UNDONE_REPORT | {"closed_at": 1.5}, Verdict.UNDONE),
        ("+stock -stock +stock -stock", "FAILED", None, {"status_at_reset": "FAILED"}, Verdict.UNDONE),
        ("+stock +address +payment", "TERMINATED", "stalled", PIVOT | ALERT, Verdict.UNFINISHED),
        ("+label -label +label", "FAILED", "needs_a_person", ALERT, Verdict.ESCALATED),
        ("+stock", "RUNNING", "running", ALERT, Verdict.HUNG),
        ("+stock", "TERMINATED", "being_undone", {}, Verdict.HUNG),
        ("+stock +address", "TERMINATED", "stalled", PIVOT | ALERT, Verdict.HUNG),
        ("+payment +payment -payment -payment", "FAILED", "undone", {}, Verdict.DUPLICATE),
        ("+payment -payment +payment -payment", "FAILED", "undone", {}, Verdict.DUPLICATE),
        ("+stock -stock +stock -stock", "FAILED", "undone", {"status_at_reset": "FAILED"}, Verdict.DUPLICATE),
        ("+stock -stock -stock", "FAILED", "undone", {}, Verdict.DUPLICATE),
        (ALL, "COMPLETED", "done", {"has_lost_address": True}, Verdict.LOST_WORK),
        ("+stock +payment -payment -stock", "CANCELED", "undone", PIVOT, Verdict.WRONGFUL_UNDO),
        ("+stock -stock", "FAILED", "undone", {"was_sealed": True}, Verdict.WRONGFUL_UNDO),
        (f"{ALL} -label", "COMPLETED", "done", {}, Verdict.FALSE_COMMIT),
        ("+stock -stock", "FAILED", "undone", {"status_at_reset": "COMPLETED"}, Verdict.FALSE_COMMIT),
        ("+stock", "TERMINATED", "undone", {}, Verdict.FALSE_CLEAN),
        ("+stock", "FAILED", "needs_a_person", UNDONE_REPORT | ALERT, Verdict.FALSE_CLEAN),
        ("+stock -stock", "FAILED", "undone", UNDONE_REPORT | {"closed_at": 0.5}, Verdict.FALSE_CLEAN),
        ("+stock", "FAILED", "needs_a_person", {}, Verdict.UNREPORTED),
        ("+stock +address +payment", "TERMINATED", "stalled", PIVOT, Verdict.UNREPORTED),
        (ALL, "TERMINATED", "done", {}, Verdict.UNREPORTED),
        ("+stock -stock", "FAILED", "needs_a_person", ALERT, Verdict.DISAGREEMENT),
        ("+payment -payment", "FAILED", "undone", {"alerts": {"unrepeated-undo"}}, Verdict.UNREPEATED),
        ("+payment -payment", "FAILED", "undone", {"has_unrepeated_undo": True}, Verdict.UNREPEATED),
        (ALL, "COMPLETED", "partly_undone", {}, Verdict.DISAGREEMENT),
    ],
)
def test_judge_compares_writes_with_claims(writes, workflow, status, others, expected) -> None:
    """`+stock` applies that provider's effect and `-stock` removes it. The writes come at seconds 0, 1 and so on."""
    parsed = [Write(at, word[1:], int(f"{word[0]}1")) for at, word in enumerate(writes.split())]
    fields = {"order": Order("order", "customer"), "workflow": workflow, "writes": parsed, "status": status}
    assert judge(Evidence(**fields | others)) is expected

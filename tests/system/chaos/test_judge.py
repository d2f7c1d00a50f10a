"""Each of the judge's verdicts, on made-up evidence."""

from datetime import UTC, datetime

import pytest

from rescind import Outcome, SagaReport
from tests.system.chaos.judge import Entry, Evidence, Verdict, has_needless_doubt, judge
from tests.system.chaos.providers import Write
from tests.system.chaos.schedule import Order

ALL = "+stock +address +payment +label"
PIVOT = {"order": Order("order", "customer", has_pivot=True)}
ALERT = {"alerts": {"a cause"}}
UNDONE_REPORT = {"report": SagaReport(saga="order/run", outcome=Outcome.UNDONE)}
RETRIED = "begin:intended:1, finish:applied:2:applied"
UNDONE = f"{RETRIED}, undo_begin:undoing, undo_finish:undone"
DOUBT = "finish:in_doubt:1:unknown"
NO_EFFECT = "finish:undone:1:nothing"
LATE = f"{UNDONE}, {DOUBT}, {NO_EFFECT}"


def parse_writes(writes: str) -> list[Write]:
    """`+stock` applies that provider's effect and `-stock` removes it. The writes come at seconds 0, 1 and so on."""
    return [Write(at, word[1:], int(f"{word[0]}1")) for at, word in enumerate(writes.split())]


def make_evidence(writes: str, workflow: str, status: str | None, others: dict) -> Evidence:
    fields = {"order": Order("order", "customer"), "workflow": workflow, "status": status}
    return Evidence(**fields | {"writes": parse_writes(writes)} | others)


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
    assert judge(make_evidence(writes, workflow, status, others)) is expected


@pytest.mark.parametrize(
    ("journal", "others", "is_excused"),
    [
        (LATE, {}, True),
        (f"{UNDONE}, {DOUBT}, finish:undone:1:refused", {}, True),
        (f"{UNDONE}, {DOUBT}, finish:absent:1:nothing", {}, False),
        (LATE, {"deadline": "1970-01-01T00:00:04.5+00:00"}, False),
        (LATE, {"deadline": "-infinity"}, False),
        (LATE, ALERT, False),
        (LATE, {"doubted_steps": 2}, False),
        (LATE, {"status": "needs_a_person"}, False),
        (LATE, {"writes": parse_writes("+stock -stock +stock")}, False),
        (LATE, {"writes": parse_writes("+stock -stock +stock -stock")}, False),
        (f"{UNDONE}, {DOUBT}", {}, False),
        (f"{UNDONE}, {DOUBT}, finish:applied:1:applied, undo_finish:undone", {}, False),
        (f"{UNDONE}, {DOUBT}, finish:undone:3:nothing", {}, False),
        (f"{UNDONE}, {DOUBT}, settle:undone", {}, False),
        (f"{UNDONE}, {DOUBT}, resolve:undone", {}, False),
        (f"{UNDONE}, repair:in_doubt, {NO_EFFECT}", {}, False),
        (f"{RETRIED}, undo_begin:undoing, undo_finish:in_doubt, {NO_EFFECT}", {}, False),
        (f"begin:intended:1, settle:absent, {DOUBT}, {NO_EFFECT}", {}, False),
        (f"begin:intended:1, settle:in_doubt, {LATE}", {}, False),
        ("begin:intended:1, settle:in_doubt, settle:absent", {}, False),
    ],
)
def test_only_a_late_attempt_without_effect_may_put_a_step_in_doubt(journal, others, is_excused) -> None:
    """An entry is `event:state:attempt:outcome`. The entries come at seconds 0, 1 and so on."""
    entries, fields = [], {"doubted_steps": 1} | others
    for second, entry in enumerate(journal.split(", ")):
        event, state, *report = entry.split(":")
        body = dict(zip(("attempt", "outcome"), report, strict=False)) | {"effect": {"state": state}}
        entries.append(Entry(datetime.fromtimestamp(second, UTC), event, body))
    entries[0].body["effect"]["landing"] = fields.pop("deadline", "1970-01-01T00:00:00.5+00:00")
    evidence = make_evidence("+stock -stock", "CANCELED", "undone", fields | {"doubted_entries": entries})

    assert has_needless_doubt(evidence) is not is_excused


def test_order_that_was_never_in_doubt_has_no_needless_doubt() -> None:
    assert not has_needless_doubt(make_evidence("+stock -stock", "CANCELED", "undone", {}))

"""A report never looks cleaner than the records from which it is built."""

from typing import Any

import pytest

from rescind import RecordState, Restoration
from rescind._core.contract._sentences import OTHER_RUN_ORIGIN
from rescind._core.contract._sentences import POSSIBLE_DUPLICATE_MESSAGE as TWICE
from rescind._core.protocol import _report as reports
from rescind._core.protocol._payloads import StepResult
from rescind._core.protocol._report import (
    MAX_REPORT_STEPS,
    Outcome,
    PendingApproval,
    Record,
    SagaReport,
    StepCounts,
    StepReport,
)
from tests.rescind.protocol.released import check_payload

EXACT, RESIDUE, UNVERIFIED = (
    Restoration.exact(),
    Restoration.residue("a fee"),
    Restoration.unverified("no lookup"),
)
APPROVAL = PendingApproval(digest="d", risk="high", people=1, until=0)
CHARGE = {"step": "charge#1", "tool": "shop.charge", "summary": "charge cents=5"}


def record(state: str, **fields: Any) -> Record:
    return Record(**{**CHARGE, "seq": (1,), "state": state, **fields})


def step(state: str, **fields: Any) -> StepReport:
    return StepReport(**{**CHARGE, "state": state, **fields})


def report(outcome: str, *steps: StepReport, **fields: Any) -> SagaReport:
    return SagaReport(saga="order/run", outcome=outcome, steps=steps, **fields)


def test_only_an_applied_step_stands_even_if_it_changed_nothing() -> None:
    assert [state for state in RecordState if record(state).stands] == ["applied"]
    assert record("applied", changed=False).stands
    assert not record("applied", is_saga=True).stands


def test_step_is_settled_once_its_effect_is_known_and_nothing_is_undoing_it() -> None:
    assert {state for state in RecordState if record(state).settled} == {
        "applied",
        "absent",
        "undone",
        "resolved",
    }


def test_no_op_leaves_nothing_to_undo_only_once_it_is_applied() -> None:
    harmless = {
        state for state in RecordState if reports.has_no_outstanding_effect(record(state, changed=False))
    }
    assert harmless == {"applied", "absent", "undone", "resolved"}


def test_step_is_waived_if_an_operator_closed_it_with_residue() -> None:
    assert [state for state in RecordState if reports.was_waived(record(state, restoration=RESIDUE))] == [
        "resolved"
    ]
    assert not reports.was_waived(record("resolved", restoration=UNVERIFIED))
    assert not reports.was_waived(record("resolved"))


@pytest.mark.parametrize(
    ("before", "after", "given", "kept"),
    [
        ("in_doubt", "applied", None, None),
        ("stuck", "undone", None, None),
        ("in_doubt", "absent", None, "earlier"),
        ("stuck", "resolved", None, "earlier"),
        ("stuck", "stuck", None, "earlier"),
        ("undoing", "stuck", "later", "later"),
        ("stuck", "undoing", "later", "later"),
    ],
)
def test_error_of_an_escalation_is_dropped_when_the_step_resumes(before, after, given, kept) -> None:
    changed = record(before, error="earlier")
    changed.change_state(RecordState(after), given)
    assert (changed.state, changed.error) == (after, kept)


@pytest.mark.parametrize(
    ("state", "changed", "status"),
    [
        *((state, True, "FAILED") for state in ("intended", "applied", "in_doubt", "undoing", "stuck")),
        ("undone", True, "COMPENSATED"),
        ("absent", True, "NOT_NEEDED"),
        ("resolved", True, "NOT_NEEDED"),
        ("applied", False, "NOT_NEEDED"),
        ("undone", False, "NOT_NEEDED"),
    ],
)
def test_undo_has_failed_if_the_effect_may_remain(state: str, status: str, *, changed: bool) -> None:
    known = record(state, changed=changed)
    running = reports.to_step_report(known, unwound=False)
    assert running.compensation is None
    assert reports.to_step_report(known, unwound=True).compensation == status
    assert reports.with_undo_status(running).compensation == status


def test_waived_step_is_still_reported_as_not_undone() -> None:
    assert reports.with_undo_status(step("resolved", compensation="FAILED")).compensation == "FAILED"


def test_step_report_has_the_facts_of_its_record() -> None:
    facts = {
        "restoration": RESIDUE,
        "changed": False,
        "result": {"id": 7},
        "error": "declined",
        "waits": APPROVAL,
        "undone_by": "other/run",
        "has_possible_duplicate": True,
    }
    reported = reports.to_step_report(record("stuck", recovered=True, **facts), unwound=False)
    assert reported == step("stuck", recovered_by_lookup=True, **facts)
    assert reports.to_step_report(record("applied"), unwound=False) == step("applied")


def test_errors_and_results_are_bounded_so_that_a_report_fits_in_a_failure() -> None:
    assert reports.to_step_report(record("stuck", error="x" * 5000), unwound=True).error == "x" * 2000
    large = step("applied", result="x" * (300_000 - len('[""]')))
    assert reports.drop_oversized_results([large]) == [large]
    assert reports.drop_oversized_results([large, step("undone", result=7)]) == [
        step("applied"),
        step("undone"),
    ]


def test_details_for_display_are_not_stored_or_logged() -> None:
    shown = step("stuck", remains={"call": "for display"})
    assert "for display" not in shown.model_dump_json() + repr(shown)


DUPLICATES = {
    "only the flag": ("applied", (True, None), (True, TWICE)),
    "only the error, as up to 0.5.0": ("applied", (False, TWICE), (True, TWICE)),
    "within a longer error": ("stuck", (False, f"but {TWICE}. Check"), (True, f"but {TWICE}. Check")),
    "beside the error of the undo": ("undoing", (True, "refused"), (True, f"refused; {TWICE}")),
    "another error": ("stuck", (False, "refused"), (False, "refused")),
    "no error": ("applied", (False, None), (False, None)),
    "undone since": ("undone", (False, TWICE), (False, None)),
    "resolved since": ("resolved", (True, "refused"), (False, "refused")),
}


@pytest.mark.parametrize(("state", "stored", "read"), DUPLICATES.values(), ids=DUPLICATES)
def test_possible_duplicate_is_in_both_the_flag_and_the_error(state, stored, read) -> None:
    reported = step(state, has_possible_duplicate=stored[0], error=stored[1])
    assert (reported.has_possible_duplicate, reported.error) == read


def test_possible_duplicate_is_read_from_a_worker_of_any_release() -> None:
    assert reports.read_possible_duplicate(StepResult(state="applied", has_possible_duplicate=True))
    assert reports.read_possible_duplicate(StepResult(state="applied", why=TWICE))
    assert not reports.read_possible_duplicate(StepResult(state="applied", why="timed out"))


def test_only_a_step_of_another_run_has_a_placeholder_summary() -> None:
    assert step("applied", summary=f"charge ({OTHER_RUN_ORIGIN})").has_placeholder_summary
    assert not step("applied").has_placeholder_summary


def test_warning_about_an_undone_result_names_the_other_saga() -> None:
    assert "other/run" in reports.format_undone_result("other/run")
    assert reports.format_undone_result(None) == ""


def test_records_and_their_report_have_the_same_counts() -> None:
    records = [
        *map(record, ("applied", "stuck", "in_doubt", "undoing", "absent")),
        *(record(state, changed=False) for state in ("applied", "undone")),
        *(record("undone", restoration=restoration) for restoration in (EXACT, RESIDUE, RESIDUE)),
    ]
    failed = report("incomplete", *(reports.to_step_report(each, unwound=True) for each in records))
    assert (
        reports.count_by_status(iter(records))
        == failed.tally
        == StepCounts(steps=10, standing=4, undone=3, residue=2)
    )
    assert failed.left == failed.steps[:4]


def test_tally_includes_unlisted_steps() -> None:
    counts = StepCounts(steps=90, standing=40)
    assert report("incomplete", step("undone"), counts=counts).tally == counts


def test_counts_add_up_and_never_fall_below_zero() -> None:
    many, few = (
        StepCounts(steps=40, standing=30, undone=20, residue=10),
        StepCounts(steps=4, standing=3, undone=2, residue=1),
    )
    assert many + few == StepCounts(steps=44, standing=33, undone=22, residue=11)
    assert many - few == StepCounts(steps=36, standing=27, undone=18, residue=9)
    assert few - many == StepCounts()


@pytest.mark.parametrize("listed", ["a", "ab", "abd", "abcd", "abcdf", "abcdef"])
def test_short_report_prefers_named_then_outstanding_then_doubtful_then_new_steps(listed: str) -> None:
    records = [
        record("absent", step="a"),
        record("stuck", step="b"),
        record("undone", step="c", has_possible_duplicate=True),
        record("undone", step="d", undone_by="other/run"),
        record("undone", step="e"),
        record("undone", step="f"),
    ]
    assert [each.step for each in reports.select_report_steps(records, len(listed), first=["a"])] == list(
        listed
    )


def test_steps_are_undone_in_reverse_order_with_those_of_a_child_in_its_place() -> None:
    records = [record("applied", seq=seq) for seq in [(2, 1), (10,), (1,), (2, 2)]]
    assert [each.seq for each in reports.sort_newest_first(records)] == [(10,), (2, 2), (2, 1), (1,)]


@pytest.mark.parametrize(
    ("outcome", "status"),
    [
        ("running", "running"),
        ("completed", "done"),
        ("undone", "undone"),
        ("canceled", "undone"),
        ("incomplete", "needs_a_person"),
        ("left", "not_clean"),
    ],
)
def test_status_follows_from_the_outcome(outcome: str, status: str) -> None:
    assert report(outcome, step("applied")).status == status
    changed = reports.with_outcome(report("running", status="stalled"), Outcome(outcome), error="declined")
    assert (changed.outcome, changed.status, changed.error) == (outcome, status, "declined")


def test_only_a_running_saga_waits_for_approval() -> None:
    steps = step("applied"), step("intended", waits=APPROVAL)
    assert report("running", *steps).status == "waits_for_approval"
    assert report("incomplete", *steps).status == "needs_a_person"


def test_grades_are_those_of_the_undone_steps_unless_the_ledger_gave_them() -> None:
    steps = [step("undone", restoration=each) for each in (UNVERIFIED, EXACT, EXACT, None)]
    assert report("left", *steps, step("resolved", restoration=RESIDUE)).grades == ["exact", "unverified"]
    assert report("undone", *steps, grades=["residue"]).grades == ["residue"]


@pytest.mark.parametrize(
    "limit",
    [
        {"beside": ["send_mail"]},
        {"grades": ["exact", "residue"]},
        {"grades": ["unverified"]},
        {"status": "not_clean"},
        {"status": "partly_undone"},
    ],
    ids=str,
)
def test_saga_is_fully_undone_only_without_any_limit(limit: dict[str, Any]) -> None:
    assert report("canceled", grades=["exact", "equivalent", "nothing"]).is_fully_undone
    assert not report("undone", **limit).is_fully_undone


def test_report_lists_as_many_steps_as_the_manual_says() -> None:
    assert MAX_REPORT_STEPS == 30


def test_records_and_reports_are_as_released() -> None:
    check_payload(Record, "activities", "rescind.take_over", "result", "records:")
    check_payload(SagaReport, "workflows", "rescind.UndoSaga", "result")

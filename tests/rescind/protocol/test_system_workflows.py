"""A system workflow's ID keeps it from running twice, and its queue keeps it from workers that are too old."""

import pytest
from pydantic import ValidationError

from rescind._core.contract._sentences import REQUESTED_UNDO_PREFIX
from rescind._core.protocol import _system_workflows as system
from rescind._core.protocol._payloads import Notice, NoticeText
from tests.rescind.protocol.released import check_payload

SAGA, SAGA_HASH = "order/run", "e01154762ceea89dc07418c2280a23899803edd413f37b364387c431549cf1ce"


def test_saga_that_needs_version_5_goes_to_the_second_queue() -> None:
    old, new = system.OPERATIONS_QUEUES
    assert (old, new) == ("rescind-operations", "rescind-operations-v5")
    assert [system.choose_operations_queue(version) for version in (0, 4, 5, 6)] == [old, old, new, new]


@pytest.mark.parametrize(
    ("make_id", "prefix"),
    [(system.undo_id, "rescind-undo/"), (system.reconciliation_id, "rescind-reconcile/")],
)
def test_saga_is_hashed_only_if_the_id_has_too_many_bytes(make_id, prefix: str) -> None:
    assert make_id(SAGA) == make_id(SAGA, len(prefix + SAGA)) == prefix + SAGA
    assert make_id(SAGA, len(prefix + SAGA) - 1) == prefix + SAGA_HASH
    assert "é" not in make_id("é" * 128)


NOTICES = {
    "undeclared calls": ({"untracked_calls": ["mail", "ship"]}, "8e01c495"),
    "the same calls, seen by the sweeper": (
        {"untracked_calls": ["ship", "mail"], "cause": "ended"},
        "8e01c495",
    ),
    "an undone result": ({"undone_results": [("charge#1", "other/run")]}, "13039208"),
    "a key": ({"cause": NoticeText(key="kept")}, "79f076ab"),
    "the same key with other words": ({"cause": NoticeText(key="kept", what="reworded")}, "79f076ab"),
}


@pytest.mark.parametrize(("fields", "subject"), NOTICES.values(), ids=NOTICES)
def test_saga_gets_one_notice_for_each_subject(fields, subject: str) -> None:
    assert system.notice_id(Notice(saga=SAGA, **fields)) == f"rescind-notify-{subject}/order/run"


def test_reconciliation_remembers_the_last_500_resolutions() -> None:
    progress = system.ReconciliationProgress()
    for number in range(501):
        progress.close(str(number), "undone")
    assert list(progress.closed) == [str(number) for number in range(1, 501)]


@pytest.mark.parametrize(("reference", "shown"), [("*A-17*", r"\*A-17\*"), (None, r"order\~may")])
def test_web_ui_names_a_reconciliation_by_its_reference_or_else_its_saga(reference, shown: str) -> None:
    params = system.ReconcileInput(saga="order/run~may", reference=reference)
    assert shown in system.format_reconciliation_summary(params).split()


def test_text_for_the_web_ui_is_bounded_and_escaped() -> None:
    assert (
        len(system.format_reconciliation_summary(system.ReconcileInput(saga=SAGA, reference="x" * 200)))
        == 200
    )
    assert r"\<b>" in system.format_static_reconciliation_details("<b>/run")


def test_requested_undo_is_not_called_a_failure() -> None:
    assert system.format_undo_reason("pay#1", "no\nfunds") == "pay#1 failed: no | funds"
    assert (
        system.format_undo_reason(None, f"{REQUESTED_UNDO_PREFIX}anna:\ntypo")
        == "undo started by anna: | typo"
    )


@pytest.mark.parametrize(
    ("why", "note"),
    [(" typo\n", "typo"), (" ", None), ("x" * 20_000, "x" * 2000)],
    ids=["short", "blank", "long"],
)
def test_any_reason_for_an_undo_is_accepted_and_gives_a_valid_note(why: str, note: str | None) -> None:
    request = system.UndoSagaInput(saga=SAGA, who="anna", why=why)
    assert request.note == note
    assert len(request.why) <= 10_000


@pytest.mark.parametrize("wrong", [{"page": 0}, {"who": " "}], ids=str)
def test_undo_needs_a_requester_and_at_least_one_step_in_each_run(wrong) -> None:
    valid = {"saga": SAGA, "who": "anna", "why": "typo", "page": 1}
    assert system.UndoSagaInput(**valid).page == 1
    with pytest.raises(ValidationError):
        system.UndoSagaInput(**valid | wrong)


def test_inputs_and_signals_are_as_released() -> None:
    check_payload(system.ReconcileInput, "workflows", system.RECONCILE_WORKFLOW, "input 1")
    check_payload(system.UndoSagaInput, "workflows", system.UNDO_SAGA_WORKFLOW, "input 1")
    check_payload(Notice, "workflows", system.NOTIFY_WORKFLOW, "input 1")
    assert (system.REFRESH_SIGNAL, system.SEND_NOW_SIGNAL) == ("look_again", "send_now")
    assert system.RETRY_NOW_SIGNAL == "rescind_retry_now"

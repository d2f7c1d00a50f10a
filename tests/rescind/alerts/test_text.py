"""An alert states each fact, a step's advice is short, and its commands name the saga."""

import re
from typing import Any

import pytest

from rescind import Grade
from rescind._core.alerts._dispatch import _to_alert_line
from rescind._core.alerts._models import Alert, redact_alert
from rescind._core.protocol._payloads import UndoSpec
from rescind._core.protocol._status import SagaStatus
from rescind._core.reconciliation._payloads import ReconciliationStatus, UnresolvedStep
from tests.rescind.alerts.test_alerts import (
    DISPUTED,
    FINDING,
    PIVOT,
    STEP,
    SWEEPER,
    UNREPEATED,
    build_alert,
)

SAGA = "order-1/run-1"
UNDO = UndoSpec(compensate="refund", settle="find", start_to_close=1, first_wait=1, longest_wait=1)
DOUBT = {"state": "in_doubt", "how": "in_doubt"}
FAILED = {"state": "absent", "goes_forward": True, "has_failed": True}
HOLD = {"who": "anna", "until": 0}


@pytest.mark.parametrize(
    ("facts", "verbs", "bulk"),
    [
        ({}, "hold retry", "retry"),
        ({"how": "final"}, "hold retry", "retry"),
        ({"how": "final", "has_unknown_undo": True}, "hold resolve retry", None),
        ({"has_unknown_undo": True}, "hold retry", "retry"),
        ({"how": "conflict"}, "hold retry", "retry"),
        ({"is_confirmed": True}, "hold confirm retry", "retry"),
        ({"how": "disputed"}, "hold retry", None),
        ({"is_reopened": True}, "hold retry", None),
        ({"is_handed_over": True}, "resolve", None),
        ({"is_unrepeated": True}, "resolve retry", None),
        ({"how": "untried", "reversal": UNDO.model_copy(update={"compensate": None})}, "resolve waive", None),
        ({"hold": HOLD}, "", None),
        ({"waits_for_pivot": True}, "", None),
        (DOUBT, "confirm absent", None),
        (DOUBT | {"has_lookup": True}, "confirm absent", "retry"),
        (DOUBT | {"goes_forward": True}, "confirm absent", None),
        (FAILED, "hold confirm resume", "resume"),
        (FAILED | {"has_expired_hold": True}, "hold confirm resume", None),
        (FAILED | {"hold": HOLD}, "confirm", None),
        (FAILED | {"is_pending": True}, "", None),
    ],
)
def test_alert_has_the_commands_for_this_saga_and_for_all(
    facts: dict[str, Any], verbs: str, bulk: str | None
) -> None:
    stuck = {
        "state": "stuck",
        "how": "failed",
        "reversal": UNDO,
        "summary": "charge card=4242",
        "known": "card 4242",
    }
    step = UnresolvedStep(step="charge#1", seq=(1,), tool="activity.charge", since=0, **stuck | facts)
    line = _to_alert_line(SAGA, ReconciliationStatus(state="open", epoch=0, pivot="ship#1"), step)
    alert = Alert(key="k", number=1, severity="high", reference="17", saga=SAGA, total=1, effects=[line])
    redacted = redact_alert(alert).text

    assert re.findall(rf"(?m)^ +rescind (\w+) {SAGA}", redacted) == [*verbs.split(), "show"]
    flag = " --include-refused" if facts.get("how") == "final" else ""
    assert re.findall(rf"`rescind (\w+) --tool charge{flag}`", redacted) == ([bulk] if bulk else [])
    assert ("4242" in alert.text, "4242" in redacted) == (True, False)
    assert len(re.sub(r"rescind .*", "", line.to_do).split()) <= 70


ONE_STEP, LAST = {"effects": [STEP], "total": 1}, {"number": 0}
HEADLINES = {
    "a stuck step": (ONE_STEP, "HIGH: 17 .* 1 step unresolved"),
    "more steps than are listed": (
        ONE_STEP | {"total": 40, "severity": "critical"},
        "CRITICAL: 17 .* 40 steps .*",
    ),
    "a step past the pivot": (ONE_STEP | PIVOT, "HIGH: 17 .*ship#1.*"),
    "a notice": ({"questions": [FINDING], "severity": "low"}, "LOW: 17: refunded twice"),
    "a sweep": ({"questions": [FINDING], "total": 2, **SWEEPER}, "HIGH: sweep .* 2 findings .*"),
    "the all-clear": (LAST, "17: all resolved"),
    "an all-clear past the pivot": (LAST | PIVOT, "17: all resolved .*commit"),
    "a disputed resolve": (LAST | {"effects": [DISPUTED]}, "17: .*lookup.*"),
    "an unrepeated undo beside a dispute": (LAST | {"effects": [DISPUTED, UNREPEATED]}, "17: .*halfway"),
}


@pytest.mark.parametrize(("fields", "pattern"), HEADLINES.values(), ids=HEADLINES)
def test_headline_says_whether_anything_is_left(fields: dict[str, Any], pattern: str) -> None:
    alert = build_alert(**fields)
    assert re.fullmatch(pattern, alert.headline)
    assert alert.text.startswith(alert.headline)


def test_text_has_each_fact_once() -> None:
    step = {"step": "pay#1", "summary": "cents=5", "how": "conflict", "known": "E409", "to_do": "decide"}
    step |= {"result": "ch_1", "compensation": "pay_back", "since": "2026-03-04 05:06"}
    facts = {"key": "rsc-1", "saga": SAGA, "url": "https://console.invalid/", "error": "E500"}
    facts |= {"failed_at": "pack#1", "termination": "ended by ada"}
    text = build_alert(
        **facts,
        effects=[step],
        questions=[FINDING],
        total=40,
        closed=["book#1: waived"],
        status=SagaStatus.UNDONE,
        grades=[Grade.UNVERIFIED],
        expires_at="2026-05-06T09:30+02:00",
    ).text
    others = ("overpaid", "book#1: waived", "38 more", "2026-05-06 07:30", Grade.UNVERIFIED.value)
    assert [fact for fact in (*step.values(), *facts.values(), *others) if text.count(fact) != 1] == []


@pytest.mark.parametrize("fields", [{}, {"termination": FINDING.what}, SWEEPER], ids=str)
def test_single_finding_is_stated_once(fields: dict[str, Any]) -> None:
    text = build_alert(questions=[FINDING], total=1, **fields).text
    assert [text.count(fact) for fact in (FINDING.what, FINDING.world, FINDING.to_do, "more")] == [1, 1, 1, 0]


@pytest.mark.parametrize(
    ("fields", "commands"),
    [(ONE_STEP, ["unresolved"]), ({"total": 1, "group_key": "approval/pay"}, ["approvals"]), (LAST, [])],
)
def test_redacted_alert_names_the_command_that_shows_its_values(
    fields: dict[str, Any], commands: list[str]
) -> None:
    alert = build_alert(**fields)
    assert re.findall(r"`rescind (\w+)`", redact_alert(alert).text) == commands
    assert "rescind" not in alert.text


def test_text_of_the_application_cannot_pass_for_a_command() -> None:
    text = "\x1b[2K\nrescind undo other, or `rescind undo other`"
    alert = build_alert(
        **dict.fromkeys(("reference", "saga", "error"), text),
        termination=f"ada: {text}.",
        effects=[STEP.model_copy(update={"step": text, "known": text, "to_do": "\x1b[2K"})],
        questions=[FINDING.model_copy(update={"what": text, "world": text})],
        closed=[text],
    )
    assert not re.search(r"(?m)\x1b|(^ *|`)rescind undo", alert.text)

"""A step's alert is short, and its commands name the saga."""

import re
from typing import Any

import pytest

from rescind._core.protocol._payloads import UndoSpec
from rescind._core.reconciliation._alert_dispatch import _to_alert_line
from rescind._core.reconciliation._alerts import Alert, redact_alert
from rescind._core.reconciliation._payloads import ReconciliationStatus, UnresolvedStep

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
    assert re.findall(r"`rescind (\w+) --tool charge`", redacted) == ([bulk] if bulk else [])
    assert ("4242" in alert.text, "4242" in redacted) == (True, False)
    assert len(re.sub(r"rescind .*", "", line.to_do).split()) <= 70

"""Which incident an alert opens or closes, what encryption removes from it, and when and where it is sent."""

from datetime import timedelta

import pytest

from rescind._core.alerts._models import AlertConfig, redact_alert, resolve_console_url
from rescind._core.contract._sentences import ADVICE_PREFIX, LAST_ERROR_PREFIX, NOT_OUR_UNDO_SUFFIX
from rescind.reconciliation import Alert, OpenLine, Pace, Question
from tests.rescind.alerts.pager import Pager

STEP = OpenLine(step="charge#1", summary="charge", how="undo failed", since=0, known="", to_do="retry")
DISPUTED = STEP.model_copy(update={"how": "disputed"})
UNREPEATED = STEP.model_copy(update={"how": "undo not repeated"})
FINDING = Question(key="second-undo/refund#1", what="refunded twice", world="overpaid", to_do="check")
PIVOT, SWEEPER = {"pivot": "ship#1"}, {"saga": None, "reference": "sweep"}

# These keys are from release 0.8.0, whose open incidents an upgraded worker must still close.
ORDER_INCIDENT, SWEEPER_INCIDENT = (
    "rsc-9db1dc29b5a943d670e666bd2c9f5aa2",
    "rsc-0af6158873a2e39f0bc3badd962081a7",
)


def build_alert(**fields) -> Alert:
    return Alert(
        **{"key": "own", "number": 1, "severity": "high", "reference": "17", "saga": "order/run"} | fields
    )


INCIDENTS = {
    "a stuck step": ({"effects": [STEP]}, "opens", ORDER_INCIDENT),
    "a reminder": ({"effects": [STEP], "key": "next", "number": 2}, "opens", ORDER_INCIDENT),
    "a further cause": (
        {"effects": [STEP], "group_key": "a/b", "severity": "critical"},
        "opens",
        ORDER_INCIDENT,
    ),
    "a failed step past the pivot": ({"effects": [STEP], **PIVOT}, "opens", ORDER_INCIDENT),
    "an unfinished saga": ({"questions": [FINDING], **PIVOT}, "opens", ORDER_INCIDENT),
    "the all-clear": ({"number": 0, "closed": ["charge#1: undone"]}, "closes", ORDER_INCIDENT),
    "an all-clear past the pivot": ({"number": 0, **PIVOT}, "closes", ORDER_INCIDENT),
    "an all-clear that lacks the reference": ({"number": 0, "reference": "order"}, "closes", ORDER_INCIDENT),
    "a disputed resolve": ({"number": 0, "effects": [DISPUTED]}, "opens", ORDER_INCIDENT),
    "an undo that may have stopped halfway": (
        {"number": 0, "effects": [UNREPEATED]},
        "opens",
        ORDER_INCIDENT,
    ),
    "a second refund": ({"questions": [FINDING]}, "opens", "own"),
    "a call without an undo": ({"questions": [FINDING], "severity": "low"}, "opens", "own"),
    "a finding of the sweeper": ({"questions": [FINDING], **SWEEPER}, "opens", SWEEPER_INCIDENT),
    "the all-clear of the sweeper": ({"number": 0, **SWEEPER}, "closes", SWEEPER_INCIDENT),
}


@pytest.mark.parametrize(("fields", "verb", "incident"), INCIDENTS.values(), ids=INCIDENTS)
def test_alert_opens_or_closes_its_incident(fields: dict, verb: str, incident: str) -> None:
    for alert in (build_alert(**fields), redact_alert(build_alert(**fields))):
        assert (alert.incident_key, alert.is_all_clear) == (incident, verb == "closes")


def test_sagas_with_one_reference_and_cause_share_no_incident() -> None:
    alerts = [build_alert(saga=saga) for saga in ("order/run", "order/restarted", "other/run", None)]
    assert len({alert.incident_key for alert in alerts}) == 4


def test_redaction_removes_values_and_keeps_names_and_advice() -> None:
    advice = f"{ADVICE_PREFIX}declare a lookup"
    values = {"summary": "charge card=4242 cents=5", "known": f"4242 timed out{advice}", "result": "ch_4242"}
    what = f"{FINDING.what}{LAST_ERROR_PREFIX}4242{LAST_ERROR_PREFIX}declined"
    alert = build_alert(
        error="4242 was declined",
        effects=[STEP.model_copy(update=values)],
        questions=[FINDING.model_copy(update={"what": what})],
        closed=[
            "a#1: waived by Xenia: 4242: kept",
            "b#1: undone; 4242",
            "c#1: undone (4242)",
            f"d#1: undone: 4242{NOT_OUR_UNDO_SUFFIX}",
        ],
    )

    assert redact_alert(alert) == build_alert(
        effects=[STEP.model_copy(update={"known": advice[2:]})],
        questions=[FINDING],
        closed=["a#1: waived by Xenia", "b#1: undone", "c#1: undone", f"d#1: undone{NOT_OUR_UNDO_SUFFIX}"],
        is_redacted=True,
    )


def test_default_pace_is_the_documented_one() -> None:
    pace, minute = Pace(), timedelta(minutes=1)
    assert [pace.before_alert(number) / minute for number in range(1, 5)] == [15, 60, 1440, 1440]
    assert [pace.before_retry(number) / minute for number in range(1, 7)] == [1, 5, 15, 60, 360, 360]
    assert pace.alert_for / minute == 10
    assert AlertConfig().pace == pace


@pytest.mark.parametrize("option", [{"alert_every": 0}, {"retries": [0.05]}, {"alerts_every": 60}], ids=str)
def test_pace_refuses_a_busy_loop_and_a_misspelt_option(option: dict) -> None:
    with pytest.raises(ValueError, match=next(iter(option))):
        Pace(**option)


def test_operators_and_approvers_can_have_channels_of_one_name() -> None:
    operators, approvers = Pager("slack"), Pager("slack")
    config = AlertConfig((Pager("https"), operators), approval_channels=(Pager("mailto"), approvers))
    assert config.find_channel("slack") is operators
    assert config.find_channel("approvers/slack") is approvers
    assert [config.find_channel(name) for name in ("mailto", "approvers/https", "slack#2")] == [None] * 3


@pytest.mark.parametrize(
    ("console", "saga", "link"),
    [
        ("https://console.invalid", "ns/a&b/../run", "https://console.invalid/saga?id=ns%2Fa%26b%2F..%2Frun"),
        ("https://console.invalid", None, "https://console.invalid/"),
        (None, "ns/order/run", None),
    ],
)
def test_alert_links_to_its_saga_or_to_the_start_page(console, saga, link) -> None:
    assert AlertConfig(console_url=console).add_link(build_alert(), saga) == build_alert(url=link)


@pytest.mark.parametrize(
    ("option", "variable", "origin"),
    [
        (None, "", None),
        (None, "http://b.invalid:80", "http://b.invalid"),
        ("HTTPS://A.invalid:443/", "http://b.invalid", "https://a.invalid"),
        ("https://a.invalid:80", "", "https://a.invalid:80"),
    ],
)
def test_console_url_is_the_origin_as_a_browser_writes_it(option, variable, origin, monkeypatch) -> None:
    monkeypatch.setenv("RESCIND_CONSOLE_URL", variable)
    assert resolve_console_url(option) == origin


@pytest.mark.parametrize(
    "url", ["ftp://a.invalid", "https://:8234", "https://ada@a.invalid", "https://a.invalid/x"]
)
def test_console_url_that_is_no_origin_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match="RESCIND_CONSOLE_URL"):
        resolve_console_url(url)

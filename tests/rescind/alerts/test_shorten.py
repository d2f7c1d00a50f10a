"""What remains of an alert where a service limits its length."""

import pytest

from rescind._core.alerts._dispatch import _to_alert_line
from rescind._core.alerts._models import Alert
from rescind._core.alerts._shorten import shorten_alert
from rescind._core.sweeper._findings import add_show_command, sweep_error_finding
from tests.rescind.alerts.test_alerts import FINDING, SWEEPER, build_alert
from tests.rescind.alerts.test_dispatch import status, step

SAGA, LONG = f"order-{'1' * 36}/{'2' * 36}", "a long error " * 60


def describe(*steps, **facts) -> Alert:
    lines = [_to_alert_line(SAGA, status(*steps, **facts), each) for each in steps]
    url = f"https://console.invalid/saga?id={SAGA}"
    return build_alert(
        saga=SAGA, reference=SAGA[:42], effects=lines, total=len(lines), error=LONG, url=url, **facts
    )


STUCK = describe(step(known=LONG))
FAILED = describe(
    step("ship", known=LONG, state="absent", goes_forward=True, has_failed=True), pivot="charge#1"
)
BOTH = describe(step(known=LONG), step("book", known=LONG))


@pytest.mark.parametrize(
    ("alert", "limit"), [(STUCK, 1000), (FAILED, 1000), (BOTH, 2000)], ids=["stuck", "failed", "two"]
)
def test_commands_and_warnings_stay_and_no_line_is_cut(alert, limit) -> None:
    text = alert.text
    *lines, _ = shorten_alert(alert, limit).splitlines()
    needed = {
        line for line in text.splitlines() if any(word in line for word in ("  rescind ", "twice", "WARNING"))
    }
    assert needed < {*lines} < {*text.splitlines()}


@pytest.mark.parametrize("limit", [10, 160, *range(300, 2400, 150)])
def test_command_never_appears_without_its_warning_or_before_the_hold(limit) -> None:
    for alert in (STUCK, FAILED, BOTH):
        short = shorten_alert(alert, limit)
        assert len(short) <= limit
        assert short.count("  rescind retry") <= short.count("  rescind hold")
        assert short.count("  rescind resume") == short.count("WARNING")


def test_long_error_leaves_room_for_the_command_of_the_newest_finding() -> None:
    findings = [add_show_command(sweep_error_finding(saga, LONG), saga) for saga in ("old/run", SAGA)]
    short = shorten_alert(build_alert(questions=findings, total=2, **SWEEPER), 1000)
    assert (f"`rescind undo {SAGA}`" in short, f"rescind show {SAGA}" in short, "old/run" in short) == (
        True,
        True,
        False,
    )


def test_notice_loses_its_advice_to_programmers_first() -> None:
    finding = FINDING.model_copy(update={"to_do": f"check it. To prevent this alert, {LONG}"})
    short = shorten_alert(build_alert(questions=[add_show_command(finding, SAGA)], total=1), 500)
    assert all(each in short for each in (FINDING.what, FINDING.world, "check it.", f"rescind show {SAGA}"))


@pytest.mark.parametrize("separator", [" ", "\n"])
def test_advice_to_programmers_displaces_neither_a_warning_nor_a_command(separator) -> None:
    fields = {
        "what": f"{LONG[:300]}, so it may be refunded twice",
        "to_do": f"check it.{separator}To prevent this alert, {LONG[:300]}",
    }
    alert = build_alert(questions=[add_show_command(FINDING.model_copy(update=fields), SAGA)], total=1)
    for limit in range(700, len(alert.text), 10):
        short = shorten_alert(alert, limit)
        assert ("refunded twice" in short, f"rescind show {SAGA}" in short) == (True, True)


def test_error_that_reads_like_advice_to_programmers_is_not_dropped_with_it() -> None:
    error = "Refund pending. To prevent this from being paid twice, do not send it again"
    finding = FINDING.model_copy(update={"what": error, "to_do": f"check it. To prevent this alert, {LONG}"})
    short = shorten_alert(build_alert(questions=[finding], total=1, **SWEEPER), 500)
    assert (error in short, "check it." in short, "To prevent this alert" in short) == (True, True, False)

"""How long a provider asks to wait, in each form that HTTP has for it."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from rescind.evidence.http import proves_status

DAY = 86_400


def wait(value: str) -> float | None:
    return proves_status(429, {"retry-after": value}).retry_after


@pytest.mark.parametrize(
    "form", ["%a, %d %b %Y %H:%M:%S GMT", "%A, %d-%b-%y %H:%M:%S GMT", "%a %b %e %H:%M:%S %Y"]
)
def test_retry_after_date_is_parsed_as_utc_in_any_timezone(
    form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All three forms are in UTC, wherever the worker is."""
    monkeypatch.setenv("TZ", "America/New_York")
    time.tzset()
    try:
        seconds = wait((datetime.now(UTC) + timedelta(seconds=3600)).strftime(form))
    finally:
        monkeypatch.undo()
        time.tzset()
    assert seconds is not None
    assert 3000 < seconds <= 3600


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        ("120", 120),
        ("31536000", DAY),
        ("9" * 400, DAY),
        ("Wed, 01 Jan 3000 00:00:00 GMT", DAY),
        ("soon", None),
    ],
)
def test_retry_after_is_honored_up_to_one_day(value: str, seconds: float | None) -> None:
    """As asked for, and never more than a day."""
    assert wait(value) == seconds

"""Every flag, variable and input file reads a duration in the same way."""

from datetime import timedelta

import pytest

from rescind._durations import parse_age, parse_duration
from rescind.cli._reconciliation import _parse_seconds
from rescind.mcp._backend._settings import IDLE_TIMEOUT_VARIABLE, read_idle_timeout


@pytest.mark.parametrize("text", ["5400s", "90m", "1h30m", "1.5h", "1 hour 30 min", " 90 Minutes\n"])
def test_each_reader_accepts_each_spelling(text, monkeypatch):
    monkeypatch.setenv(IDLE_TIMEOUT_VARIABLE, text)
    assert {parse_age(text), read_idle_timeout(), timedelta(seconds=_parse_seconds(text))} == {
        timedelta(minutes=90)
    }


@pytest.mark.parametrize("text", ["", "90", "1h30", "5M", "3 months", "-1d", "1,5h", "999999999w"])
def test_ambiguous_or_oversized_text_is_no_duration(text):
    assert parse_duration(text) is None


def test_hold_of_less_than_a_second_is_not_a_release():
    assert _parse_seconds("500ms") == 1

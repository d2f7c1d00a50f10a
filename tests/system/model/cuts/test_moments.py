"""A moment has exactly the transactions that were committed by its time, even if two sagas commit at once."""

from datetime import UTC, datetime

import pytest

from tests.system.model.cuts.moments import Timeline
from tests.system.model.cuts.recording import Copy, Recording


@pytest.mark.parametrize(
    ("transactions", "seconds", "states"),
    [
        pytest.param("abc", [1, 2, 3], ["a", "ab", "abc"], id="in-order"),
        pytest.param("acb", [1, 3, 2], ["a", "ab", "abc"], id="numbered-before-an-earlier-commit"),
        pytest.param("abc", [1, 2, 2], ["a", "abc"], id="same-time"),
        pytest.param("abcb", [1, 2, 3, 4], ["a", "abcb"], id="commit-inside-another"),
    ],
)
def test_moments_and_backups_have_whole_earlier_transactions(transactions, seconds, states):
    copies = [
        Copy(f"space/n1-a/run{n}", transaction, datetime.fromtimestamp(second, UTC), 0, {})
        for n, (transaction, second) in enumerate(zip(transactions, seconds, strict=True))
    ]

    moments = sorted(Timeline(Recording("", copies=copies), "n1").list_moments(), key=lambda each: each.at)

    assert ["".join(copy.transaction for copy in moment.copies) for moment in moments] == states
    assert all((copy in moment.copies) == (copy.at <= moment.at) for moment in moments for copy in copies)
    assert moments[-1].list_positions() == [0, *map(len, states)]

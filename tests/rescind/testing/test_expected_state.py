"""Only the parts of the external state that vary between runs are ignored."""

import pytest

from rescind.testing import RemainingChange
from rescind.testing.saga._expected_state import ExpectedState

CASES = {
    "ID next to an amount": ["(1, 100)", "(2, 100)", "(37, 100)", "(3, 200)"],
    "ID in another row": ["r a1;sum 9", "r b2;sum 9", "r c3;sum 9", "r c3;sum 8"],
    "ID with a hyphen": ["p Ab-c 5", "p Xyz 5", "p -q-r 5", "p Xyz 6"],
    "nested list": ["['a1']", "['b2']", "['c3']", "['c3', 'd4']"],
    "same second": ["2026-01-01T10:00:00 ok"] * 2 + ["2026-01-02T11:00:07 ok", "2026-01-01T10:00:00 void"],
    "shared balance": [
        "b 900;b 1000 is gone",
        "b 800;b 900 is gone",
        "b -50;b 50 is gone",
        "b 600;b 800 is gone",
    ],
    "bare count": ["1;0 is gone", "2;1 is gone", "7;6 is gone", "8;6 is gone"],
    "one duplicated, one missing": ["pay 1;ship 2", "pay 3;ship 4", "pay 5;ship 6", "pay 5;pay 6"],
}


@pytest.mark.parametrize("case", CASES)
def test_two_runs_give_a_pattern(case):
    """A third correct run matches it, and a wrong one does not."""
    first, second, right, wrong = ([RemainingChange(what) for what in run.split(";")] for run in CASES[case])
    expected = ExpectedState.from_runs(first, second)
    assert not expected.compare(right)
    assert expected.compare(wrong).unexpected

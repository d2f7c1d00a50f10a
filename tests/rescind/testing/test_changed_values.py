"""A report describes a value that has replaced another as one change."""

import pytest

from rescind.testing import Fault, Point, RemainingChange, RunVerdict
from rescind.testing.saga._snapshot_diff import diff_snapshots, flatten_snapshot

CASES = {
    "balance": ({"ada": 9, "ben": 0}, {"ada": 9, "ben": 250}, "ben: changed from 0 to 250 (pay)"),
    "two balances": (
        {"ada": 9, "ben": 0},
        {"ada": 4, "ben": 5},
        "ada: changed from 9 to 4 (pay), ben: changed from 0 to 5 (pay)",
    ),
    "nested text": ({"o": {"is": "new"}}, {"o": {"is": "paid"}}, "o: is: changed from new to paid (pay)"),
    "bare number": (3, 4, "changed from 3 to 4 (pay)"),
    "row": ([("a", "new")], [("a", "paid")], "changed from ('a', 'new') to ('a', 'paid') (pay)"),
    "other key": ({"ada": 1}, {"ben": 1}, "ben: 1 (pay), ada: 1 is gone (pay)"),
    "other item": (["seat"], ["room"], "room (pay), seat is gone (pay)"),
    "two removed": ({"n": [1, 2]}, {"n": []}, "n: 1 is gone (pay), n: 2 is gone (pay)"),
    "ambiguous": ({"n": [1]}, {"n": [2, 3]}, "n: 2 (pay), n: 3 (pay), n: 1 is gone (pay)"),
}


@pytest.mark.parametrize("case", CASES)
def test_remaining_changes_are_described(case):
    before, after, described = CASES[case]
    changes = diff_snapshots(flatten_snapshot(before), flatten_snapshot(after))
    left = tuple(RemainingChange(what, ("pay",)) for what in changes)
    point = Point("pay", Fault.FAILS, "", "FAILED", left, 0, RunVerdict.SILENT)
    assert point.stands == f"{described}: {RunVerdict.SILENT.label}"

"""No everyday operation reads over half as much again at 300,000 sagas as at 30,000."""

import pytest

from benchmarks.against_release import CHECKOUT
from benchmarks.grown_ledger import count_tree

MAX_RATIO = 1.5


@pytest.mark.soak
@pytest.mark.timeout(3600)  # the ledger grows to over 4 GB
def test_no_operation_grows_with_the_ledger():
    counts = count_tree(CHECKOUT)
    assert counts
    assert {
        title: (small, large)
        for title, (small, large) in counts.items()
        if not 0 < large <= small * MAX_RATIO
    } == {}

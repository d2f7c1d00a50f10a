"""How each status is worded and classified. `rules/status.txt` shows how the ledger derives it."""

import pytest

from rescind._core.protocol._status import SagaStatus

STATUSES = {
    "running": ("running", True, False),
    "waits_for_approval": ("waits for approval", True, False),
    "stalled": ("stalled", True, True),
    "being_undone": ("being undone", True, False),
    "needs_a_person": ("needs a person", False, True),
    "not_clean": ("closed, not clean", False, True),
    "done": ("done", False, False),
    "partly_undone": ("partly undone", False, False),
    "undone": ("undone", False, False),
}


@pytest.mark.parametrize("status", SagaStatus)
def test_label_progress_and_alarm(status: SagaStatus) -> None:
    assert (status.label, status.is_in_progress, status.is_alarming) == STATUSES[status]


@pytest.mark.parametrize(
    ("grades", "expected"),
    [
        ([], "undone"),
        (["exact", "equivalent", "nothing"], "undone"),
        (["exact", "unverified"], "undone (unverified)"),
        (["unverified", "residue"], "undone (residue, unverified)"),
    ],
)
def test_description_names_the_grades_that_limit_an_undo(grades: list[str], expected: str) -> None:
    assert SagaStatus.UNDONE.describe(grades) == expected

"""What is opened again by a late report is judged by what it is open for, and nothing else may be left."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from rescind import RecordState, SagaState
from rescind._core.ledger._views import SagaView
from tests.system.matrix.cells import Cell, Step, Trouble
from tests.system.matrix.harness import Ended
from tests.system.matrix.verdict import judge
from tests.system.model.test_reference_model import row

WOKEN = Cell(Step.BUCKET, Trouble.STOPPED, doomed=True)
BUCKET, BRANCH = "new: buckets / CELL / tags", "new: git / CELL / refs"


def view(tool: str, state: SagaState) -> SagaView:
    """A saga with one effect in doubt."""
    effect = row(RecordState.IN_DOUBT)
    return SagaView("s", state, 0, None, (), None, datetime.now(UTC), (replace(effect, tool=tool),), ())


@pytest.mark.parametrize(
    ("cell", "tool", "state", "changes", "right"),
    [
        (WOKEN, "s3.create_bucket", SagaState.UNWINDING, [BUCKET], True),
        (WOKEN, "s3.create_bucket", SagaState.UNWINDING, [], True),
        (WOKEN, "s3.create_bucket", SagaState.UNWINDING, [BUCKET, BRANCH], False),
        (WOKEN, "git.create_branch", SagaState.UNWINDING, [], False),
        (WOKEN, "s3.create_bucket", SagaState.CLOSED, [BUCKET], False),
        (replace(WOKEN, trouble=Trouble.LATE), "s3.create_bucket", SagaState.UNWINDING, [BUCKET], False),
    ],
)
def test_reopened_saga_passes_only_for_woken_workers_own_step(
    cell: Cell, tool: str, state: SagaState, changes: list[str], right: bool
) -> None:
    """By a worker that woke, for its own step."""
    verdict = judge(Ended(cell, "SagaUndone", view=view(tool, state)), changes, [])
    assert (not verdict.problems) is right


@pytest.mark.parametrize(("tool", "right"), [("s3.create_bucket", True), ("git.create_branch", False)])
def test_completed_saga_may_escalate_only_the_stopped_step(tool, right):
    effect = replace(row(RecordState.STUCK), tool=tool)
    escalated = replace(view(tool, SagaState.COMMITTED), effects=(effect,))
    verdict = judge(Ended(replace(WOKEN, doomed=False), "COMPLETED", view=escalated), [BUCKET], [BUCKET])
    assert (not verdict.problems) is right

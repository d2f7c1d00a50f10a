"""What the sweeper advises for a workflow whose task keeps failing."""

import pytest

from rescind._core.reports._waits import Wait
from rescind._core.sweeper._findings import stalled_workflow_finding

NONDETERMINISM = "[TMPRL1100] Nondeterminism error: Timer machine does not handle this event"


@pytest.mark.parametrize("pivot", [None, "ship#1"])
@pytest.mark.parametrize("error", [NONDETERMINISM, "the workflow task timed out", None])
def test_failing_workflow_task_is_advised_a_revert_first(error: str | None, pivot: str | None) -> None:
    task = Wait(kind="workflow_task", state="queued", workflow_id="a", attempts=5, last_error=error)
    advice = stalled_workflow_finding("a/1", task, pivot).to_do
    assert advice.startswith("revert ")
    assert ("workflow.patched" in advice) == (error == NONDETERMINISM)
    assert ("terminate" in advice) == (pivot is None)

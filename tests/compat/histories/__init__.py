"""Recorded workflow histories that every later version must replay. See also `tests.compat.patches`."""

import json
import sys
from pathlib import Path
from typing import Any

from temporalio.client import WorkflowHistory

FOLDER = Path(__file__).parent
BASIC_HISTORIES = ("success", "undone", "cancelled_in_mid_unwind", "waiting", "in_doubt", "quick")
"""Histories of the test workflow MakeThings."""

OTHER_HISTORIES = (
    "reconciled",
    "taken_back",
    "plan_undone",
    "plan_went_on",
    "approved",
    "family",
    "rejected",
    "listed",
    "agent",
)
"""Histories of the SDK's workflows, approvals and child sagas. `record.py` describes each scenario."""


def load_history(name: str) -> WorkflowHistory:
    """Load a history under its original workflow ID, from which reconciliation IDs are derived."""
    history: dict[str, Any] = json.loads((FOLDER / f"{name}.json").read_text())
    started = history["events"][0]["workflowExecutionStartedEventAttributes"]
    return WorkflowHistory.from_json(started.get("workflowId", name), history)


def strip_local_paths(history: str) -> str:
    """Remove the locations of this checkout and of Python from a history's stack traces."""
    for prefix in (str(FOLDER.parents[2]), sys.prefix, sys.base_prefix):
        history = history.replace(f"{prefix}/", "")
    return history

"""Histories of real runs of the toy and the SDK's own workflows, which every later version of the SDK has to replay."""

import json
import sys
from pathlib import Path
from typing import Any

from temporalio.client import WorkflowHistory

FOLDER = Path(__file__).parent
NAMES = ("success", "undone", "cancelled_in_mid_unwind", "waiting", "in_doubt", "quick")
"""Of the toy workflow MakeThings."""

OTHERS = (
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
"""Of Reconcile, UndoSaga and (two) ExecutePlan; of one that people approve, one with a child saga, one that is
rejected, a reconciliation that says in the Web UI's list that it needs a person, and a RunAgent."""


def recorded(name: str) -> WorkflowHistory:
    """The history of this name, under the workflow's own id: a reconciliation's is made of it."""
    history: dict[str, Any] = json.loads((FOLDER / f"{name}.json").read_text())
    started = history["events"][0]["workflowExecutionStartedEventAttributes"]
    return WorkflowHistory.from_json(started.get("workflowId", name), history)


def strip_local_paths(history: str) -> str:
    """Remove the locations of this checkout and of Python from a history's stack traces."""
    for prefix in (str(FOLDER.parents[2]), sys.prefix, sys.base_prefix):
        history = history.replace(f"{prefix}/", "")
    return history

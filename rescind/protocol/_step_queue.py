"""Payloads of the activities that check whether a step's own task queue can undo it."""

from __future__ import annotations

from datetime import datetime

from rescind.contract._models import FrozenModel
from rescind.protocol._activity_spec import ActivitySpec
from rescind.protocol._payloads import StepRef, StepResult, UndoSpec


class CheckQueueInput(FrozenModel):
    """A step whose task queue left an activity waiting. Only workers that polled after `since` count."""

    step: StepRef
    task_queue: str
    since: datetime


class StepQueueCheck(FrozenModel):
    """The tool's current undo spec, or the step's new state and the reason if it was escalated."""

    undo: UndoSpec | None = None
    escalated: StepResult | None = None


CHECK_QUEUE_ACTIVITY = ActivitySpec("rescind.check_queue", CheckQueueInput, StepQueueCheck)
"""Escalates the step if its task queue has no workers. Runs on the calling workflow's queue."""

CHECK_TOOL_ACTIVITY = ActivitySpec("rescind.check_tool", StepRef, StepQueueCheck)
"""Escalates the step if the worker lacks its tool. Runs on the step's queue."""

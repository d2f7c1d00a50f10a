"""Specs of the internal activities that a saga schedules."""

from __future__ import annotations

from rescind.protocol._activity_spec import Errand
from rescind.protocol._checkpoint import SurveyOrder
from rescind.protocol._messages import (
    ChildOrder,
    DoneBefore,
    FinalTable,
    PartOrder,
    ReportOrder,
    SagaOrder,
    Survey,
    UndoOrder,
)

OPEN_UNWIND = Errand("rescind.open_unwind", SurveyOrder, Survey)
OPEN_PART = Errand("rescind.open_part", PartOrder, Survey)
GIVE_UP: Errand[UndoOrder, None] = Errand("rescind.give_up", UndoOrder, None)
REPORT = Errand("rescind.report", ReportOrder, FinalTable)
DONE_BEFORE = Errand("rescind.done_before", SagaOrder, DoneBefore)
HAS_CLOSED = Errand("rescind.has_closed", ChildOrder, bool, is_waited_for=False)

TAKEN_OVER = "SagaTakenOver"
"""The failure type that means this run no longer owns its saga."""

SEAL = "rescind.seal"

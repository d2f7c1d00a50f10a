"""The saga's own activities."""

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
"""The type of a failure that says: this run may not go on with its saga."""

SEAL = "rescind.seal"

"""Specs of the internal activities that a saga schedules."""

from __future__ import annotations

from rescind.protocol._activity_spec import ActivitySpec
from rescind.protocol._checkpoint import BeginUnwindInput
from rescind.protocol._payloads import (
    BeginChildUnwindInput,
    BeginUnwindResult,
    ChildWorkflowRef,
    FinalStepTable,
    ReadUndoOrderInput,
    ReadUndoOrderResult,
    SagaRef,
    SealInput,
    StoreReportInput,
    UndoInput,
)

BEGIN_UNWIND_ACTIVITY = ActivitySpec("rescind.open_unwind", BeginUnwindInput, BeginUnwindResult)
BEGIN_CHILD_UNWIND_ACTIVITY = ActivitySpec("rescind.open_part", BeginChildUnwindInput, BeginUnwindResult)
READ_UNDO_ORDER_ACTIVITY = ActivitySpec("rescind.read_undo_order", ReadUndoOrderInput, ReadUndoOrderResult)
MARK_STUCK_ACTIVITY: ActivitySpec[UndoInput, None] = ActivitySpec("rescind.give_up", UndoInput, None)
STORE_REPORT_ACTIVITY = ActivitySpec("rescind.report", StoreReportInput, FinalStepTable)
STORE_REPORT_LOCALLY_ACTIVITY = ActivitySpec("rescind.report_locally", StoreReportInput, StoreReportInput)
"""Returns its input, which the history of a local activity lacks, so that a failover repair can restore the report."""
HAS_CHILD_CLOSED_ACTIVITY = ActivitySpec(
    "rescind.has_closed", ChildWorkflowRef, bool, wait_for_cancellation=False
)
IS_KEY_USED_ACTIVITY = ActivitySpec("rescind.is_key_used", SagaRef, bool, wait_for_cancellation=False)
FIND_UNCLAIMED_STEPS_ACTIVITY = ActivitySpec(
    "rescind.find_unclaimed_steps", BeginUnwindInput, BeginUnwindResult
)

SEAL_ACTIVITY_NAME = "rescind.seal"
SEAL_ACTIVITY = ActivitySpec(SEAL_ACTIVITY_NAME, SealInput, FinalStepTable)

"""The internal activities, the query and the search attribute that a saga shares with workers and recovery."""

from __future__ import annotations

from enum import StrEnum

from temporalio.common import SearchAttributeKey

from rescind._core.adapters._compensation_calls import CompensationCall
from rescind._core.protocol._checkpoint import BeginUnwindInput, SagaCheckpoint
from rescind._core.protocol._payloads import (
    ActivitySpec,
    BeginChildUnwindInput,
    BeginUnwindResult,
    ChildWorkflowRef,
    FinalStepTable,
    ReadUndoOrderInput,
    ReadUndoOrderResult,
    SagaRef,
    SealInput,
    StepRef,
    StepResult,
    StoreReportInput,
    UndoInput,
)
from rescind._core.protocol._states import RecordState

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

COMPENSATED_STATES = (RecordState.APPLIED, RecordState.UNDOING, RecordState.UNDONE, RecordState.STUCK)
"""The states of a step whose compensation the saga has run, or would run."""

OPEN_SAGA_QUERY = "__stack_trace"
"""Given the header below, the plugin answers this built-in query with a boolean.

A workflow that has forgotten its saga has no query handler of Rescind's, and registering one in every workflow would
change workflows without a saga. Workers of earlier releases return the stack trace.
"""

OPEN_SAGA_HEADER_PREFIX = "rescind-owns-saga:"
"""Precedes the saga ID in the header's name, which no codec changes. The SDK drops a built-in query's arguments."""

STATE_ATTRIBUTE = SearchAttributeKey.for_keyword("RescindState")
"""Set only if registered in the namespace: an unknown search attribute fails the workflow task indefinitely."""


class FindCompensatedStepInput(SagaRef):
    """Requests the newest step of an earlier run or a child saga that `call` compensates.

    Attributes:
        call: The workflow's call.
        inherited: The steps of the workflow's earlier runs.
        children: The step names of the child sagas that have ended in this run.
        claimed: The steps that other calls have matched.
    """

    call: CompensationCall
    inherited: SagaCheckpoint
    children: list[str]
    claimed: list[str]


class RecordExplicitUndoInput(SagaRef):
    """The `step` is nested, because an input with a `tool` is routed to that tool's workers."""

    step: StepRef


FIND_COMPENSATED_STEP_ACTIVITY = ActivitySpec(
    "rescind.find_compensated_step", FindCompensatedStepInput, BeginUnwindResult
)
RECORD_EXPLICIT_UNDO_ACTIVITY = ActivitySpec(
    "rescind.record_explicit_undo", RecordExplicitUndoInput, StepResult
)


class StateAttributeValue(StrEnum):
    """The stored values of `RescindState`. It is unset while a saga runs normally and after it succeeds."""

    WAITS = "waits for approval"
    UNDONE = "undone"
    NOT_CLEAN = "not clean"
    NEEDS_PERSON = "needs a person"

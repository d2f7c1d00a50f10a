"""The internal activities, the query and the search attribute that a saga shares with workers and recovery.

Histories store these names and models, and workers of different releases exchange them. So each keeps its name, and a
new field needs a default that describes the payloads that were stored without it.
"""

from datetime import timedelta
from enum import StrEnum

from pydantic import ConfigDict, Field
from temporalio.common import SearchAttributeKey

from rescind._core.contract._models import FrozenModel, Grade, Restoration
from rescind._core.own_undo._matching import CompensationCall
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._checkpoint import BeginUnwindInput
from rescind._core.protocol._keys import make_effect_key
from rescind._core.protocol._payloads import (
    BeginChildUnwindInput,
    BeginUnwindResult,
    ChildWorkflowRef,
    FinalStepTable,
    Notice,
    OutstandingEffect,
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


class MarkStuckInput(UndoInput):
    """A step to mark as stuck. Without a `reason`, it has no compensation."""

    reason: str | None = None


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
PAUSED_AFTER_COMMIT = "PausedAfterCommit"
"""The failure type of a workflow task that fails before a final commit is recorded. Its detail lists the saga IDs."""

SEND_NOTICE_ACTIVITY: ActivitySpec[Notice, None] = ActivitySpec("rescind.send_notice", Notice, None)

SEAL_ACTIVITY_NAME = "rescind.seal"
SEAL_ACTIVITY = ActivitySpec(SEAL_ACTIVITY_NAME, SealInput, FinalStepTable)
COMMIT_ACTIVITY_ID = "commit"
"""The ID of a seal that makes an earlier one final. A history has no input for it if it is a local activity."""

HAS_COMMITTED_ACTIVITY = ActivitySpec("rescind.has_committed", SagaRef, bool)

OPERATOR_ACTION_ACTIVITY_NAME = "rescind.take_word"
"""The activity that records an operator's decision. Its spec is in `reconciliation/_payloads.py`."""


class DeclarePivotInput(StepRef):
    """Announces a call to the saga's pivot. `digest` is that of the applied steps, as for the seal.

    `resume` reads `read_only_calls` from the history. They are None if they were not recorded.
    """

    digest: str
    read_only_calls: tuple[str, ...] | None = None


DECLARE_PIVOT_ACTIVITY: ActivitySpec[DeclarePivotInput, None] = ActivitySpec(
    "rescind.declare_pivot", DeclarePivotInput, None
)


class AwaitDecisionInput(StepRef):
    """The step whose decision the workflow awaits. A wait without `backs_off` keeps its poll interval."""

    backs_off: bool = False


AWAIT_DECISION_ACTIVITY: ActivitySpec[AwaitDecisionInput, None] = ActivitySpec(
    "rescind.await_decision", AwaitDecisionInput, None, wait_for_cancellation=False
)
"""Fails until a lookup or an operator has decided about the step. Unlike a loop with a timer, it adds no events."""

FIND_UNFINISHED_ACTIVITY = ActivitySpec(
    "rescind.find_unfinished_saga", SagaRef, str, wait_for_cancellation=False
)
"""Returns the unfinished saga whose work a saga with a generated key might repeat, or an empty string."""

COMPENSATED_STATES = (RecordState.APPLIED, RecordState.UNDOING, RecordState.UNDONE, RecordState.STUCK)
"""The states of a step whose compensation the saga has run, or would run."""

OPEN_SAGA_QUERY = "__stack_trace"
"""Given the header below, the plugin answers this built-in query with a boolean.

A workflow that has forgotten its saga has no query handler of Rescind's, and registering one in every workflow would
change workflows without a saga. A worker without the plugin returns the stack trace.
"""

OPEN_SAGA_HEADER_PREFIX = "rescind-owns-saga:"
"""Precedes the saga ID in the header's name, which no codec changes. The SDK drops a built-in query's arguments."""

STATE_ATTRIBUTE = SearchAttributeKey.for_keyword("RescindState")
"""Set only if registered in the namespace: an unknown search attribute fails the workflow task indefinitely."""


CHILD_SAGA_MARKER = "rescind-child-saga"
"""A deprecated patch ID in the history of a child saga's run, which proves that its worker had the plugin."""


class MatchedStep(OutstandingEffect):
    """A step in any state.

    Attributes:
        saga: The step's saga.
        has_further_arguments: The call matches what the undo passes, but adds arguments. It may undo only a part.
        has_effect_id: The matching arguments include the ID of the step's effect.
    """

    saga: str
    has_further_arguments: bool = False
    has_effect_id: bool = False

    @property
    def key(self) -> str:
        """The effect's key."""
        return make_effect_key(self.saga, self.step)


class MatchCompensationInput(FrozenModel):
    """Requests the steps of `tools` that `call` matches, in the sagas whose IDs begin with `root`.

    A child saga gets only its own steps and those of its children, whose keys begin with `key_prefix`.
    A request that was scheduled without `is_current` gets only exact matches.
    """

    root: str
    tools: list[str]
    call: CompensationCall
    key_prefix: str = ""
    is_current: bool = False


class MatchCompensationResult(FrozenModel):
    """The steps that match exactly or, if there are none, those to which the call adds arguments.

    Attributes:
        matches: The steps, unless they are in `partial`.
        partial: The steps, if the call adds arguments and one of them is not undone. They have their own field because
            a workflow takes an entry in `matches` for a whole undo.
        more: Whether the steps did not all fit.
        is_current: The request's `is_current`, or False if the history does not record it. If it is True, the call
            keeps its own options.
    """

    matches: list[MatchedStep]
    partial: list[MatchedStep] = Field(default=[])
    more: bool = False
    is_current: bool = False


class CallOptions(FrozenModel):
    """The options of a workflow's own call that its activity does not carry. See `ForwardInput` for the first three."""

    model_config = ConfigDict(validate_by_name=True, serialize_by_alias=True)

    tries: int
    has_own_heartbeats: bool = Field(validation_alias="beats_itself", serialization_alias="beats_itself")
    final_types: tuple[str, ...] = ()
    schedule_to_close: timedelta | None
    activity_id: str | None


class CompensateInput(UndoInput):
    """With `options`, the activity has the call's timeouts and retry policy instead of the tool's."""

    options: CallOptions | None = None


class RecordOverlappingCallInput(FrozenModel):
    """Records `call` for the steps of `tools` that it may undo.

    Attributes:
        root: The prefix of the IDs of the workflow's sagas.
        tools: The tools that have this compensation.
        call: The workflow's call.
        only_key: The one step that the call matches. By default, every step counts that it may concern.
        undone_prefixes: The key prefixes of the sagas whose undone steps count too.
    """

    root: str
    tools: list[str]
    call: CompensationCall
    only_key: str | None = None
    undone_prefixes: tuple[str, ...] = ()


class RecordOverlappingCallResult(FrozenModel):
    """The steps that the workflow's call to a compensation may concern.

    Attributes:
        repeated: The keys of the newest steps that the call may undo a second time.
        restoration: The restoration that those steps have now.
        keys: The keys of the newest steps that it may undo at all, which a repair needs.
    """

    repeated: list[str]
    restoration: Restoration
    keys: list[str] = Field(default=[])


class RequestUndoInput(FrozenModel):
    """Names a step or a child saga to undo. `is_known` means that it exists, even if the ledger has nothing of it."""

    saga: str
    step: str
    is_known: bool = False


class RequestUndoResult(FrozenModel):
    """What remains to be undone.

    Attributes:
        outstanding: The step, or the steps of the child saga, unless they are undone or had no effect.
        is_requested: Whether the saga is sealed or committed, and the ledger has recorded the request.
        epoch: The saga's epoch.
        min_version: The lowest ledger version that a worker needs for this saga, or 0 for any.
        refusal: Why nothing may be undone, or None.
    """

    outstanding: list[MatchedStep] = Field(default=[])
    is_requested: bool = False
    epoch: int = 0
    min_version: int = 0
    refusal: str | None = None


class CheckChildInput(FrozenModel):
    """A run of the child saga `step` that closed without a report. With `has_completed`, it had no plugin."""

    step: StepRef
    workflow_id: str
    run_id: str | None
    has_completed: bool = False


class CheckChildResult(StepResult):
    """The state of the child's step, with the distinct grades of its compensations, and its untracked calls."""

    grades: tuple[Grade, ...] = ()
    untracked_calls: tuple[str, ...] = ()


class RecordExplicitUndoInput(SagaRef):
    """Records that the workflow has undone `step` by calling its compensation.

    The `step` is nested, because an input with a `tool` is routed to that tool's workers.
    `reversed_by` is a later step of the open saga that was itself the call to the compensation. The two cancel out.
    """

    step: StepRef
    reversed_by: str | None = None


UNDONE_AFTER_COMMIT = Restoration.unverified("the workflow called the compensation after the commit")
"""What the ledger's SQL function `record_explicit_undo` stores."""

CANCELLED_OUT = Restoration.unverified("the workflow made two calls that compensate each other")

_ALL_SAGAS_TIMEOUT = timedelta(minutes=10)
"""For activities that read every saga of a long-lived workflow."""

MATCH_COMPENSATION_ACTIVITY = ActivitySpec(
    "rescind.match_compensation",
    MatchCompensationInput,
    MatchCompensationResult,
    start_to_close=_ALL_SAGAS_TIMEOUT,
    heartbeats=True,
)
RECORD_OVERLAPPING_CALL_ACTIVITY = ActivitySpec(
    "rescind.record_overlapping_call",
    RecordOverlappingCallInput,
    RecordOverlappingCallResult,
    start_to_close=_ALL_SAGAS_TIMEOUT,
    heartbeats=True,
)
REQUEST_UNDO_ACTIVITY = ActivitySpec("rescind.request_undo", RequestUndoInput, RequestUndoResult)
CHECK_CHILD_ACTIVITY = ActivitySpec(
    "rescind.check_child", CheckChildInput, CheckChildResult, start_to_close=timedelta(seconds=30)
)
"""Records the child's step as in doubt if it may have made calls on a worker without the plugin."""
RECORD_EXPLICIT_UNDO_ACTIVITY = ActivitySpec(
    "rescind.record_explicit_undo", RecordExplicitUndoInput, StepResult
)


class StateAttributeValue(StrEnum):
    """The stored values of `RescindState`. It is unset while a saga runs normally and after it succeeds."""

    WAITS = "waits for approval"
    UNDONE = "undone"
    NOT_CLEAN = "not clean"
    NEEDS_PERSON = "needs a person"

"""The typed form of an activity in a history. `_call_decoder.py` builds it, and explains how a call gets its role.

The payloads may come from any release, or from an application that has no saga. So the properties and the `read_`
methods never raise, and return None for a payload that does not fit. The `require_` methods are for a reader that must
miss nothing, such as the ledger's repair.
"""

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Any, Self, cast

from pydantic import BaseModel, Field, JsonValue, ValidationError

from rescind._core.approvals._payloads import (
    POLL_APPROVAL_ACTIVITY,
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    REQUEST_DECISION_ACTIVITY,
)
from rescind._core.contract._models import FrozenModel, Restoration
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._payloads import (
    FailedAttempt,
    FailedUndo,
    SagaRef,
    StepRef,
    StepResult,
    ToolInput,
)
from rescind._core.protocol._remote_calls import BeginRemoteResult
from rescind._core.protocol._saga_activities import (
    BEGIN_CHILD_UNWIND_ACTIVITY,
    BEGIN_UNWIND_ACTIVITY,
    COMMIT_ACTIVITY_ID,
    SEAL_ACTIVITY,
    STORE_REPORT_ACTIVITY,
    STORE_REPORT_LOCALLY_ACTIVITY,
)
from rescind._core.protocol._states import RecordState
from rescind._core.temporal_reads._run_events import ActivityEvents

APPROVAL_REQUESTS = (REQUEST_APPROVAL_ACTIVITY, REQUEST_DECISION_ACTIVITY)
"""The second asks about a step that has failed. Both have the same payloads."""

APPROVAL_ACTIVITIES = (*APPROVAL_REQUESTS, POLL_APPROVAL_ACTIVITY, RECORD_DECISION_ACTIVITY)

UNWIND_ACTIVITIES = (BEGIN_UNWIND_ACTIVITY, BEGIN_CHILD_UNWIND_ACTIVITY)

REPORT_ACTIVITIES = (STORE_REPORT_ACTIVITY, STORE_REPORT_LOCALLY_ACTIVITY)


class Role(Enum):
    """What an activity does for a step. `RECORD` stores a state that was decided elsewhere."""

    FORWARD = auto()
    SETTLE = auto()
    UNDO = auto()
    MARK_STUCK = auto()
    RECORD = auto()


_STATES_AFTER_SUCCESS = {Role.UNDO: RecordState.UNDONE, Role.MARK_STUCK: RecordState.STUCK}


class RecordedRow(FrozenModel):
    """What a step's result says about its row in the ledger. See `StepResult.recorded`."""

    version: int | None = None
    result_version: int | None = None
    fingerprint: str | None = None
    may_have_changed: bool = False


class ReportSummary(FrozenModel):
    """The members of a stored `SagaReport` that choose a reset or a repair, even if its steps are unreadable."""

    failed_at: str | None = None
    pivot: str | None = None
    untracked_calls: tuple[str, ...] = Field(default=(), validation_alias="beside")


@dataclass(kw_only=True)
class HistoryCall(ActivityEvents):
    """A regular or local activity, as far as its payloads were decoded. Later events do not update it.

    Attributes:
        role: What it does for its step, or None if it changes no step. A read-only step has no role.
        saga: The ID of its saga without the namespace. It is empty if that is unknown, and for an application's call.
        step: Its step, if that is known. A quick step that failed has a role, but has not recorded its step.
        step_name: The name of that step, or of one that the input only names, as a request for an undo does.
        tool_input: The input of a regular activity that calls, settles, fences, undoes or gives up a step. Any other
            input is read by its `ActivitySpec`.
        is_waiting: Whether it is between two attempts, which no event shows. See `RunHistory.add_pending_attempts`.
        input_json: Its first argument, if that is known and a JSON object. Only the decoder reads its keys.
        output_json: Its result, or the first of its failure details. Only the decoder reads its keys.
    """

    role: Role | None = None
    saga: str = ""
    step: StepRef | None = None
    step_name: str = ""
    tool_input: ToolInput | None = None
    is_waiting: bool = False
    input_json: dict[str, Any] = field(default_factory=dict[str, Any])
    output_json: object = None

    @property
    def scheduled_at(self) -> datetime | None:
        """When the activity was scheduled, or None for a local activity."""
        return None if self.is_local else self.event.event_time.ToDatetime(UTC)

    @property
    def last_active(self) -> datetime:
        """The latest time at which an attempt can have started."""
        return self.closed_at or self.run.close_time or datetime.now(UTC)

    @property
    def is_final_seal(self) -> bool:
        """Whether this seal makes its saga's commit final."""
        seal = self.read_input(SEAL_ACTIVITY)
        return seal.final if seal else self.scheduled.activity_id.rpartition("~")[2] == COMMIT_ACTIVITY_ID

    @property
    def saga_ref(self) -> SagaRef | None:
        """The saga with its epoch, if the payloads show both. A notice or a request for an undo has no epoch."""
        return self.step or parse_or_none(self.input_json, SagaRef)

    @property
    def reported_state(self) -> RecordState | None:
        """The state in which the activity says that it left its step. A timeout or a cancellation says nothing."""
        if self.has_succeeded and self.role in _STATES_AFTER_SUCCESS:
            return _STATES_AFTER_SUCCESS[self.role]
        reported = self.step_result if self.has_succeeded else parse_or_none(self.output_json, FailedAttempt)
        return reported.state if reported else None

    @property
    def step_result(self) -> StepResult | None:
        """The result of a step's call or lookup. It is None if somebody has completed the activity with another."""
        return parse_or_none(self.output_json, StepResult) if self.has_succeeded else None

    @property
    def remote_begin(self) -> BeginRemoteResult | None:
        """The result of a forward activity that has allowed a remote call, whose outcome is still to come."""
        result = parse_or_none(self.output_json, BeginRemoteResult) if self.has_succeeded else None
        return result if result and result.state is RecordState.INTENDED else None

    @property
    def recorded_row(self) -> RecordedRow:
        """What `step_result` says about the step's row. An old result says nothing."""
        result = self.step_result
        return parse_known_members(result.recorded if result else None, RecordedRow) or RecordedRow()

    @property
    def restoration(self) -> Restoration | None:
        """The result of an undo, without the return value that the workflow's own call to a compensation adds."""
        return parse_known_members(self.output_json, Restoration) if self.has_succeeded else None

    @property
    def failed_undo(self) -> FailedUndo | None:
        """The details of an undo's last failure, if the ledger had admitted that attempt."""
        return parse_or_none(self.output_json, FailedUndo)

    def has_type(self, *specs: ActivitySpec[Any, Any]) -> bool:
        """Return whether this is one of these internal activities."""
        return self._find_spec(specs) is not None

    def read_input[InputT: BaseModel](self, *specs: ActivitySpec[InputT, Any]) -> InputT | None:
        """Return the input if this is one of these activities. Of the local ones, only a report has an input."""
        spec = self._find_spec(specs)
        return parse_known_members(self.input_json, spec.input_type) if spec else None

    def read_result[ResultT: BaseModel](self, *specs: ActivitySpec[Any, ResultT]) -> ResultT | None:
        """Return the result if this is one of these activities, and it has succeeded."""
        spec = self._find_spec(specs)
        if spec is None or spec.result_type is None or not self.has_succeeded:
            return None
        return parse_known_members(self.output_json, spec.result_type)

    def require_input[InputT: BaseModel](self, spec: ActivitySpec[InputT, Any]) -> InputT:
        """Return the input of an activity that is known to have this spec's payloads.

        Raises:
            pydantic.ValidationError: The input does not fit.
        """
        return spec.input_type.model_validate(self.input_json)

    def require_result[ResultT: BaseModel](self, spec: ActivitySpec[Any, ResultT]) -> ResultT:
        """Like `require_input`, for the result of an activity that has succeeded."""
        return cast("type[ResultT]", spec.result_type).model_validate(self.output_json)

    def with_input(self, params: StepRef) -> Self:
        """Return a copy of an internal activity with another input for the same step."""
        return replace(self, input_json=params.model_dump(mode="json"))

    def _find_spec[SpecT: ActivitySpec[Any, Any]](self, specs: tuple[SpecT, ...]) -> SpecT | None:
        return next((spec for spec in specs if spec.name == self.name), None)


def summarize_report(report: JsonValue) -> ReportSummary:
    """Read the `report` of a `StoreReportInput`."""
    return parse_known_members(report, ReportSummary) or ReportSummary()


def parse_or_none[ModelT: BaseModel](value: object, model: type[ModelT]) -> ModelT | None:
    """Return the value as the model, or None if it is missing, unreadable or from an incompatible release."""
    try:
        return model.model_validate(value)
    except ValidationError:
        return None


def parse_known_members[ModelT: BaseModel](value: object, model: type[ModelT]) -> ModelT | None:
    """Like `parse_or_none`, but an optional member that does not fit gets its default.

    For example, a value that a later release adds to an option of the undo must not hide that a step was undone.
    """
    try:
        return model.model_validate(value)
    except ValidationError as error:
        unknown = {each["loc"][0] for each in error.errors() if each["loc"]}
    if not isinstance(value, dict):
        return None
    members = cast("dict[str, object]", value)
    return parse_or_none({name: each for name, each in members.items() if name not in unknown}, model)

"""Reads Rescind's activities from workflow histories, for reports without a ledger and for the ledger's repair.

`RunHistory` decodes one run's activities and gives each its `Role`, and `list_steps` folds them into steps. The repair
in `failover/` relies on the same activities and roles, so a change to those also changes what it restores. The
histories may come from any earlier release.
"""

from collections.abc import AsyncIterable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Any, cast

from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowHandle
from temporalio.converter import DataConverter

from rescind._core.approvals._payloads import (
    POLL_APPROVAL_ACTIVITY,
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    REQUEST_DECISION_ACTIVITY,
    ApprovalStatus,
)
from rescind._core.contract._errors import RescindError
from rescind._core.contract._models import Restoration
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.encryption._keys import EncryptionError, is_encrypted, make_missing_key_error
from rescind._core.protocol import _payloads, _remote_calls, _saga_activities
from rescind._core.protocol._keys import SagaId, prefix_with_saga_key, shorten_activity_id
from rescind._core.protocol._report import StepReport, read_possible_duplicate
from rescind._core.protocol._states import CLEARED_STATES, RecordState
from rescind._core.reconciliation._payloads import OPERATOR_ACTION_ACTIVITY
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents, is_unkeyed_seal
from rescind._core.temporal_reads._run_events import parse_or_none as parse_or_none  # noqa: PLC0414  (re-exported)
from rescind._temporal_compat import get_handle_client


class Role(Enum):
    """What an activity does for a step. `RECORD` stores a state that was decided elsewhere."""

    FORWARD = auto()
    SETTLE = auto()
    UNDO = auto()
    MARK_STUCK = auto()
    RECORD = auto()


_ROLES_BY_NAME = {
    _payloads.GENERIC_SETTLE_ACTIVITY: Role.SETTLE,
    _remote_calls.FINISH_REMOTE_ACTIVITY.name: Role.SETTLE,
    _saga_activities.MARK_STUCK_ACTIVITY.name: Role.MARK_STUCK,
    _saga_activities.RECORD_EXPLICIT_UNDO_ACTIVITY.name: Role.RECORD,
    _remote_calls.FENCE_STEP_ACTIVITY.name: Role.RECORD,
    OPERATOR_ACTION_ACTIVITY.name: Role.RECORD,
}
_ROLES_BY_ACTION = {None: Role.FORWARD, "settle": Role.SETTLE, "undo": Role.UNDO}
"""By the action in an activity's ID, such as `undo` in `charge#1/undo`."""

_STATES_AFTER_SUCCESS = {Role.UNDO: RecordState.UNDONE, Role.MARK_STUCK: RecordState.STUCK}

APPROVAL_ACTIVITIES = (
    REQUEST_APPROVAL_ACTIVITY.name,
    POLL_APPROVAL_ACTIVITY.name,
    RECORD_DECISION_ACTIVITY.name,
)

_MEMBERS_WITH_STEPS = {
    _saga_activities.BEGIN_UNWIND_ACTIVITY.name: "standing",
    _saga_activities.BEGIN_CHILD_UNWIND_ACTIVITY.name: "standing",
    _saga_activities.REQUEST_UNDO_ACTIVITY.name: "outstanding",
}
"""For each activity whose result lists steps to undo, the JSON member that has the list."""

_NESTS_STEP_REF = (
    _remote_calls.FINISH_REMOTE_ACTIVITY.name,
    _saga_activities.RECORD_EXPLICIT_UNDO_ACTIVITY.name,
)
"""The activities whose input has its `StepRef` in the member `step`, instead of at the top level."""


class UnreadableHistoryError(RescindError):
    """A saga's history cannot be decoded, so it proves nothing about the saga's steps."""


@dataclass
class SagaActivity(ActivityEvents):
    """One of Rescind's own activities, or an activity of a step.

    Attributes:
        run: The workflow run that scheduled the activity.
        params: Its input as JSON, if it is readable. For a local activity, at most the saga and the step are known.
        role: What it does for its step, or None if it changes no step.
        result: Its result, or the first of its failure details, as JSON.
        is_waiting: Whether it is between two attempts, which no event shows. Only `failover/_history_scan.py` sets
            this, for an activity that has not ended. It then also replaces `attempts`, and the `result` of an undo.
    """

    run: RunHistory = field(kw_only=True)
    params: dict[str, Any] = field(default_factory=dict[str, Any])
    role: Role | None = None
    result: Any = None
    is_waiting: bool = False

    @property
    def name(self) -> str:
        """The activity type. A decision request counts as an approval request: only their workers differ."""
        name = self.scheduled.activity_type.name
        return REQUEST_APPROVAL_ACTIVITY.name if name == REQUEST_DECISION_ACTIVITY.name else name

    @property
    def saga(self) -> str:
        """The saga ID without the namespace, or an empty string if it is unknown."""
        return str(self.params.get("saga") or "")

    @property
    def scheduled_at(self) -> datetime | None:
        """When the activity was scheduled, or None for a local activity."""
        return None if self.context.is_local else self.event.event_time.ToDatetime(UTC)

    @property
    def last_active(self) -> datetime:
        """The latest time at which an attempt can have started."""
        return self.closed_at or self.run.close_time or datetime.now(UTC)

    @property
    def reported_state(self) -> RecordState | None:
        """The state in which the activity says that it left its step. A timeout or a cancellation says nothing."""
        if self.has_succeeded and self.role in _STATES_AFTER_SUCCESS:
            return _STATES_AFTER_SUCCESS[self.role]
        if self.has_succeeded:
            result = parse_or_none(self.result, _payloads.StepResult)
            return result.state if result else None
        attempt = parse_or_none(self.result, _payloads.FailedAttempt)
        return attempt.state if attempt else None


class RunHistory(RunEvents):
    """What the history of one workflow run shows. With `is_strict`, every payload of Rescind's must be readable.

    Attributes:
        activities: Rescind's activities, in the order in which they were scheduled.
        close_time: When the run closed. Only a repair sets it, so for a report it is None even after the run's end.
    """

    def __init__(
        self,
        converter: DataConverter,
        namespace: str,
        workflow_id: str,
        run_id: str,
        *,
        is_strict: bool = False,
    ) -> None:
        super().__init__(namespace, workflow_id, run_id)
        self.activities: list[SagaActivity] = []
        self._converter = converter
        self._is_strict = is_strict
        # The marker of a local undo has only an ID such as `charge#1/undo`. This maps `charge#1` to its step.
        self._steps_by_activity_id: dict[str, _payloads.StepRef] = {}

    async def read(self, events: AsyncIterable[HistoryEvent]) -> RunHistory:
        """Process the run's events and return this object."""
        # Read all events first, because later ones add the outcome to an activity that an earlier one began.
        all_begun = [begun async for event in events if (begun := self.add_event(event))]
        for joined in all_begun:
            activity = SagaActivity(**vars(joined))
            if activity.context.is_local:
                await self._add_local_activity(activity)
                continue
            params = await self.decode(activity.scheduled.input.payloads, activity)
            if self._add(activity, params):
                await self._decode_outcome(activity)
                self._note_steps_to_undo(activity)
        return self

    def _note_steps_to_undo(self, activity: SagaActivity) -> None:
        """Remember the steps that an activity's result lists for undoing, so that their local undos are recognized.

        A local undo has only its ID, and its step may have run in an earlier run or in a child workflow.
        """
        if not (activity.has_succeeded and isinstance(activity.result, dict)):
            return
        result = cast("Any", activity.result)
        for listed in result.get(_MEMBERS_WITH_STEPS.get(activity.name), ()):
            if step := parse_or_none({"saga": activity.saga, "epoch": 0} | listed, _payloads.StepRef):
                activity_id = shorten_activity_id(prefix_with_saga_key(step.saga, step.step))
                self._steps_by_activity_id.setdefault(activity_id, step)

    def _add(self, activity: SagaActivity, params: Any) -> bool:
        """Set an activity's `params` and `role`, and keep it unless it is the application's own.

        `params` is the decoded input, or None if that is unknown. Return whether the activity was kept.
        """
        if isinstance(params, dict):
            params = {**cast("dict[str, Any]", params)}
            if activity.name in _NESTS_STEP_REF:
                params |= params["step"]
            activity.params = params
        role = _get_role(activity)
        is_forward_call = role is Role.FORWARD and not activity.context.is_local
        step = parse_or_none(params, _payloads.ForwardInput if is_forward_call else _payloads.StepRef)
        if step and step.saga and step.seq:  # read-only steps have no position and no record
            activity.role = role
            self._steps_by_activity_id[activity.scheduled.activity_id] = step
        elif activity.id_parts and params is None and activity.context.is_local:
            # A quick step that failed has not recorded its saga.
            activity.role = role
        is_kept = activity.role is not None or activity.name.startswith("rescind.")
        if is_kept:
            self.activities.append(activity)
        return is_kept

    async def _add_local_activity(self, activity: SagaActivity) -> None:
        """Add a local activity. Its input is not in the history, so it is derived from the result or the ID."""
        name = activity.name
        activity_id = activity.scheduled.activity_id
        await self._decode_outcome(activity)
        # `is_of_step` returns None if it cannot tell, and such an activity may be a step's.
        if not _payloads.is_internal_activity(name) and await activity.is_of_step(self._converter) is False:
            return
        if name == _saga_activities.STORE_REPORT_LOCALLY_ACTIVITY.name and activity.has_succeeded:
            self._add(activity, activity.result)
        elif is_unkeyed_seal(activity.scheduled):
            self._add(activity, {"saga": str(SagaId(self.workflow_id, self.first_run_id))})
        elif _get_role(activity) is Role.UNDO:
            step = self._steps_by_activity_id.get(activity_id.rpartition("/undo")[0])
            self._add(activity, step.model_dump(include={*_payloads.StepRef.model_fields}) if step else None)
        else:
            result = parse_or_none(activity.result, _payloads.StepResult)
            step_input = result.order if result else None
            self._add(activity, step_input.model_dump() if step_input else None)

    async def _decode_outcome(self, activity: SagaActivity) -> None:
        if activity.failure is not None:
            await decode_failure_messages(activity.failure, self._converter)
        activity.result = await self.decode(activity.output, activity)

    async def decode(self, payloads: Sequence[Payload], activity: SagaActivity | None = None) -> Any:
        """Return the first value of an activity's or the workflow's payloads, or None if it has an unknown codec.

        No type is requested, so that a converter without Pydantic support can decode it too.

        A report gets an `EncryptionError` for a missing key. A repair, which is strict, gets `UnreadableHistoryError`
        for any unreadable payload of an activity that may be Rescind's. Every other error gives None.
        """
        converter = self._converter.with_context(activity.context) if activity else self._converter
        try:
            return next(iter(await converter.decode(payloads[:1])), None)
        except Exception as error:  # a custom codec may raise anything
            if not self._is_strict:
                if isinstance(error, EncryptionError):
                    raise
                if is_encrypted(payloads[0]) and not converter.payload_codec:
                    raise make_missing_key_error(payloads[0]) from None
            elif activity and _may_be_of_rescind(activity):
                raise UnreadableHistoryError(
                    f"The history of workflow {self.workflow_id!r} cannot be decoded: {error}. Nothing was repaired. "
                    "Run `rescind restored` with that application's codec or keys, or with --skip-unreadable."
                ) from error
            return None


def _may_be_of_rescind(activity: SagaActivity) -> bool:
    """Judge an activity whose payload is unreadable by its type and ID.

    An application's own activity may have an ID such as `order#42`. It counts too, because a repair must miss no step.
    """
    return activity.id_parts is not None or activity.name.startswith("rescind.")


def _get_role(activity: SagaActivity) -> Role | None:
    """Return the role that the activity has if it belongs to a step. An `undoable` call may choose any ID."""
    if activity.name in _ROLES_BY_NAME:
        return _ROLES_BY_NAME[activity.name]
    if "request" in activity.params and not activity.name.startswith("rescind."):
        return Role.FORWARD
    parts = activity.id_parts
    return _ROLES_BY_ACTION.get(parts["action"]) if parts else None


async def read_run(client: Client, workflow_id: str, run_id: str, *, is_strict: bool = False) -> RunHistory:
    """Read one run with the client's converter.

    Raises:
        UnreadableHistoryError: With `is_strict`, if a payload of Rescind's cannot be decoded.
        EncryptionError: Otherwise, if a key is missing.
        temporalio.service.RPCError: The run does not exist, or the server is unavailable.
    """
    converter = get_workflow_converter(client, workflow_id)
    run = RunHistory(converter, client.namespace, workflow_id, run_id, is_strict=is_strict)
    return await run.read(client.get_workflow_handle(workflow_id, run_id=run_id).fetch_history_events())


@dataclass(slots=True)
class HistoryStep:
    """A step's last known state. `saga` is empty for a quick step that failed, whose history lacks it."""

    saga: str
    report: StepReport


async def read_steps_from_history(handle: WorkflowHandle[Any, Any]) -> list[HistoryStep]:
    """Return the steps of one run in start order. It raises what `read_run` does."""
    client = get_handle_client(handle)
    run = RunHistory(
        get_workflow_converter(client, handle.id), client.namespace, handle.id, handle.run_id or ""
    )
    return await list_steps((await run.read(handle.fetch_history_events())).activities)


async def list_steps(activities: Iterable[SagaActivity]) -> list[HistoryStep]:
    """Fold the activities of a run, or of runs that continue one another, into their steps."""
    steps: dict[str, HistoryStep] = {}
    for activity in activities:
        step_id = _get_step_id(activity)
        if step_id is None:
            continue
        # A quick step that the history did not record appears first with its lookup.
        is_unrecorded = step_id not in steps and activity.role is Role.SETTLE
        if _starts_step(activity) or is_unrecorded:
            steps[step_id] = await _start_step(activity)
        step = steps.get(step_id)
        if step is None:
            continue
        if activity.role:
            changes = _get_report_changes(activity)
        elif step.report.state is RecordState.INTENDED:
            changes = _get_approval_changes(activity)
        else:
            continue
        step.report = StepReport.model_validate(dict(step.report) | changes)
    return list(steps.values())


def _get_step_id(activity: SagaActivity) -> str | None:
    """Return the activity's step with the prefix of its saga key, or None if it says nothing about a step."""
    if activity.params.get("seq"):
        return prefix_with_saga_key(activity.saga, activity.params["step"])
    # Without an input, only the activity's ID names the step.
    if activity.role is Role.UNDO or (activity.role and activity.reported_state in CLEARED_STATES):
        return activity.scheduled.activity_id.partition("/undo")[0]
    return None


def _starts_step(activity: SagaActivity) -> bool:
    """Return whether the activity is a step's call, or the approval request that precedes that call."""
    if activity.role is Role.FORWARD:
        return True
    # A request about a step that has failed past the pivot follows its call.
    return activity.name == REQUEST_APPROVAL_ACTIVITY.name and not activity.params.get("has_failed")


async def _start_step(activity: SagaActivity) -> HistoryStep:
    step = activity.params.get("step", activity.scheduled.activity_id)
    tool = activity.params.get("tool", activity.name)
    label = await activity.run.decode([activity.event.user_metadata.summary], activity)
    summary = label or format_tool_name(tool)
    return HistoryStep(
        activity.saga, StepReport(step=step, tool=tool, summary=summary, state=RecordState.INTENDED)
    )


def _get_approval_changes(activity: SagaActivity) -> dict[str, Any]:
    """Mark a step as absent if its request was rejected or has expired. Only then does the status have a reason."""
    status = parse_or_none(activity.result, ApprovalStatus) if activity.name in APPROVAL_ACTIVITIES else None
    return {"state": RecordState.ABSENT, "error": status.why} if status and status.why else {}


def _get_report_changes(activity: SagaActivity) -> dict[str, Any]:
    """Return the fields of its step's `StepReport` that an activity with a role changes."""
    role = activity.role
    state = activity.reported_state
    is_undo = role in (Role.UNDO, Role.MARK_STUCK)
    if activity.failure is not None:
        return _get_failure_changes(activity, activity.failure, is_undo=is_undo)
    if state is None:
        return {"state": RecordState.UNDOING} if is_undo else {}
    if role is Role.UNDO:
        return {"state": state, "restoration": parse_or_none(activity.result, Restoration)}
    if role in (Role.FORWARD, Role.SETTLE):
        result = _payloads.StepResult.model_validate(activity.result)
        return {
            "state": state,
            "result": result.result,
            "changed": result.changed,
            "recovered_by_lookup": result.recovered,
            "undone_by": result.undone_by,
            "has_possible_duplicate": read_possible_duplicate(result),
        }
    return {"state": state}


def _get_failure_changes(activity: SagaActivity, failure: Failure, *, is_undo: bool) -> dict[str, Any]:
    if activity.role is Role.FORWARD:
        state = RecordState.ABSENT if activity.reported_state in CLEARED_STATES else RecordState.INTENDED
    elif activity.context.is_local:  # the step's undo is repeated as a regular activity
        return {}
    elif failure.application_failure_info.type == _payloads.EFFECT_REMAINS_FAILURE_TYPE:
        return {"state": RecordState.UNDOING}  # the workflow has postponed its verification
    else:
        state = RecordState.STUCK if is_undo else RecordState.IN_DOUBT
    return {"state": state, "error": root_failure_message(failure)}


def root_failure_message(failure: Failure) -> str:
    """Return the message of the root cause, which is usually the provider's."""
    while failure.HasField("cause"):
        failure = failure.cause
    return failure.message

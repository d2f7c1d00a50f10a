"""Folds the calls in workflow histories into the steps of a report, for a caller that has no ledger."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from temporalio.api.failure.v1 import Failure
from temporalio.client import WorkflowHandle

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.encryption._config import get_workflow_converter
from rescind._core.protocol._keys import prefix_with_saga_key
from rescind._core.protocol._payloads import EFFECT_REMAINS_FAILURE_TYPE
from rescind._core.protocol._report import StepReport, read_possible_duplicate
from rescind._core.protocol._states import CLEARED_STATES, RecordState
from rescind._core.temporal_reads._history_call import (
    APPROVAL_ACTIVITIES,
    APPROVAL_REQUESTS,
    HistoryCall,
    Role,
)
from rescind._core.temporal_reads._run_events import root_failure_message
from rescind._core.temporal_reads._run_history import RunHistory
from rescind._temporal_compat import get_handle_client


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
    return await list_steps([await run.read(handle.fetch_history_events())])


async def list_steps(runs: Iterable[RunHistory]) -> list[HistoryStep]:
    """Fold the calls of a run, or of runs that continue one another, into their steps."""
    steps: dict[str, HistoryStep] = {}
    calls = [(run, call) for run in runs for call in run.calls]
    for run, activity in calls:
        step_id = _get_step_id(activity)
        if step_id is None:
            continue
        # A quick step that the history did not record appears first with its lookup.
        is_unrecorded = step_id not in steps and activity.role is Role.SETTLE
        if _starts_step(activity) or is_unrecorded:
            steps[step_id] = await _start_step(run, activity)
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


def _get_step_id(activity: HistoryCall) -> str | None:
    """Return the activity's step with the prefix of its saga key, or None if it says nothing about a step."""
    if activity.step and activity.step.seq:
        return prefix_with_saga_key(activity.saga, activity.step.step)
    # Without an input, only the activity's ID names the step.
    if activity.role is Role.UNDO or (activity.role and activity.reported_state in CLEARED_STATES):
        return activity.scheduled.activity_id.partition("/undo")[0]
    return None


def _starts_step(activity: HistoryCall) -> bool:
    """Return whether the activity is a step's call, or the approval request that precedes that call."""
    if activity.role is Role.FORWARD:
        return True
    # A request about a step that has failed past the pivot follows its call.
    request = activity.read_input(*APPROVAL_REQUESTS)
    return request is not None and not request.has_failed


async def _start_step(run: RunHistory, activity: HistoryCall) -> HistoryStep:
    step = activity.step.step if activity.step else activity.scheduled.activity_id
    tool = activity.step.tool if activity.step else activity.name
    label = await run.decode([activity.event.user_metadata.summary], activity)
    summary = str(label or format_tool_name(tool))
    return HistoryStep(
        activity.saga, StepReport(step=step, tool=tool, summary=summary, state=RecordState.INTENDED)
    )


def _get_approval_changes(activity: HistoryCall) -> dict[str, Any]:
    """Mark a step as absent if its request was rejected or has expired. Only then does the status have a reason."""
    status = activity.read_result(*APPROVAL_ACTIVITIES)
    return {"state": RecordState.ABSENT, "error": status.why} if status and status.why else {}


def _get_report_changes(activity: HistoryCall) -> dict[str, Any]:
    """Return the fields of its step's `StepReport` that an activity with a role changes."""
    role = activity.role
    state = activity.reported_state
    is_undo = role in (Role.UNDO, Role.MARK_STUCK)
    if activity.failure is not None:
        return _get_failure_changes(activity, activity.failure, is_undo=is_undo)
    if state is None:
        return {"state": RecordState.UNDOING} if is_undo else {}
    if role is Role.UNDO:
        return {"state": state, "restoration": activity.restoration}
    result = activity.step_result
    if result and role in (Role.FORWARD, Role.SETTLE):
        return {
            "state": state,
            "result": result.result,
            "changed": result.changed,
            "recovered_by_lookup": result.recovered,
            "undone_by": result.undone_by,
            "has_possible_duplicate": read_possible_duplicate(result),
        }
    return {"state": state}


def _get_failure_changes(activity: HistoryCall, failure: Failure, *, is_undo: bool) -> dict[str, Any]:
    if activity.role is Role.FORWARD:
        state = RecordState.ABSENT if activity.reported_state in CLEARED_STATES else RecordState.INTENDED
    elif activity.is_local:  # the step's undo is repeated as a regular activity
        return {}
    elif failure.application_failure_info.type == EFFECT_REMAINS_FAILURE_TYPE:
        return {"state": RecordState.UNDOING}  # the workflow has postponed its verification
    else:
        state = RecordState.STUCK if is_undo else RecordState.IN_DOUBT
    return {"state": state, "error": root_failure_message(failure)}

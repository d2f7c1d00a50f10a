"""Starts the forward, settle, undo and seal activities. Their IDs are stored in histories and must not change."""

from __future__ import annotations

from datetime import timedelta

from temporalio.common import RetryPolicy
from temporalio.workflow import ActivityHandle

from rescind.contract._catalogue import AnyTool, get_activity_names
from rescind.contract._models import Restoration
from rescind.protocol._activity_spec import UNLIMITED_RETRY_POLICY, ResultT, choose_heartbeat_timeout
from rescind.protocol._payloads import (
    FinalStepTable,
    ForwardInput,
    SealInput,
    StepRef,
    StepResult,
    UndoInput,
    UndoSpec,
)
from rescind.protocol._saga_activities import SEAL_ACTIVITY_NAME
from rescind.protocol._step_record import Record
from rescind.saga._start_activity import start_saga_activity


def start_forward_activity(
    tool: AnyTool, record: Record, params: ForwardInput, *, local: bool = False
) -> ActivityHandle[StepResult]:
    """Start a step. The ledger counts the attempts, so that a ledger outage consumes none."""
    return start_saga_activity(
        get_activity_names(tool)["forward"],
        params,
        StepResult,
        record.step,
        record.summary,
        start_to_close=tool.start_to_close,
        retries=tool.retries.policy(bounded=False),
        local=local,
        heartbeat_timeout=choose_heartbeat_timeout(tool.start_to_close),
    )


def start_read_only_activity(tool: AnyTool, params: ForwardInput, summary: str) -> ActivityHandle[StepResult]:
    """Start a read-only step. It is not in the ledger, so the worker counts the attempts."""
    return start_saga_activity(
        get_activity_names(tool)["forward"],
        params,
        StepResult,
        params.step,
        summary,
        start_to_close=tool.start_to_close,
        retries=tool.retries.policy(bounded=False),
        wait_for_cancellation=False,
        heartbeat_timeout=choose_heartbeat_timeout(tool.start_to_close),
    )


def start_settle_activity(
    record: Record, reversal: UndoSpec, params: StepRef, number: int, queue: str | None
) -> ActivityHandle[StepResult]:
    """Start the activity that determines whether a step took effect."""
    activity_id, summary = f"{record.step}/settle-{number}", f"determine outcome: {record.summary}"
    return start_activity_with_undo_options(
        reversal.settle, params, StepResult, activity_id, summary, reversal=reversal, queue=queue
    )


def start_undo_activity(
    record: Record, reversal: UndoSpec, params: UndoInput, queue: str | None, *, local: bool = False
) -> ActivityHandle[Restoration]:
    """Start a step's compensation. The ledger counts the attempts."""
    suffix = f"-{record.undoings}" if record.undoings > 1 else ""
    activity_id, summary = f"{record.step}/undo{suffix}", f"undo: {record.summary}"
    name = str(reversal.compensate)
    return start_activity_with_undo_options(
        name, params, Restoration, activity_id, summary, reversal=reversal, queue=queue, local=local
    )


def start_activity_with_undo_options(
    name: str,
    params: StepRef,
    result_type: type[ResultT],
    activity_id: str,
    summary: str,
    *,
    reversal: UndoSpec,
    queue: str | None,
    timeout_factor: int = 1,
    local: bool = False,
) -> ActivityHandle[ResultT]:
    """Start a tool's activity with the timeout, backoff and task queue stored in a step record."""
    timeout = timedelta(seconds=timeout_factor * reversal.start_to_close)
    return start_saga_activity(
        name,
        params,
        result_type,
        activity_id,
        summary,
        start_to_close=timeout,
        retries=RetryPolicy(
            initial_interval=timedelta(seconds=reversal.first_wait),
            maximum_interval=timedelta(seconds=reversal.longest_wait),
        ),
        local=local,
        task_queue=reversal.queue or queue,
        schedule_to_start_timeout=timedelta(seconds=reversal.schedule_to_start or 0) or None,
        heartbeat_timeout=choose_heartbeat_timeout(timeout),
    )


def start_seal_activity(params: SealInput, summary: str) -> ActivityHandle[FinalStepTable]:
    """Run the seal as a local activity: one event, in the workflow task that completes the workflow."""
    timeout = timedelta(seconds=10)
    return start_saga_activity(
        SEAL_ACTIVITY_NAME,
        params,
        FinalStepTable,
        "seal",
        summary,
        start_to_close=timeout,
        retries=UNLIMITED_RETRY_POLICY,
        local=True,
    )

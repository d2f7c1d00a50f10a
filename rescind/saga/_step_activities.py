"""Starts the forward, settle, undo and seal activities. Their IDs are stored in histories and must not change."""

from __future__ import annotations

from datetime import timedelta

from temporalio.common import RetryPolicy
from temporalio.workflow import ActivityHandle

from rescind.contract._catalogue import AnyTool, activity_names
from rescind.contract._models import Restoration
from rescind.protocol._activity_spec import PATIENT, Told, heartbeat_timeout
from rescind.protocol._messages import (
    EffectOrder,
    FinalTable,
    ForwardOrder,
    Reversal,
    SealOrder,
    StepAnswer,
    UndoOrder,
)
from rescind.protocol._saga_activities import SEAL
from rescind.protocol._step_record import Record
from rescind.saga._start_activity import start


def forward(
    tool: AnyTool, record: Record, params: ForwardOrder, *, local: bool = False
) -> ActivityHandle[StepAnswer]:
    """Start a step. The ledger counts the attempts, so that a ledger outage consumes none."""
    return start(
        activity_names(tool)["forward"],
        params,
        StepAnswer,
        record.step,
        record.summary,
        within=tool.start_to_close,
        retries=tool.retries.policy(bounded=False),
        local=local,
        heartbeat_timeout=heartbeat_timeout(tool.start_to_close),
    )


def read(tool: AnyTool, params: ForwardOrder, summary: str) -> ActivityHandle[StepAnswer]:
    """Start a read-only step. It is not in the ledger, so the worker counts the attempts."""
    return start(
        activity_names(tool)["forward"],
        params,
        StepAnswer,
        params.step,
        summary,
        within=tool.start_to_close,
        retries=tool.retries.policy(bounded=False),
        is_waited_for=False,
        heartbeat_timeout=heartbeat_timeout(tool.start_to_close),
    )


def settle(
    record: Record, reversal: Reversal, params: EffectOrder, number: int, queue: str | None
) -> ActivityHandle[StepAnswer]:
    """Start the activity that determines whether a step took effect."""
    activity_id, summary = f"{record.step}/settle-{number}", f"determine outcome: {record.summary}"
    return by_record(
        reversal.settle, params, StepAnswer, activity_id, summary, reversal=reversal, queue=queue
    )


def undo(
    record: Record, reversal: Reversal, params: UndoOrder, queue: str | None, *, local: bool = False
) -> ActivityHandle[Restoration]:
    """Start a step's compensation. The ledger counts the attempts."""
    suffix = f"-{record.undoings}" if record.undoings > 1 else ""
    activity_id, summary = f"{record.step}/undo{suffix}", f"undo: {record.summary}"
    name = str(reversal.compensate)
    return by_record(
        name, params, Restoration, activity_id, summary, reversal=reversal, queue=queue, local=local
    )


def by_record(
    name: str,
    params: EffectOrder,
    result_type: type[Told],
    activity_id: str,
    summary: str,
    *,
    reversal: Reversal,
    queue: str | None,
    times: int = 1,
    local: bool = False,
) -> ActivityHandle[Told]:
    """Start a tool's activity with the timeout, backoff and task queue stored in a step record."""
    timeout = timedelta(seconds=times * reversal.start_to_close)
    return start(
        name,
        params,
        result_type,
        activity_id,
        summary,
        within=timeout,
        retries=RetryPolicy(
            initial_interval=timedelta(seconds=reversal.first_wait),
            maximum_interval=timedelta(seconds=reversal.longest_wait),
        ),
        local=local,
        task_queue=reversal.queue or queue,
        heartbeat_timeout=heartbeat_timeout(timeout),
    )


def seal(params: SealOrder, summary: str) -> ActivityHandle[FinalTable]:
    """Run the seal as a local activity: one event, in the workflow task that completes the workflow."""
    timeout = timedelta(seconds=10)
    return start(SEAL, params, FinalTable, "seal", summary, within=timeout, retries=PATIENT, local=True)

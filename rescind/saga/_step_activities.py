"""How a saga's activities are scheduled: ids from the key, summaries in words, cancellation that waits."""

from __future__ import annotations

from datetime import timedelta
from typing import TypeVar

from temporalio.common import RetryPolicy
from temporalio.workflow import ActivityHandle

from rescind.contract._catalogue import AnyTool, activity_names
from rescind.contract._models import Restoration
from rescind.protocol._activity_spec import PATIENT, heartbeat_timeout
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

Told = TypeVar("Told")


def forward(
    tool: AnyTool, record: Record, order: ForwardOrder, *, here: bool = False
) -> ActivityHandle[StepAnswer]:
    """Schedule a step. Its attempts are counted in the ledger, so that an outage of ours uses up none."""
    return start(
        activity_names(tool)["forward"],
        order,
        StepAnswer,
        record.step,
        record.summary,
        within=tool.start_to_close,
        retries=tool.retries.policy(bounded=False),
        here=here,
        heartbeat_timeout=heartbeat_timeout(tool.start_to_close),
    )


def read(tool: AnyTool, order: ForwardOrder, summary: str) -> ActivityHandle[StepAnswer]:
    """Schedule a read-only tool, which enters neither the stack nor the ledger; its worker counts the attempts."""
    return start(
        activity_names(tool)["forward"],
        order,
        StepAnswer,
        order.step,
        summary,
        within=tool.start_to_close,
        retries=tool.retries.policy(bounded=False),
        is_waited_for=False,
        heartbeat_timeout=heartbeat_timeout(tool.start_to_close),
    )


def settle(
    record: Record, reversal: Reversal, order: EffectOrder, number: int, queue: str | None
) -> ActivityHandle[StepAnswer]:
    """Schedule the settling of a step of which it is not known whether it took effect."""
    activity_id, words = f"{record.step}/settle-{number}", f"did it happen? {record.summary}"
    return by_record(reversal.settle, order, StepAnswer, activity_id, words, reversal=reversal, queue=queue)


def undo(
    record: Record, reversal: Reversal, order: UndoOrder, queue: str | None, *, here: bool = False
) -> ActivityHandle[Restoration]:
    """Schedule the undo of a step; its tries are counted in the ledger."""
    again = f"-{record.undoings}" if record.undoings > 1 else ""
    activity_id, words = f"{record.step}/undo{again}", f"undo: {record.summary}"
    name = str(reversal.compensate)
    return by_record(name, order, Restoration, activity_id, words, reversal=reversal, queue=queue, here=here)


def by_record(
    name: str,
    order: EffectOrder,
    answer: type[Told],
    activity_id: str,
    words: str,
    *,
    reversal: Reversal,
    queue: str | None,
    times: int = 1,
    here: bool = False,
) -> ActivityHandle[Told]:
    """Schedule a tool's activity where only its record is at hand; an attempt may take so many times its time."""
    within = timedelta(seconds=times * reversal.start_to_close)
    return start(
        name,
        order,
        answer,
        activity_id,
        words,
        within=within,
        retries=RetryPolicy(
            initial_interval=timedelta(seconds=reversal.first_wait),
            maximum_interval=timedelta(seconds=reversal.longest_wait),
        ),
        here=here,
        task_queue=reversal.queue or queue,
        heartbeat_timeout=heartbeat_timeout(within),
    )


def seal(order: SealOrder, summary: str) -> ActivityHandle[FinalTable]:
    """Run the seal as a local activity: one event, in the workflow task that completes the workflow."""
    within = timedelta(seconds=10)
    return start(SEAL, order, FinalTable, "seal", summary, within=within, retries=PATIENT, here=True)

"""Follows a remote call that its workflow has cancelled, until the workflow's history shows its end.

Cancelling only asks the other service to stop. The workflow no longer awaits the call, but Temporal still records how
it ends, for example that a webhook has completed it. Reading that in an activity leaves the workflow's commands as they
were, so it works for every cancellation type, and for the calls of any history.
"""

import math
from contextlib import suppress
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_json
from temporalio import activity
from temporalio.api.enums.v1 import TimeoutType
from temporalio.common import RawValue
from temporalio.converter import ActivitySerializationContext

from rescind._core._timings import TIMINGS
from rescind._core.adapters._encoding import encode_value, get_payload_converter
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.ledger._errors import TakenOver
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES
from rescind._core.protocol._remote_calls import FinishRemoteInput
from rescind._core.worker.remote._call_events import CALL_ENDINGS, fetch_call_events, is_first_attempt
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._failures import call_not_ended_error
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence._classification import AttemptOutcome


async def follow_cancelled_call(runtime: WorkerRuntime, params: FinishRemoteInput) -> FinishRemoteInput:
    """Return what to record about a remote call: `params` itself, unless the workflow has cancelled the call.

    A cancelled call is recorded as applied if this run's history shows a readable result before the call's time is up.
    Otherwise its outcome stays unknown, and `seconds` says for how much longer it can take effect.

    Raises:
        ApplicationError: Type `CallNotEnded`, which makes Temporal repeat the activity.
    """
    info = activity.info()
    address = runtime.effect_address(params.step)
    declared = REMOTE_DECLARATIONS.get(params.step.tool)
    if not (declared and params.cancelled_call):
        return params
    # After a reset, this history does not show what became of the call that the earlier run sent.
    if params.begun_by != info.workflow_run_id:
        return params
    tool = declared.tool
    waited = (info.started_time - info.scheduled_time).total_seconds()
    left = params.seconds
    if await runtime.ledger.fetch_step(address):  # a fence would take a lost record for an absent step
        with suppress(TakenOver):
            fenced = await runtime.steps.fence(address)
            left = max(0, min(left - waited, fenced.wait))
    events = await fetch_call_events(params.cancelled_call, params.sent_after_event_id) if left else {}
    if "completed" in events:
        with suppress(Exception):  # without the result, the lookup decides
            result = await _decode_result(events, declared.name)
            if len(to_json(result)) <= MAX_PAYLOAD_BYTES:
                delay = tool.late_for if is_first_attempt(events) else tool.provider_delay
                applied = {"outcome": AttemptOutcome.APPLIED, "result": result, "error": None}
                return params.model_copy(update=applied | {"seconds": delay.total_seconds()})
    # A call that was cancelled in the workflow task that made it has no events, because it was never sent.
    if not events or events.keys() & CALL_ENDINGS:
        left = min(left, _bound_remaining_seconds(events) + tool.late_for.total_seconds())
    elif tool.lookup or tool.undo_if_unsure or waited < TIMINGS.max_in_flight_wait_seconds:
        # The call is still running. A step that only an operator could settle waits for a limited time.
        raise call_not_ended_error(
            f"the cancelled call {declared.name} with the ID {params.cancelled_call}", left
        )
    return params.model_copy(update={"seconds": left})


def _bound_remaining_seconds(events: dict[str, Any]) -> float:
    """Return for how long an attempt may still run after the history shows the end of its call.

    A missed heartbeat ends an attempt for Temporal, but does not stop its code. The history shows only the last
    attempt, so any retried call with a heartbeat timeout may have left such an attempt running.
    """
    scheduled = events.get("scheduled")
    timed_out = events.get("timed_out")
    if scheduled is None or not hasattr(scheduled, "heartbeat_timeout"):
        return math.inf if timed_out else 0  # a timeout does not stop a Nexus handler
    has_missed_heartbeat = (
        timed_out
        and timed_out.failure.timeout_failure_info.timeout_type == TimeoutType.TIMEOUT_TYPE_HEARTBEAT
    )
    is_only_attempt = is_first_attempt(events) or scheduled.retry_policy.maximum_attempts == 1
    may_have_missed_earlier = scheduled.heartbeat_timeout.ToNanoseconds() and not is_only_attempt
    if has_missed_heartbeat or may_have_missed_earlier:
        seconds = float(scheduled.start_to_close_timeout.ToTimedelta().total_seconds())
        return seconds or math.inf  # 0 means that no timeout is set
    return 0


async def _decode_result(events: dict[str, Any], name: str) -> JsonValue:
    """Return the call's result in the form in which its workflow would have recorded it."""
    info = activity.info()
    converter = get_client().data_converter
    scheduled = events["scheduled"]
    result = events["completed"].result
    if hasattr(scheduled, "activity_id"):
        context = ActivitySerializationContext(
            namespace=info.namespace,
            workflow_id=info.workflow_id,
            workflow_type=info.workflow_type,
            activity_type=name,
            activity_id=scheduled.activity_id,
            activity_task_queue=scheduled.task_queue.name,
            is_local=False,
        )
        converter = converter.with_context(context)
    payloads = getattr(result, "payloads", [result])  # a Nexus operation returns a single payload
    values = await converter.decode(payloads, [RawValue])
    return encode_value(next(iter(values), None), get_payload_converter())

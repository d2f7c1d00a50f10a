"""Starts regular and local activities with Rescind's IDs, summaries and cancellation behaviour."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, RetryState
from temporalio.workflow import ActivityCancellationType, ActivityHandle

from rescind.protocol._activity_spec import (
    ActivitySpec,
    InputT,
    ResultT,
    choose_heartbeat_timeout,
    truncate_summary,
)
from rescind.protocol._keys import prefix_with_saga_key, shorten_activity_id
from rescind.protocol._payloads import SagaRef

_LOCAL_RETRY_THRESHOLD = timedelta(seconds=1)
"""A longer retry backoff uses a timer, which ends the workflow task."""

SHORT_IDS_PATCH = "rescind-short-ids"
"""Older runs may have IDs over 255 bytes in their history, and must keep them on replay."""


def make_activity_id(full_id: str) -> str:
    """Return the activity ID, shortened unless the run predates short IDs."""
    short_id = shorten_activity_id(full_id)
    return short_id if short_id == full_id or workflow.patched(SHORT_IDS_PATCH) else full_id


def start_saga_activity(
    name: str,
    params: object,
    result_type: type[ResultT] | None,
    activity_id: str | None,
    summary: str,
    *,
    start_to_close: timedelta,
    retries: RetryPolicy,
    local: bool = False,
    wait_for_cancellation: bool = True,
    **regular_options: Any,
) -> ActivityHandle[ResultT]:
    """Start a regular or local activity. `regular_options` are ignored for a local one."""
    if isinstance(params, SagaRef):  # concurrent keyed sagas share one workflow
        activity_id = activity_id and prefix_with_saga_key(params.saga, activity_id)
        summary = prefix_with_saga_key(params.saga, summary)
    wait = ActivityCancellationType.WAIT_CANCELLATION_COMPLETED
    options: dict[str, Any] = {
        "result_type": result_type,
        "activity_id": activity_id and make_activity_id(activity_id),
        "summary": truncate_summary(summary),
        "start_to_close_timeout": start_to_close,
        "retry_policy": retries,
        "cancellation_type": wait if wait_for_cancellation else ActivityCancellationType.TRY_CANCEL,
    }
    if local:
        return workflow.start_local_activity(
            name, params, local_retry_threshold=_LOCAL_RETRY_THRESHOLD, **options
        )
    return workflow.start_activity(name, params, **options, **regular_options)


def make_activity_error(name: str, message: str, state: RetryState) -> ActivityError:
    """Build an `ActivityError` for cases in which the SDK raises another error or none."""
    return ActivityError(
        message,
        scheduled_event_id=0,
        started_event_id=0,
        identity="",
        activity_type=name,
        activity_id="",
        retry_state=state,
    )


def start_internal_activity(
    spec: ActivitySpec[InputT, ResultT],
    params: InputT,
    activity_id: str | None,
    summary: str,
    *,
    queue: str | None = None,
    start_to_close: timedelta | None = None,
    local: bool = False,
    **options: Any,
) -> ActivityHandle[ResultT]:
    """Start an internal activity from its spec. `queue` defaults to the workflow's task queue."""
    start_to_close = start_to_close or spec.start_to_close
    return start_saga_activity(
        spec.name,
        params,
        spec.result_type,
        activity_id,
        summary,
        start_to_close=start_to_close,
        retries=spec.retry_policy,
        local=local,
        wait_for_cancellation=spec.wait_for_cancellation,
        task_queue=queue,
        heartbeat_timeout=choose_heartbeat_timeout(start_to_close) if spec.heartbeats else None,
        **options,
    )

"""Starts regular and local activities with Rescind's IDs, summaries and cancellation behaviour."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, RetryState
from temporalio.workflow import ActivityCancellationType, ActivityHandle

from rescind.protocol._activity_spec import Asked, Errand, Told, heartbeat_timeout, short
from rescind.protocol._keys import fitting_activity_id

_LONG_WAIT = timedelta(seconds=1)
"""A longer retry backoff uses a timer, which ends the workflow task."""

SHORT_IDS = "rescind-short-ids"
"""Older runs may have IDs over 255 bytes in their history, and must keep them on replay."""


def id_of_activity(full_id: str) -> str:
    """Return the activity ID, shortened unless the run predates short IDs."""
    short_id = fitting_activity_id(full_id)
    return short_id if short_id == full_id or workflow.patched(SHORT_IDS) else full_id


def start(
    name: str,
    params: object,
    result_type: type[Told] | None,
    activity_id: str | None,
    summary: str,
    *,
    within: timedelta,
    retries: RetryPolicy,
    local: bool = False,
    is_waited_for: bool = True,
    **regular_options: Any,
) -> ActivityHandle[Told]:
    """Start a regular or local activity. `regular_options` are ignored for a local one."""
    wait = ActivityCancellationType.WAIT_CANCELLATION_COMPLETED
    options: dict[str, Any] = {
        "result_type": result_type,
        "activity_id": activity_id and id_of_activity(activity_id),
        "summary": short(summary),
        "start_to_close_timeout": within,
        "retry_policy": retries,
        "cancellation_type": wait if is_waited_for else ActivityCancellationType.TRY_CANCEL,
    }
    if local:
        return workflow.start_local_activity(name, params, local_retry_threshold=_LONG_WAIT, **options)
    return workflow.start_activity(name, params, **options, **regular_options)


def activity_error(name: str, message: str, state: RetryState) -> ActivityError:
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


def start_errand(
    spec: Errand[Asked, Told],
    params: Asked,
    activity_id: str | None,
    summary: str,
    *,
    queue: str | None = None,
    within: timedelta | None = None,
    local: bool = False,
    **options: Any,
) -> ActivityHandle[Told]:
    """Start an internal activity from its spec. `queue` defaults to the workflow's task queue."""
    within = within or spec.within
    return start(
        spec.name,
        params,
        spec.answer,
        activity_id,
        summary,
        within=within,
        retries=spec.tries,
        local=local,
        is_waited_for=spec.is_waited_for,
        task_queue=queue,
        heartbeat_timeout=heartbeat_timeout(within) if spec.beats else None,
        **options,
    )

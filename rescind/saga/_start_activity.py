"""How a saga's activities are scheduled from a workflow, and Rescind's own ones."""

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
"""A wait between two attempts that is longer ends the workflow task in which they are made."""


SHORT_IDS = "rescind-short-ids"
"""Patches the runs that have used ids of more than 255 bytes: their server takes them, and their history has them."""


def id_of_activity(whole: str) -> str:
    """The id under which an activity for a step is scheduled."""
    fitting = fitting_activity_id(whole)
    return fitting if fitting == whole or workflow.patched(SHORT_IDS) else whole


def start(
    name: str,
    order: object,
    answer: type[Told] | None,
    activity_id: str | None,
    words: str,
    *,
    within: timedelta,
    retries: RetryPolicy,
    here: bool = False,
    is_waited_for: bool = True,
    **elsewhere: Any,
) -> ActivityHandle[Told]:
    """Schedule an activity: `here`, in the workflow task, or on a queue, with the options that only such a one has."""
    waits = ActivityCancellationType.WAIT_CANCELLATION_COMPLETED
    options: dict[str, Any] = {
        "result_type": answer,
        "activity_id": activity_id and id_of_activity(activity_id),
        "summary": short(words),
        "start_to_close_timeout": within,
        "retry_policy": retries,
        "cancellation_type": waits if is_waited_for else ActivityCancellationType.TRY_CANCEL,
    }
    if here:
        return workflow.start_local_activity(name, order, local_retry_threshold=_LONG_WAIT, **options)
    return workflow.start_activity(name, order, **options, **elsewhere)


def activity_error(name: str, words: str, state: RetryState) -> ActivityError:
    """The error that a workflow gets of an activity, where Temporal itself raises another one or none."""
    return ActivityError(
        words,
        scheduled_event_id=0,
        started_event_id=0,
        identity="",
        activity_type=name,
        activity_id="",
        retry_state=state,
    )


def start_errand(
    errand: Errand[Asked, Told],
    order: Asked,
    activity_id: str | None,
    words: str,
    *,
    queue: str | None = None,
    within: timedelta | None = None,
    here: bool = False,
    **options: Any,
) -> ActivityHandle[Told]:
    """Schedule one of them, on a queue, on the workflow's own, or `here`, in the workflow task."""
    within = within or errand.within
    return start(
        errand.name,
        order,
        errand.answer,
        activity_id,
        words,
        within=within,
        retries=errand.tries,
        here=here,
        is_waited_for=errand.is_waited_for,
        task_queue=queue,
        heartbeat_timeout=heartbeat_timeout(within) if errand.beats else None,
        **options,
    )

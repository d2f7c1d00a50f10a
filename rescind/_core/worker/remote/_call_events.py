"""Finds a remote call, which is an activity or a Nexus operation, in the history of the current workflow run."""

from typing import Any

from temporalio import activity

from rescind._core.protocol._remote_calls import STEP_KEY_HEADER
from rescind._core.worker.runtime._attempt import get_client

CALL_ENDINGS = frozenset({"completed", "failed", "canceled", "timed_out"})


async def fetch_call_events(
    call_id: str | None = None, after: int = 0, *, started_event_id: int = 0
) -> dict[str, Any]:
    """Return the attributes of a call's events, by names such as `scheduled` and `timed_out`.

    Args:
        call_id: The call's activity ID or Nexus key.
        after: The ID of an event that precedes the call's events.
        started_event_id: Pass this instead of `call_id` to get only the event with this ID.
    """
    info = activity.info()
    events = dict[str, Any]()
    scheduled_id = None
    handle = get_client().get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id)
    async for event in handle.fetch_history_events():
        field = event.WhichOneof("attributes") or ""
        attributes: Any = getattr(event, field, None)
        name = _shorten_event_name(field)
        if event.event_id == started_event_id:
            return {name: attributes}
        if scheduled_id is None:  # the call has not been found yet
            is_candidate = name == "scheduled" and event.event_id > after
            if call_id and is_candidate and _read_call_id(attributes) == call_id:
                scheduled_id = event.event_id
                events[name] = attributes
        elif getattr(attributes, "scheduled_event_id", 0) == scheduled_id:
            events[name] = attributes
            if name in CALL_ENDINGS:
                break
    return events


def _shorten_event_name(field: str) -> str:
    """Give the events of activities and Nexus operations the same names, such as `scheduled`."""
    name = field.removeprefix("activity_task_").removeprefix("nexus_operation_")
    return name.removesuffix("_event_attributes")


def _read_call_id(scheduled: Any) -> object:
    """Return the ID of a scheduled activity, or the step's key in the header of a Nexus operation."""
    return getattr(scheduled, "activity_id", None) or scheduled.nexus_header.get(STEP_KEY_HEADER)


def is_first_attempt(events: dict[str, Any]) -> bool:
    """Return whether the call ended with its first attempt. Temporal records no attempt of a Nexus operation."""
    return getattr(events.get("started"), "attempt", 0) == 1

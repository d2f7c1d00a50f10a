"""Finds a remote call, which is an activity or a Nexus operation, in the history of the current workflow run."""

from typing import Any

from temporalio import activity

from rescind._core.protocol._remote_calls import STEP_KEY_HEADER
from rescind._core.worker._attempt import get_client

CALL_ENDINGS = frozenset({"completed", "failed", "canceled", "timed_out"})


async def fetch_call_events(
    call_id: str | None = None, after: int = 0, *, started_event_id: int = 0
) -> dict[str, Any]:
    """Return the attributes of a call's events, by names such as `scheduled` and `timed_out`.

    Name the call by its activity ID or Nexus key and an earlier event. `started_event_id` selects only that event.
    """
    info = activity.info()
    events = dict[str, Any]()
    scheduled_id = None
    handle = get_client().get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id)
    async for event in handle.fetch_history_events():
        field = event.WhichOneof("attributes") or ""
        attributes: Any = getattr(event, field, None)
        name = (
            field.removeprefix("activity_task_")
            .removeprefix("nexus_operation_")
            .removesuffix("_event_attributes")
        )
        if event.event_id == started_event_id:
            return {name: attributes}
        if call_id and name == "scheduled" and not scheduled_id and event.event_id > after:
            if call_id == (
                getattr(attributes, "activity_id", None) or attributes.nexus_header.get(STEP_KEY_HEADER)
            ):
                scheduled_id = event.event_id
                events[name] = attributes
        elif getattr(attributes, "scheduled_event_id", 0) == scheduled_id:
            events[name] = attributes
            if name in CALL_ENDINGS:
                break
    return events


def is_first_attempt(events: dict[str, Any]) -> bool:
    """Return whether the call ended with its first attempt. Temporal records no attempt of a Nexus operation."""
    return getattr(events.get("started"), "attempt", 0) == 1

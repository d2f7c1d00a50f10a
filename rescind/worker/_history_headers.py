"""Reads a step's headers from its workflow's history, so that the ledger need not store credentials."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.common import HeaderCodecBehavior
from temporalio.converter import ActivitySerializationContext
from temporalio.service import RPCError, RPCStatusCode

from rescind.protocol._origin import StepOrigin
from rescind.worker._heartbeats import auto_heartbeat

_MAX_CACHED_RUNS = 32
_TIMESTAMP_PRECISION = timedelta(milliseconds=1)


@dataclass(frozen=True, slots=True)
class _ScheduledActivity:
    time: datetime
    activity_type: str
    headers: dict[str, bytes]  # a `Payload` would keep its whole history page in memory


class HistoryHeaders:
    """Caches the activity headers of recent runs, so that an unwind reads its history once."""

    def __init__(self) -> None:
        self._runs: dict[str, dict[str, list[_ScheduledActivity]]] = {}

    async def fetch(self, origin: StepOrigin) -> Mapping[str, Payload]:
        """Return the step's headers. There are none for a local activity, or once the history is deleted."""
        time = origin.scheduled_at
        if time is None:
            return {}
        run = self._runs.pop(origin.run_id, {})
        if all(abs(event.time - time) > _TIMESTAMP_PRECISION for event in run.get(origin.activity_id, ())):
            with auto_heartbeat():
                run = await _read_scheduled_activities(origin)
        self._runs[origin.run_id] = run
        if len(self._runs) > _MAX_CACHED_RUNS:
            del self._runs[next(iter(self._runs))]
        events = run.get(origin.activity_id)  # a workflow may reuse an ID
        return await _decode(min(events, key=lambda event: abs(event.time - time)), origin) if events else {}


async def _read_scheduled_activities(origin: StepOrigin) -> dict[str, list[_ScheduledActivity]]:
    by_id: dict[str, list[_ScheduledActivity]] = {}
    handle = activity.client().get_workflow_handle(origin.workflow_id, run_id=origin.run_id)
    try:
        async for event in handle.fetch_history_events():
            scheduled = event.activity_task_scheduled_event_attributes
            if headers := {
                name: value.SerializeToString() for name, value in scheduled.header.fields.items()
            }:
                entry = _ScheduledActivity(
                    event.event_time.ToDatetime(UTC), scheduled.activity_type.name, headers
                )
                by_id.setdefault(scheduled.activity_id, []).append(entry)
    except RPCError as error:
        if error.status not in (RPCStatusCode.NOT_FOUND, RPCStatusCode.PERMISSION_DENIED):
            raise
    return by_id


async def _decode(event: _ScheduledActivity, origin: StepOrigin) -> dict[str, Payload]:
    """Apply the payload codec if the worker would have."""
    client = activity.client()
    headers = {name: Payload.FromString(value) for name, value in event.headers.items()}
    context = ActivitySerializationContext(
        namespace=client.namespace,
        workflow_id=origin.workflow_id,
        workflow_type=origin.workflow_type,
        activity_type=event.activity_type,
        activity_id=origin.activity_id,
        activity_task_queue=origin.task_queue,
        is_local=False,
    )
    codec = client.data_converter.with_context(context).payload_codec
    if (
        codec is None
        or client.config(active_config=True)["header_codec_behavior"] is not HeaderCodecBehavior.CODEC
    ):
        return headers
    return {name: (await codec.decode([value]))[0] for name, value in headers.items()}

"""Finds the deadlines of an activity's workflow, so that an optional wait does not outlast them."""

import asyncio
from collections.abc import AsyncIterable
from contextlib import suppress
from datetime import UTC, datetime

from temporalio import activity
from temporalio.api.history.v1 import HistoryEvent
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.temporal_reads._workflow_status import describe_workflow
from rescind._core.worker.runtime._attempt import get_client


async def fetch_next_deadline() -> datetime | None:
    """Return when the workflow times out or its next timer fires, or None if it has neither.

    A timer may be an `asyncio.timeout` around the step, which the history does not tell from a sleep in another task.
    The result is also None if the history cannot be read in time, because the next attempt asks again.
    """
    info = activity.info()
    with suppress(RPCError, TimeoutError, RuntimeError):  # a conformance check has no client
        handle = get_client().get_workflow_handle(info.workflow_id or "", run_id=info.workflow_run_id)
        async with asyncio.timeout(TIMINGS.workflow_describe_timeout.total_seconds()):
            return await find_next_deadline(handle.fetch_history_events())
    return None


async def fetch_run_end() -> datetime | None:
    """Return when the server times out the activity's workflow run, or None if it never does or cannot be asked."""
    info = activity.info()
    with suppress(RPCError, TimeoutError, RuntimeError):  # a conformance check has no client
        run = await describe_workflow(get_client(), info.workflow_id or "", info.workflow_run_id)
        ends_at = run.raw_description.workflow_extended_info.run_expiration_time
        return ends_at.ToDatetime(UTC) if ends_at.seconds > 0 else None
    return None


async def find_next_deadline(events: AsyncIterable[HistoryEvent]) -> datetime | None:
    """Return the earliest end of the workflow's timeouts and of its pending timers, or None if it has none."""
    ends_by_event = dict[int, datetime]()
    async for event in events:
        time = event.event_time.ToDatetime(UTC)
        if event.HasField("workflow_execution_started_event_attributes"):
            started = event.workflow_execution_started_event_attributes
            if timeout := started.workflow_run_timeout.ToTimedelta():
                backoff = started.first_workflow_task_backoff.ToTimedelta()
                ends_by_event[event.event_id] = time + backoff + timeout
            # After a continue-as-new, the execution can expire before the run's own timeout.
            if started.workflow_execution_expiration_time.seconds > 0:
                ends_by_event[0] = started.workflow_execution_expiration_time.ToDatetime(UTC)
        elif event.HasField("timer_started_event_attributes"):
            duration = event.timer_started_event_attributes.start_to_fire_timeout.ToTimedelta()
            ends_by_event[event.event_id] = time + duration
        elif event.HasField("timer_fired_event_attributes"):
            del ends_by_event[event.timer_fired_event_attributes.started_event_id]
        elif event.HasField("timer_canceled_event_attributes"):
            del ends_by_event[event.timer_canceled_event_attributes.started_event_id]
    return min(ends_by_event.values(), default=None)

"""Reads Rescind's activities from the histories of all workflows that were running after a given time."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import ActivityTaskScheduledEventAttributes, HistoryEvent
from temporalio.client import Client, WorkflowExecution
from temporalio.converter import ActivitySerializationContext
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.contract._errors import RescindError
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.protocol._keys import get_foreign_namespace_id
from rescind._core.protocol._saga_activities import STORE_REPORT_LOCALLY_ACTIVITY
from rescind._core.recovery._sweep_workflow import SWEEP_WORKFLOW
from rescind._core.worker._workflow_status import LOCAL_ACTIVITY_MARKER, is_unkeyed_seal

_MAX_CONCURRENT_READS = 10

_STEP_NUMBER = re.compile(r"#\d+(/|$)")

_CLOSING_EVENTS = tuple(
    f"activity_task_{outcome}_event_attributes"
    for outcome in ("completed", "failed", "timed_out", "canceled")
)


class UnreadableHistoryError(RescindError):
    """A saga's history cannot be decoded, so it proves nothing about the saga's steps."""


@dataclass(slots=True)
class SagaActivity:
    """An activity that names a saga.

    Attributes:
        run: The workflow run that scheduled the activity.
        scheduled: Its options. For a local activity, only the type, ID and task queue are set.
        scheduled_at: When it was scheduled, or None for a local activity.
        params: Its input as JSON. For a local activity, only the saga and the step are known.
        closed_at: When it ended, or None if it has not.
        attempts: How many attempts were started.
        has_succeeded: Whether it completed.
        result: Its result, or the first of its failure details, as JSON.
        failure: Its failure, if any.
    """

    run: WorkflowExecution
    scheduled: ActivityTaskScheduledEventAttributes
    scheduled_at: datetime | None
    params: dict[str, Any]
    closed_at: datetime | None = None
    attempts: int = 1
    has_succeeded: bool = False
    result: Any = None
    failure: Failure | None = None

    @property
    def name(self) -> str:
        """The activity type."""
        return self.scheduled.activity_type.name

    @property
    def saga(self) -> str:
        """The saga ID, without the namespace."""
        return str(self.params["saga"])

    @property
    def last_active(self) -> datetime:
        """The latest time at which an attempt can have started."""
        return self.closed_at or self.run.close_time or datetime.now(UTC)


async def scan_histories(
    client: Client, since: datetime, *, skip_unreadable: bool = False
) -> list[SagaActivity]:
    """Return the activities of the steps and sagas that were active after `since`, in the order in which they ended.

    Raises:
        UnreadableHistoryError: The client lacks a codec or key, and `skip_unreadable` is not set.
        temporalio.service.RPCError: The server is unavailable.
    """
    runs: dict[str, WorkflowExecution] = {}
    # In this order, a workflow that closes between the queries is still listed.
    for query in (
        "ExecutionStatus = 'Running'",
        f"CloseTime >= '{since.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}'",
    ):
        runs |= {
            run.run_id: run
            async for run in client.list_workflows(query)
            if run.workflow_type != SWEEP_WORKFLOW
        }
    found: list[SagaActivity] = []

    async def read_runs() -> None:
        while runs:
            try:
                found.extend(_select_recent(await _RunReader(client, runs.popitem()[1]).read(), since))
            except UnreadableHistoryError:
                if not skip_unreadable:
                    raise
            except RPCError as error:
                if error.status is not RPCStatusCode.NOT_FOUND:  # deleted since it was listed
                    raise

    try:
        await asyncio.gather(*(read_runs() for _ in range(_MAX_CONCURRENT_READS)))
    finally:
        runs.clear()
    return sorted(found, key=lambda activity: activity.last_active)


def _select_recent(activities: Sequence[SagaActivity], since: datetime) -> list[SagaActivity]:
    recent = {
        (item.saga, item.params.get("step"))
        for item in activities
        if item.last_active >= since and not get_foreign_namespace_id(item.saga)
    }
    return [item for item in activities if (item.saga, item.params.get("step")) in recent]


class _RunReader:
    def __init__(self, client: Client, run: WorkflowExecution) -> None:
        self._client, self._run = client, run
        self._activities: dict[int, SagaActivity] = {}
        self._quick_steps: dict[str, dict[str, Any]] = {}
        self._first_run_id = run.run_id

    async def read(self) -> list[SagaActivity]:
        handle = self._client.get_workflow_handle(self._run.id, run_id=self._run.run_id)
        async for event in handle.fetch_history_events():
            await self._process_event(event)
        unclosed = {
            item.scheduled.activity_id: item for item in self._activities.values() if item.closed_at is None
        }
        for pending in (await handle.describe()).raw_description.pending_activities if unclosed else ():
            if activity := unclosed.get(pending.activity_id):
                is_waiting = pending.state == PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED
                activity.attempts = pending.attempt - is_waiting
        return list(self._activities.values())

    async def _process_event(self, event: HistoryEvent) -> None:
        kind = str(event.WhichOneof("attributes"))
        attributes: Any = getattr(event, kind, None)
        if kind == "workflow_execution_started_event_attributes":
            self._first_run_id = attributes.first_execution_run_id
        elif kind == "activity_task_scheduled_event_attributes":
            activity = SagaActivity(self._run, attributes, event.event_time.ToDatetime(UTC), {})
            self._keep(event, activity, await self._decode(activity, attributes.input.payloads))
        elif kind == "marker_recorded_event_attributes" and attributes.marker_name == LOCAL_ACTIVITY_MARKER:
            await self._process_marker(event)
        elif known := self._activities.get(getattr(attributes, "scheduled_event_id", 0)):
            if kind == "activity_task_started_event_attributes":
                known.attempts = attributes.attempt
            elif kind in _CLOSING_EVENTS:
                result = attributes.result.payloads if hasattr(attributes, "result") else None
                await self._close(known, event, result, getattr(attributes, "failure", Failure()))

    def _keep(self, event: HistoryEvent, activity: SagaActivity, params: Any) -> None:
        match params:
            case {"saga": str(saga)} if saga and (
                activity.name.startswith("rescind.") or {"epoch", "seq"} <= {*params}
            ):
                activity.params = dict(params)
                if isinstance(activity.params.get("step"), dict):  # a remote outcome nests its `StepRef`
                    activity.params |= activity.params["step"]
                self._activities[event.event_id] = activity
            case _:
                pass

    async def _close(
        self, activity: SagaActivity, event: HistoryEvent, result: Sequence[Payload] | None, failure: Failure
    ) -> None:
        activity.closed_at, activity.has_succeeded = event.event_time.ToDatetime(UTC), result is not None
        if result is None:
            await decode_failure_messages(failure, get_workflow_converter(self._client, self._run.id))
            activity.failure, result = failure, failure.application_failure_info.details.payloads
        activity.result = await self._decode(activity, result)

    async def _process_marker(self, event: HistoryEvent) -> None:
        """Process a local activity, whose input is not in the history."""
        marker = event.marker_recorded_event_attributes
        data = json.loads(marker.details["data"].payloads[0].data)
        name, activity_id = data["activity_type"], data["activity_id"]
        scheduled = ActivityTaskScheduledEventAttributes(activity_id=activity_id)
        scheduled.activity_type.name, scheduled.task_queue.name = name, self._run.task_queue
        activity = SagaActivity(self._run, scheduled, None, {})
        result = marker.details["result"].payloads if "result" in marker.details else None
        await self._close(activity, event, result, marker.failure)
        match activity.result:
            case {"order": {"saga": _} as step}:
                self._quick_steps[activity_id] = step
                self._keep(event, activity, {**step, "request": None})
            case _ if undone := self._quick_steps.get(activity_id.rpartition("/undo")[0]):
                self._keep(event, activity, {**undone, "whole": False})
            case _ if name == STORE_REPORT_LOCALLY_ACTIVITY.name and activity.has_succeeded:
                self._keep(event, activity, activity.result)
            case _ if is_unkeyed_seal(name, activity_id):
                self._keep(event, activity, {"saga": f"{self._run.id}/{self._first_run_id}"})
            case _:
                pass

    async def _decode(self, activity: SagaActivity, payloads: Sequence[Payload]) -> Any:
        """Return the first value, or None if there is none or it belongs to another application."""
        context = ActivitySerializationContext(
            namespace=self._client.namespace,
            workflow_id=self._run.id,
            workflow_type=self._run.workflow_type,
            activity_id=activity.scheduled.activity_id,
            activity_type=activity.name,
            activity_task_queue=activity.scheduled.task_queue.name,
            is_local=activity.scheduled_at is None,
        )
        try:
            return next(iter(await self._client.data_converter.with_context(context).decode(payloads)), None)
        except Exception as error:  # a custom codec may raise anything
            if activity.name.startswith("rescind.") or _STEP_NUMBER.search(activity.scheduled.activity_id):
                raise UnreadableHistoryError(
                    f"The history of workflow {self._run.id!r} cannot be decoded: {error}. Nothing was repaired. Run "
                    "`rescind restored` with that application's codec or keys, or with --skip-unreadable."
                ) from error
            return None

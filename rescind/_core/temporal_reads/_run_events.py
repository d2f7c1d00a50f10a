"""Joins the events of one workflow run into activities. It uses no converter: `_call_decoder.py` does that.

An event ID is unique only within its run, so readers keep an `ActivityEvents` instead of the ID.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import ActivityTaskScheduledEventAttributes, HistoryEvent
from temporalio.converter import ActivitySerializationContext

from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._checkpoint import SAGA_HEADER
from rescind._core.protocol._saga_activities import SEAL_ACTIVITY_NAME

LOCAL_ACTIVITY_MARKER = "core_local_activity"

STEP_ACTIVITY_ID = re.compile(r"(?P<step>.*(#\d+|~[0-9a-f]{32}))(/(?P<action>[^#]*?)(-\d+)?)?", re.DOTALL)
"""Splits an ID such as `charge#1/undo-2`. A long step name ends in a hash.

A match does not prove a step, because an application may give any activity the ID `order#42`.
"""

_ENDINGS = {
    f"activity_task_{end}_event_attributes": end for end in ("completed", "failed", "timed_out", "canceled")
}


@dataclass(kw_only=True)
class ActivityEvents:
    """What the events read so far show about a regular or local activity.

    Attributes:
        run: The workflow run that scheduled it.
        event: The event that scheduled it, or the marker of a local activity.
        scheduled: Its options. For a local activity, only the type, ID and task queue are set.
        context: What a converter needs to decode its payloads.
        attempts: The number of its last attempt. It is 1 before any has started, and for a local activity.
        ending: `completed`, `failed`, `timed_out` or `canceled`, or None if it has not ended.
        closed_at: When it ended.
        result_payloads: Its encoded result.
        failure: Its failure, if any. A regular activity's cancellation has none.
    """

    run: RunEvents
    event: HistoryEvent
    scheduled: ActivityTaskScheduledEventAttributes
    context: ActivitySerializationContext
    attempts: int = 1
    ending: str | None = None
    closed_at: datetime | None = None
    result_payloads: Sequence[Payload] = ()
    failure: Failure | None = None

    @property
    def name(self) -> str:
        """The activity type."""
        return self.scheduled.activity_type.name

    @property
    def is_internal(self) -> bool:
        """Whether its type is one of Rescind's own. The activities of a step have the application's types."""
        return is_internal_activity(self.name)

    @property
    def is_local(self) -> bool:
        """Whether it is a local activity."""
        return self.context.is_local

    @property
    def has_succeeded(self) -> bool:
        """Whether it completed."""
        return self.ending == "completed"

    @property
    def output(self) -> Sequence[Payload]:
        """Its encoded result, or the details of its failure."""
        return (
            self.failure.application_failure_info.details.payloads if self.failure else self.result_payloads
        )

    @property
    def id_parts(self) -> re.Match[str] | None:
        """The step and the action that its ID names, provided that it belongs to a step."""
        return STEP_ACTIVITY_ID.fullmatch(self.scheduled.activity_id)

    @property
    def saga_key(self) -> str:
        """The key in the ID of a seal or an unwind, such as `may~seal`. It is empty for a saga without a key."""
        return self.scheduled.activity_id.rpartition("~")[0]


class RunEvents:
    """What the events read so far show about one run.

    Attributes:
        workflow_type: The run's workflow type. Its first event sets it.
        close_time: When the run closed. Only a repair passes it, so for a report it is None even after the run's end.
        child_starts: The events that started child workflows.
        reset_run_ids: The runs from which this one was reset.
        has_started: Whether a worker has ever started a workflow task.
        has_open_task: Whether the last workflow task that was started has not completed.
    """

    def __init__(
        self,
        namespace: str,
        workflow_id: str,
        run_id: str,
        *,
        workflow_type: str = "",
        close_time: datetime | None = None,
    ) -> None:
        self._namespace = namespace
        self.workflow_id = workflow_id
        self.run_id = run_id
        self.workflow_type = workflow_type
        self.close_time = close_time
        self.first_event = HistoryEvent()
        self.last_event = self.first_event
        self.child_starts: list[HistoryEvent] = []
        self.reset_run_ids: list[str] = []
        self.has_started = False
        self.has_open_task = False
        self._pending: dict[int, ActivityEvents] = {}  # by the ID of the event that scheduled the activity

    @property
    def first_run_id(self) -> str:
        """The first run of the execution chain."""
        return self.first_event.workflow_execution_started_event_attributes.first_execution_run_id

    @property
    def task_queue(self) -> str:
        """The workflow's task queue."""
        return self.first_event.workflow_execution_started_event_attributes.task_queue.name

    def add_event(self, event: HistoryEvent) -> ActivityEvents | None:
        """Take the run's next event, and return the activity that it begins, if any.

        Later events update the returned object in place. A local activity has one event, and so has already ended.
        """
        self.last_event = event
        kind = str(event.WhichOneof("attributes"))
        attributes: Any = getattr(event, kind, None)
        pending = self._pending.get(getattr(attributes, "scheduled_event_id", 0))
        match kind.removesuffix("_event_attributes"):
            case "workflow_execution_started":
                self.first_event = event
                self.workflow_type = attributes.workflow_type.name
            case "workflow_task_started":
                self.has_started = True
                self.has_open_task = True
            case "workflow_task_completed":
                self.has_open_task = False
            case "workflow_task_failed" if attributes.base_run_id:
                self.reset_run_ids.append(attributes.base_run_id)
            case "child_workflow_execution_started":
                self.child_starts.append(event)
            case "marker_recorded" if attributes.marker_name == LOCAL_ACTIVITY_MARKER:
                return self._read_local_activity(event)
            case "activity_task_scheduled":
                self._pending[event.event_id] = self._make_activity(event, attributes)
            case "activity_task_started" if pending:
                pending.attempts = attributes.attempt
            case _ if pending and kind in _ENDINGS:
                pending.ending = _ENDINGS[kind]
                pending.closed_at = event.event_time.ToDatetime(UTC)
                pending.result_payloads = attributes.result.payloads if pending.has_succeeded else ()
                pending.failure = getattr(attributes, "failure", None)
                del self._pending[pending.event.event_id]
            case _:
                pass
        return self._pending.get(event.event_id)  # None unless this very event has scheduled an activity

    def _read_local_activity(self, event: HistoryEvent) -> ActivityEvents:
        marker = event.marker_recorded_event_attributes
        scheduled = read_scheduled(event)
        scheduled.task_queue.name = self.task_queue
        activity = self._make_activity(event, scheduled)
        activity.closed_at = event.event_time.ToDatetime(UTC)
        if "result" in marker.details:
            activity.ending = "completed"
            activity.result_payloads = marker.details["result"].payloads
        else:
            activity.ending = "failed"
            activity.failure = marker.failure
        return activity

    def _make_activity(
        self, event: HistoryEvent, scheduled: ActivityTaskScheduledEventAttributes
    ) -> ActivityEvents:
        is_local = event.HasField("marker_recorded_event_attributes")
        context = make_activity_context(
            self._namespace, self.workflow_id, self.workflow_type, scheduled, is_local=is_local
        )
        return ActivityEvents(run=self, event=event, scheduled=scheduled, context=context)


def read_scheduled(event: HistoryEvent) -> ActivityTaskScheduledEventAttributes:
    """Return the options of the activity that an event begins, or empty ones. A local one has only a type and an ID."""
    marker = event.marker_recorded_event_attributes
    if marker.marker_name != LOCAL_ACTIVITY_MARKER:
        return event.activity_task_scheduled_event_attributes
    data = json.loads(marker.details["data"].payloads[0].data)
    scheduled = ActivityTaskScheduledEventAttributes(activity_id=data["activity_id"])
    scheduled.activity_type.name = data["activity_type"]
    return scheduled


def is_unkeyed_seal(scheduled: ActivityTaskScheduledEventAttributes) -> bool:
    """Return whether an activity seals a saga without a key."""
    return scheduled.activity_type.name == SEAL_ACTIVITY_NAME and "~" not in scheduled.activity_id


def read_parent_saga(headers: Mapping[str, Payload]) -> str | None:
    """Return the saga to which a child workflow's headers give its steps. None if they name none, or are unreadable."""
    if SAGA_HEADER not in headers:
        return None
    try:
        checkpoint = json.loads(headers[SAGA_HEADER].data)
    except ValueError:  # a codec may cover the values of headers
        return None
    match checkpoint:
        case {"under": {"saga": str(saga)}}:
            return saga
        case _:
            return None


def root_failure_message(failure: Failure) -> str:
    """Return the message of the root cause, which is usually the provider's."""
    while failure.HasField("cause"):
        failure = failure.cause
    return failure.message


def make_activity_context(
    namespace: str,
    workflow_id: str,
    workflow_type: str,
    scheduled: ActivityTaskScheduledEventAttributes,
    *,
    is_local: bool = False,
) -> ActivitySerializationContext:
    """Return what a converter needs to decode an activity's payloads."""
    return ActivitySerializationContext(
        namespace=namespace,
        workflow_id=workflow_id,
        workflow_type=workflow_type,
        activity_id=scheduled.activity_id,
        activity_type=scheduled.activity_type.name,
        activity_task_queue=scheduled.task_queue.name,
        is_local=is_local,
    )

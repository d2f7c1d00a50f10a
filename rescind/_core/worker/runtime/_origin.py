"""Records where a step runs, and restores that context for its lookup and compensation on every recovery path.

A header in `stored_headers` comes from the ledger. An ignored or tracing header is whatever the calling workflow
sends. Any other comes from the history of the step's workflow. If the history lacks it, only a workflow with the step's
own workflow ID has a fallback:

- The history has no headers of a quick step. They come from the worker's memory, or else the workflow's current headers
  are used if they match a 16-bit checksum in the ledger.
- The history of a regular step may be deleted or unreadable, as when the saga has continued as new for longer than the
  namespace's retention. Such a step has no checksums, so the workflow's current headers are used without a check.

If a header is still missing, nothing is called and the step is escalated.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from pydantic import JsonValue
from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest, DescribeTaskQueueResponse
from temporalio.client import Client
from temporalio.common import HeaderCodecBehavior
from temporalio.converter import ActivitySerializationContext
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.adapters._named_steps import is_critical_call
from rescind._core.adapters._step_kind import get_step_kind, has_no_key_lookup, has_state
from rescind._core.contract._default_fields import find_default_fields
from rescind._core.contract._tool import AnyTool
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._payloads import StepRef, build_undo_spec
from rescind._core.protocol._step_facts import StepOrigin
from rescind._core.worker.runtime._attempt import auto_heartbeat, get_activity_state, get_client
from rescind._core.worker.runtime._versions import add_version_note, get_step_priority, get_worker_version

_TRACING_HEADERS = (
    "_tracer-data",
    "__openai_span",
    "_temporal-langsmith-context",
    "traceparent",
    "tracestate",
)

_MAX_LOCAL_STEPS = 10_000
"""How many local activities' headers a process keeps in memory."""

_MAX_CACHED_RUNS = 32
_TIMESTAMP_PRECISION = timedelta(milliseconds=1)


def build_origin(
    tool: AnyTool,
    *,
    may_duplicate: bool = False,
    concurrent_steps: tuple[str, ...] | None = None,
    system: str | None = None,
    sensitive: Iterable[str] = (),
    request: JsonValue = None,
    false_renames: tuple[str, ...] = (),
    guessed_lookup: str | None = None,
) -> StepOrigin:
    """Describe the current forward activity."""
    info = activity.info()
    headers = get_activity_state().step_headers
    # `OriginHeaders.capture` has replaced each header that must not be stored by its checksum.
    dropped = {name: value for name, value in headers.items() if isinstance(value, str)}
    return StepOrigin(
        task_queue=info.task_queue,
        workflow_id=info.workflow_id or "",
        run_id=info.workflow_run_id or "",
        workflow_type=info.workflow_type or "",
        activity_id=info.activity_id,
        scheduled_at=None if info.is_local else info.scheduled_time,
        headers={
            name: b64encode(value.SerializeToString()).decode()
            for name, value in headers.items()
            if isinstance(value, Payload)
        },
        dropped_headers=tuple(sorted(dropped)),
        header_checksums=dropped if info.is_local else {},
        undo=build_undo_spec(tool, sensitive).model_copy(
            update={"queue": info.task_queue, "quick": tool.quick or info.is_local}
        ),
        risk=tool.risk,
        has_critical_undo=is_critical_call(get_step_kind(tool).undo_name),
        undo_within=tool.undo_within.total_seconds() if tool.undo_within else None,
        parameters=get_step_kind(tool).list_parameters(),
        may_duplicate=may_duplicate,
        stores_old_value=(get_step_kind(tool).restores_old_value and has_state(tool)) or None,
        concurrent_steps=concurrent_steps,
        system=system,
        deployment_version=get_worker_version(),
        priority=get_step_priority(),
        default_fields=tuple(find_default_fields(tool.request_type, request)),
        false_renames=false_renames,
        guessed_lookup=guessed_lookup,
        has_key=False if tool.lookup and has_no_key_lookup(tool) else None,
    )


def _compute_checksum(header: Payload) -> str:
    """Return 16 bits: enough to notice another tenant, and too few to recover a credential."""
    return hashlib.sha256(header.data).hexdigest()[:4]


def get_original_identity() -> dict[str, str]:
    """Return the fields of `activity.Info` that identify the workflow that ran the step, if they are recorded."""
    origin = get_activity_state().origin
    if origin is None:
        return {}
    return {
        "workflow_id": origin.workflow_id,
        "workflow_run_id": origin.run_id,
        "workflow_type": origin.workflow_type,
    }


def explain_missing_context() -> str | None:
    """Return why the step's lookup and compensation must not run in this activity, or None if they can."""
    names = list(get_activity_state().missing_headers)
    if not names:
        return None
    return (
        f"the step ran with the headers {names}, which are in neither the ledger nor the workflow's history, so "
        "nothing was called. If the undo does not need them, add them to RescindPlugin(ignored_headers=...) and retry. "
        "Otherwise undo the step manually, and add them to stored_headers for future steps"
    )


def format_missing_tool(tool: str) -> str:
    """Explain that the current activity's worker lacks a tool."""
    cause = f"the tool {format_tool_name(tool)!r} is not registered on this worker; it may have been renamed or removed"
    return (
        f"{add_version_note(cause, get_activity_state().origin)}. Nothing was changed. Start a worker that has the "
        "tool and run `rescind retry`, or undo the step manually"
    )


async def describe_activity_queue(client: Client, task_queue: str) -> DescribeTaskQueueResponse:
    """Return a task queue's recent activity pollers and its backlog."""
    request = DescribeTaskQueueRequest(
        namespace=client.namespace,
        task_queue=TaskQueue(name=task_queue),
        task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY,
        report_stats=True,
    )
    return await client.workflow_service.describe_task_queue(request, retry=True)


class OriginHeaders:
    """Captures the headers of each step, and restores them for the activities that handle the recorded step.

    Raises:
        ValueError: A setting is a string instead of a list, or a header is both stored and ignored.
    """

    def __init__(
        self,
        fetch_origin: Callable[[StepRef], Awaitable[StepOrigin | None]],
        *,
        stored_headers: Iterable[str] = (),
        ignored_headers: Iterable[str] = (),
    ) -> None:
        if isinstance(stored_headers, str) or isinstance(ignored_headers, str):
            raise ValueError("stored_headers and ignored_headers take a list of names, such as ['tenant']")
        self._stored = frozenset(stored_headers)
        ignored = frozenset(ignored_headers)
        if both := self._stored & ignored:
            raise ValueError(f"{sorted(both)} is in both stored_headers and ignored_headers; choose one")
        self._ignored = ignored.union(_TRACING_HEADERS) - self._stored
        self._fetch_origin = fetch_origin
        self._history = _HistoryHeaders()
        # The serialized headers of local activities, by run ID and activity ID.
        self._local_headers: dict[tuple[str | None, str], dict[str, bytes]] = {}

    def capture(self, headers: Mapping[str, Payload]) -> None:
        """Keep a forward activity's headers for `build_origin`."""
        context = {name: value for name, value in headers.items() if self._is_context(name)}
        get_activity_state().step_headers = {
            name: value if name in self._stored else _compute_checksum(value)
            for name, value in context.items()
        }
        if context and (info := activity.info()).is_local:
            serialized = {name: value.SerializeToString() for name, value in context.items()}
            self._local_headers[info.workflow_run_id, info.activity_id] = serialized
            if len(self._local_headers) > _MAX_LOCAL_STEPS:
                del self._local_headers[next(iter(self._local_headers))]

    async def restore(self, step: StepRef, received: Mapping[str, Payload]) -> Mapping[str, Payload]:
        """Read the step's origin from the ledger, and restore it with `restore_from`."""
        return await self.restore_from(await self._fetch_origin(step), received)

    def can_restore_late(self, step: StepRef, received: Mapping[str, Payload]) -> bool:
        """Return whether an undo can wait for the origin that comes with its admission, which saves a ledger call.

        That is right in any case, but reading headers from a long history would take from the admitted attempt's time.
        A step rarely has such headers if its own workflow undoes it, and sends none.
        """
        return step.epoch == 0 and not any(map(self._is_context, received))

    async def restore_from(
        self, origin: StepOrigin | None, received: Mapping[str, Payload]
    ) -> Mapping[str, Payload]:
        """Put the step's origin into the activity's state, and return the headers to run with.

        Headers that cannot be restored are listed in the state's `missing_headers`, which prevents any call.
        """
        if origin is None:
            return received
        state = get_activity_state()
        state.origin = origin
        state.forward_activity_id = origin.activity_id
        state.calling_run_id = activity.info().workflow_run_id
        headers = {name: value for name, value in received.items() if not self._is_context(name)}
        stored = filter(self._is_context, origin.headers)
        headers |= {name: Payload.FromString(b64decode(origin.headers[name])) for name in stored}
        if needed := list(filter(self._is_context, origin.dropped_headers)):
            source = await self._history.fetch(origin)
            if not source and activity.info().workflow_id == origin.workflow_id:
                source = self._recall_headers(origin, received)
            headers |= {name: source[name] for name in needed if name in source}
            state.missing_headers = tuple(name for name in needed if name not in source)
        return headers

    def _recall_headers(self, origin: StepOrigin, received: Mapping[str, Payload]) -> Mapping[str, Payload]:
        """Return the step's headers from memory, or else the received ones that no stored checksum contradicts."""
        if kept := self._local_headers.get((origin.run_id, origin.activity_id)):
            return {name: Payload.FromString(value) for name, value in kept.items()}
        return {
            name: value
            for name, value in received.items()
            if origin.header_checksums.get(name) in (None, _compute_checksum(value))
        }

    def _is_context(self, name: str) -> bool:
        """Return whether a lookup or compensation needs the value that this header had in the step."""
        return name not in self._ignored and not name.startswith("rescind-")


@dataclass(frozen=True, slots=True)
class _ScheduledActivity:
    time: datetime
    activity_type: str
    headers: dict[str, bytes]  # a `Payload` would keep its whole history page in memory


class _HistoryHeaders:
    """Caches the activity headers of recent runs, so that an unwind reads its history once."""

    def __init__(self) -> None:
        self._runs: dict[str, dict[str, list[_ScheduledActivity]]] = {}

    async def fetch(self, origin: StepOrigin) -> Mapping[str, Payload]:
        """Return the step's headers. There are none for a local activity, or once the history is deleted."""
        time = origin.scheduled_at
        if time is None:
            return {}
        run = self._runs.pop(origin.run_id, {})  # put back below, as the most recently used
        cached = run.get(origin.activity_id, ())
        if not any(abs(event.time - time) <= _TIMESTAMP_PRECISION for event in cached):
            with auto_heartbeat():
                run = await _read_scheduled_activities(origin)
        self._runs[origin.run_id] = run
        if len(self._runs) > _MAX_CACHED_RUNS:
            del self._runs[next(iter(self._runs))]
        events = run.get(origin.activity_id)  # a workflow may reuse an ID
        if not events:
            return {}
        closest = min(events, key=lambda event: abs(event.time - time))
        return await _decode(closest, origin)


async def _read_scheduled_activities(origin: StepOrigin) -> dict[str, list[_ScheduledActivity]]:
    by_id: dict[str, list[_ScheduledActivity]] = {}
    handle = get_client().get_workflow_handle(origin.workflow_id, run_id=origin.run_id)
    try:
        async for event in handle.fetch_history_events():
            scheduled = event.activity_task_scheduled_event_attributes
            headers = {name: value.SerializeToString() for name, value in scheduled.header.fields.items()}
            if headers:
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
    client = get_client()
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

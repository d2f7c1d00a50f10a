"""Records where a step runs, and restores that context for its lookup and compensation on every recovery path."""

from __future__ import annotations

import dataclasses
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from typing import Any

from temporalio import activity, client, worker
from temporalio.api.common.v1 import Payload
from temporalio.worker import ActivityInboundInterceptor

from rescind.adapters._activity_info import InfoOverrideInterceptor, forward_activity_id, override_info
from rescind.adapters._declaration import get_adapter
from rescind.contract._catalogue import AnyTool
from rescind.protocol._origin import StepOrigin
from rescind.protocol._payloads import ForwardInput, StepRef, build_undo_spec
from rescind.worker._history_headers import HistoryHeaders

_TRACING_HEADERS = (
    "_tracer-data",
    "__openai_span",
    "_temporal-langsmith-context",
    "traceparent",
    "tracestate",
)

current_origin: ContextVar[StepOrigin | None] = ContextVar("rescind_origin", default=None)
"""The recorded origin of the step that this activity retries, settles or undoes."""

_missing_headers: ContextVar[tuple[str, ...]] = ContextVar("rescind_missing_headers", default=())
_received_headers: ContextVar[Mapping[str, Payload | None] | None] = ContextVar(
    "rescind_headers", default=None
)
"""The headers of a forward activity. Those that must not be stored have no value."""


def build_origin(tool: AnyTool, *, may_duplicate: bool = False) -> StepOrigin:
    """Describe the current forward activity."""
    info, headers = activity.info(), _received_headers.get() or {}
    return StepOrigin(
        task_queue=info.task_queue,
        workflow_id=info.workflow_id or "",
        run_id=info.workflow_run_id or "",
        workflow_type=info.workflow_type or "",
        activity_id=info.activity_id,
        scheduled_at=None if info.is_local else info.scheduled_time,
        headers={
            name: b64encode(value.SerializeToString()).decode() for name, value in headers.items() if value
        },
        dropped_headers=tuple(sorted(name for name, value in headers.items() if value is None)),
        undo=build_undo_spec(tool).model_copy(update={"queue": info.task_queue}),
        risk=tool.risk,
        undo_within=tool.undo_within.total_seconds() if tool.undo_within else None,
        parameters=tuple(tool.request_type.model_fields) if get_adapter(tool) else (),
        may_duplicate=may_duplicate,
    )


def get_original_identity() -> dict[str, str]:
    """Return the fields of `activity.Info` that identify the workflow that ran the step, if they are recorded."""
    origin = current_origin.get()
    if origin is None:
        return {}
    return {
        "workflow_id": origin.workflow_id,
        "workflow_run_id": origin.run_id,
        "workflow_type": origin.workflow_type,
    }


def explain_missing_context() -> str | None:
    """Return why the step's lookup and compensation must not run in this activity, or None if they can."""
    names = list(_missing_headers.get())
    if not names:
        return None
    return (
        f"the step ran with the headers {names}, which are in neither the ledger nor the workflow's history, so "
        "nothing was called. If the undo does not need them, add them to RescindPlugin(ignored_headers=...) and retry. "
        "Otherwise undo the step manually, and add them to stored_headers for future steps"
    )


class OriginInterceptor(client.Interceptor, worker.Interceptor):
    """Gives each activity that handles a recorded step the workflow identity and headers of that step.

    It must be the client's first interceptor, so that it runs before those of the application.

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
        self._stored, ignored = frozenset(stored_headers), frozenset(ignored_headers)
        if both := self._stored & ignored:
            raise ValueError(f"{sorted(both)} is in both stored_headers and ignored_headers; choose one")
        self._ignored = ignored.union(_TRACING_HEADERS) - self._stored
        self._fetch_origin, self._history = fetch_origin, HistoryHeaders()

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _OriginInboundInterceptor(next, self)

    def capture(self, headers: Mapping[str, Payload]) -> None:
        """Keep a forward activity's headers for `build_origin`."""
        names = filter(self._is_context, headers)
        _received_headers.set({name: headers[name] if name in self._stored else None for name in names})

    async def restore(self, step: StepRef, received: Mapping[str, Payload]) -> Mapping[str, Payload]:
        """Load the step's origin into the current context, and return the headers to run with."""
        origin = await self._fetch_origin(step)
        if origin is None:
            return received
        current_origin.set(origin)
        forward_activity_id.set(origin.activity_id)
        headers = {name: value for name, value in received.items() if not self._is_context(name)}
        stored = filter(self._is_context, origin.headers)
        headers |= {name: Payload.FromString(b64decode(origin.headers[name])) for name in stored}
        if needed := list(filter(self._is_context, origin.dropped_headers)):
            source = await self._history.fetch(origin)
            if not source and activity.info().workflow_id == origin.workflow_id:
                source = received  # the step's own workflow still propagates its context
            headers |= {name: source[name] for name in needed if name in source}
            _missing_headers.set(tuple(name for name in needed if name not in source))
        return headers

    def _is_context(self, name: str) -> bool:
        return name not in self._ignored and not name.startswith("rescind-")


class _OriginInboundInterceptor(ActivityInboundInterceptor):
    def __init__(self, inbound: ActivityInboundInterceptor, root: OriginInterceptor) -> None:
        super().__init__(inbound)
        self._root = root

    def init(self, outbound: worker.ActivityOutboundInterceptor) -> None:
        super().init(InfoOverrideInterceptor(outbound))

    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        params = input.args[0] if input.args else None
        if isinstance(params, ForwardInput):
            self._root.capture(input.headers)
        elif isinstance(params, StepRef) and params.saga:
            headers = await self._root.restore(params, input.headers)
            if _missing_headers.get():  # an interceptor that requires a header would prevent the escalation
                return await input.fn(*input.args)
            with override_info(get_original_identity()):
                return await super().execute_activity(dataclasses.replace(input, headers=headers))
        return await super().execute_activity(input)

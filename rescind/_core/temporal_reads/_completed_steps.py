"""Finds the steps that somebody has completed in Temporal, and that their run has not settled since.

Until such a step is settled, only its run's history has the given result, in one of two places:

- The input of the settle or fence activity, if the workflow has processed the completion.
- Otherwise the result of the step's own activity, which is then not a `StepResult`.

Only those activities are decoded, because a codec may be too slow for all. `worker/lookup/_completions.py` uses the
results.
"""

from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client
from temporalio.converter import DataConverter
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.encryption._config import get_workflow_converter
from rescind._core.protocol._payloads import SettleInput
from rescind._core.temporal_reads._call_decoder import decode_given_result, decode_input
from rescind._core.temporal_reads._history_cache import HistoryCache
from rescind._core.temporal_reads._history_call import Role
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none

_CLOSING_EVENTS = {
    f"workflow_execution_{end}_event_attributes"
    for end in ("completed", "failed", "timed_out", "terminated", "canceled", "continued_as_new")
}

_UNREADABLE_STATUSES = (
    RPCStatusCode.NOT_FOUND,
    RPCStatusCode.INVALID_ARGUMENT,
    RPCStatusCode.PERMISSION_DENIED,
)

_completions_by_run = HistoryCache[list[SettleInput]]()


class CompletionEvents(RunEvents):
    """A run's events, with the activities that may hold an unsettled completion."""

    def __init__(self, namespace: str, workflow_id: str, run_id: str) -> None:
        super().__init__(namespace, workflow_id, run_id)
        self._last_settling: dict[str, ActivityEvents] = {}  # by the step in its ID
        self._unprocessed: list[ActivityEvents] = []  # completed since the last workflow task that completed

    def add_event(self, event: HistoryEvent) -> ActivityEvents | None:
        """See base class."""
        if event.HasField("workflow_task_completed_event_attributes"):
            self._unprocessed.clear()
        elif completed := self._pending.get(
            event.activity_task_completed_event_attributes.scheduled_event_id
        ):
            self._unprocessed.append(completed)
        begun = super().add_event(event)
        parts = begun.id_parts if begun else None
        if begun and parts and parts["action"] in ("settle", "fence"):
            self._last_settling[parts["step"]] = begun
        return begun

    async def list_completions(self, client: Client) -> list[SettleInput]:
        """Return each unsettled step with its `completion`, which is empty if the result is unreadable."""
        converter = get_workflow_converter(client, self.workflow_id)
        found: list[SettleInput | None] = []
        for call in self._last_settling.values():
            is_settled = call.has_succeeded and call.id_parts and call.id_parts["action"] == "settle"
            if not is_settled:
                found.append(await _read_settle_input(converter, call))
        found += [await _read_given_result(converter, call) for call in self._unprocessed]
        return [step for step in found if step and step.completion is not None]


async def _read_settle_input(converter: DataConverter, activity: ActivityEvents) -> SettleInput | None:
    call = await decode_input(converter, activity)
    return call.tool_input if call and isinstance(call.tool_input, SettleInput) else None


async def _read_given_result(converter: DataConverter, activity: ActivityEvents) -> SettleInput | None:
    """Return the step with its completion, if this is a step's own activity and no worker produced its result."""
    if activity.is_internal:
        return None
    call = await decode_input(converter, activity)
    step = call.step if call and call.role is Role.FORWARD else None
    if step is None or is_remote_tool(step.tool):
        return None
    completion = await decode_given_result(converter, activity)
    return None if completion is None else SettleInput(**step.model_dump(), completion=completion)


async def fetch_completions(client: Client, workflow_id: str, run_id: str) -> list[SettleInput]:
    """Return a run's unsettled completions. There are none if it is deleted, or the client may not read it.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """

    async def read() -> tuple[list[SettleInput], bool]:
        run = CompletionEvents(client.namespace, workflow_id, run_id)
        try:
            async for event in client.get_workflow_handle(workflow_id, run_id=run_id).fetch_history_events():
                run.add_event(event)
        except RPCError as error:
            if error.status not in _UNREADABLE_STATUSES:
                raise
            return [], False
        return await run.list_completions(client), run.last_event.WhichOneof("attributes") in _CLOSING_EVENTS

    return await _completions_by_run.get((workflow_id, run_id), read)


async def fetch_discarded_completions(
    client: Client, workflow_id: str, *, original_run_id: str, run_id: str
) -> list[SettleInput]:
    """Return the unsettled completions of the runs that resets have replaced, from the original one up to `run_id`.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    completions: list[SettleInput] = []
    replaced = original_run_id
    while replaced and replaced != run_id:
        completions += await fetch_completions(client, workflow_id, replaced)
        run = await describe_workflow_or_none(client, workflow_id, replaced)
        replaced = run.raw_description.workflow_extended_info.reset_run_id if run else ""
    return completions

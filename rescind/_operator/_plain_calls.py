"""Reads from Temporal's history which calls a workflow made without a saga. Nothing undoes them after a failure."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from temporalio.api.enums.v1 import ContinueAsNewInitiator
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._checkpoint import KEYED_SAGAS_HEADER, SAGA_HEADER
from rescind._core.protocol._saga_activities import BEGIN_UNWIND_ACTIVITY, SEAL_ACTIVITY_NAME
from rescind._core.temporal_reads._call_decoder import is_of_step
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents

_SAGA_ENDINGS = (BEGIN_UNWIND_ACTIVITY.name, SEAL_ACTIVITY_NAME)


@dataclass(slots=True)
class _Calls:
    """The calls outside sagas of a workflow and its descendants, and whether any of them had a saga."""

    names: list[str] = field(default_factory=list[str])
    has_saga: bool = False
    has_expired_run: bool = False


async def list_plain_calls(client: Client, workflow_id: str, run_id: str | None) -> list[str]:
    """Return the activities, Nexus operations and child workflows of a workflow that had no saga, in all of its runs.

    A call counts once it is scheduled, because one that failed may have taken effect. A workflow with a saga has no
    such calls: its own report lists what it did not undo.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    calls = await _WorkflowReader(client, workflow_id).read(run_id or "")
    return [*dict.fromkeys(calls.names)]


def format_plain_calls(calls: Sequence[str]) -> str:
    """Say what a failed workflow without a saga has left, in the words of every view."""
    return (
        f"The workflow ran no saga step, so Rescind undid nothing of these calls: {', '.join(calls)}. "
        "Whatever they changed remains, unless the workflow undid it itself."
    )


class _WorkflowReader:
    """Reads the runs of one workflow that continue, retry or reset one another."""

    def __init__(self, client: Client, workflow_id: str) -> None:
        self._client = client
        self._workflow_id = workflow_id
        self._names: list[str] = []
        self._child_starts: list[HistoryEvent] = []
        self._has_saga = False
        self._has_expired_run = False

    async def read(self, run_id: str) -> _Calls:
        run_ids = [run_id]
        for each in run_ids:  # the list grows
            related = await self._read_run(each)
            if self._has_saga:
                return _Calls(has_saga=True)
            run_ids += [other for other in related if other and other not in run_ids]
        calls = _Calls(self._names, has_expired_run=self._has_expired_run)
        for event in self._child_starts:
            started = event.child_workflow_execution_started_event_attributes
            execution = started.workflow_execution
            child = await _WorkflowReader(self._client, execution.workflow_id).read(execution.run_id)
            if child.has_saga:
                calls.names += child.names
            elif child.names or child.has_expired_run:
                calls.names.append(started.workflow_type.name)
            calls.has_saga |= child.has_saga
        return calls

    async def _read_run(self, run_id: str) -> list[str]:
        """Note a run's calls, and return the IDs of the runs before and after it. Skip one that has expired."""
        run = RunEvents(self._client.namespace, self._workflow_id, run_id)
        handle = self._client.get_workflow_handle(self._workflow_id, run_id=run_id or None)
        try:
            async for event in handle.fetch_history_events():
                if activity := run.add_event(event):
                    await self._note_activity(activity)
                else:
                    self._note_event(event)
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            self._has_expired_run = True
            return []
        return _list_related_runs(run)

    async def _note_activity(self, activity: ActivityEvents) -> None:
        name = activity.scheduled.activity_type.name
        if is_internal_activity(name):
            self._has_saga |= name in _SAGA_ENDINGS
        elif name in self._names or self._has_saga:  # a codec may be too slow to ask about each call
            return
        elif await is_of_step(self._client.data_converter, activity):
            self._has_saga = True
        else:
            self._names.append(name)

    def _note_event(self, event: HistoryEvent) -> None:
        headers = event.workflow_execution_started_event_attributes.header.fields
        operation = event.nexus_operation_scheduled_event_attributes
        child = event.child_workflow_execution_started_event_attributes
        if SAGA_HEADER in headers or KEYED_SAGAS_HEADER in headers or SAGA_HEADER in child.header.fields:
            self._has_saga = True
        elif operation.endpoint:
            self._names.append(f"{operation.endpoint}/{operation.service}/{operation.operation}")
        elif child.workflow_type.name and not is_internal_activity(child.workflow_type.name):
            self._child_starts.append(event)


def _list_related_runs(run: RunEvents) -> list[str]:
    """Last night's cron run did other work, so it is not related to tonight's."""
    started = run.first_event.workflow_execution_started_event_attributes
    is_cron = started.initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE
    previous = "" if is_cron else started.continued_execution_run_id
    ending = getattr(run.last_event, str(run.last_event.WhichOneof("attributes")), None)
    return [previous, getattr(ending, "new_execution_run_id", ""), *run.reset_run_ids]

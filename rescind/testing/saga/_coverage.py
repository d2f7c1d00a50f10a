"""Finds calls in a run's histories that bypassed the fault injector."""

from collections.abc import AsyncIterator, Container
from dataclasses import dataclass

from temporalio.client import Client

from rescind._core.protocol._keys import get_application_queue

_INTERNAL_PREFIX = "rescind."


@dataclass(frozen=True, slots=True)
class BypassedCall:
    """An activity or Nexus operation that the check's workers did not receive."""

    description: str
    has_run: bool
    is_nexus: bool = False


async def find_bypassed_calls(
    client: Client, workflow_id: str, run_id: str | None, intercepted: Container[tuple[str, str, str]]
) -> AsyncIterator[BypassedCall]:
    """Search a run, its later runs and their children. `intercepted` is `FaultInjector.intercepted`."""
    while run_id:
        events = (await client.get_workflow_handle(workflow_id, run_id=run_id).fetch_history()).events
        finished = {event.activity_task_completed_event_attributes.scheduled_event_id for event in events}
        finished |= {event.activity_task_failed_event_attributes.scheduled_event_id for event in events}
        for event in events:
            call = event.activity_task_scheduled_event_attributes
            queue = get_application_queue(call.task_queue.name)
            name = call.activity_type.name
            if _is_application_type(name) and (queue, name, call.activity_id) not in intercepted:
                yield BypassedCall(f"{name} on task queue {queue!r}", has_run=event.event_id in finished)
            if operation := event.nexus_operation_scheduled_event_attributes.operation:
                yield BypassedCall(operation, has_run=True, is_nexus=True)
            child = event.child_workflow_execution_started_event_attributes
            if _is_application_type(child.workflow_type.name):
                run = child.workflow_execution
                async for bypassed in find_bypassed_calls(client, run.workflow_id, run.run_id, intercepted):
                    yield bypassed
        run_id = events[-1].workflow_execution_continued_as_new_event_attributes.new_execution_run_id


def _is_application_type(name: str) -> bool:
    return bool(name) and not name.startswith(_INTERNAL_PREFIX)

"""Handles the ledger's response that a step or an undo has to wait for another saga."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from datetime import timedelta
from typing import TypeVar

from pydantic import JsonValue
from temporalio import activity
from temporalio.client import WorkflowExecutionStatus
from temporalio.exceptions import ApplicationError

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import TAKEN_OVER_FAILURE_TYPE
from rescind.ledger._report import strip_namespace
from rescind.ledger._resource_paths import to_resource_path
from rescind.ledger._results import Blocked, BlockReason, StepIsolation
from rescind.protocol._keys import parse_saga_id, split_saga_id
from rescind.protocol._locks import BLOCKED_FAILURE_TYPE, render_resources
from rescind.protocol._payloads import FailedAttempt, ForwardInput
from rescind.protocol._states import SagaState
from rescind.worker import _workflow_status
from rescind.worker._failures import permanent_error
from rescind.worker._recovery_request import request_recovery
from rescind.worker._runtime import WorkerRuntime

T = TypeVar("T")

_RETRY_DELAY = timedelta(milliseconds=500)

_IN_FLIGHT_WAIT_SECONDS = 0.5
"""How long an attempt waits for another saga's running call before it gives up its activity slot."""

_BLOCKER_MESSAGES = {
    BlockReason.LOCKED: "{resource} is locked by saga {saga}",
    BlockReason.QUEUED: "saga {saga} requested the lock on {resource} first",
    BlockReason.QUARANTINED: "{resource} is locked by saga {saga} and quarantined, because a step needs an operator",
    BlockReason.DEADLOCK: "deadlock: {resource} is locked by saga {saga}, which waits for this saga",
    BlockReason.PREDECESSOR: "the earlier saga {saga} with this workflow ID is neither committed nor undone yet",
    BlockReason.PREDECESSOR_STUCK: "the undo of the earlier saga {saga} with this workflow ID failed and is retried",
    BlockReason.RESTARTED: "saga {saga} has the same workflow ID",
    BlockReason.IN_FLIGHT: "saga {saga} is changing the same resource",
    BlockReason.DEPENDENT: "a later step of saga {saga}, which may depend on this one, is still being undone",
}


def build_step_isolation(tool: AnyTool, request: JsonValue) -> StepIsolation:
    """Return a step's resources and how they are protected."""
    detects_conflicts = True if tool.lock and tool.detect_conflicts is None else tool.detect_conflicts
    permanent = tool.compensate is None or tool.stands(request)
    return StepIsolation(render_resources(tool, request), tool.lock, detects_conflicts, permanent=permanent)


async def admit_step(
    runtime: WorkerRuntime,
    tool: AnyTool,
    params: ForwardInput,
    request: JsonValue,
    begin: Callable[[StepIsolation], Awaitable[T | Blocked]],
) -> T:
    """Call `begin` with the step's resources, and fail the activity without using an attempt if it is blocked."""
    isolation = build_step_isolation(tool, request)
    resources = isolation.resources

    def begin_as_owner(replaces: str | None) -> Awaitable[T | Blocked]:
        return begin(replace(isolation, replaces=replaces))

    result = await _outwait_running_call(lambda: call_as_current_execution(params.saga, begin_as_owner))
    if isinstance(result, Blocked) and result.state is SagaState.SEALED and not result.ahead:
        await recover_blocker(runtime, result)  # usually its workflow has completed since the last sweep
        result = await call_as_current_execution(params.saga, begin_as_owner)
    if not isinstance(result, Blocked):
        return result
    message = f"{describe_blocker(runtime, result, resources)}; nothing was sent"
    if params.resources is None or result.reason is BlockReason.IN_FLIGHT:  # older workflows cannot wait
        await recover_blocker(runtime, result)
        raise waiting_error(message)
    details = FailedAttempt(state=None), list(resources)
    raise ApplicationError(message, *details, type=BLOCKED_FAILURE_TYPE, non_retryable=True)


async def admit_undo(runtime: WorkerRuntime, begin: Callable[[], Awaitable[T | Blocked]]) -> T:
    """Call `begin`, which claims a saga or starts an undo attempt. If it is blocked, have Temporal retry later."""
    result = await _outwait_running_call(begin)
    if not isinstance(result, Blocked):
        return result
    if result.reason is not BlockReason.DEPENDENT:
        await recover_blocker(runtime, result)
    raise waiting_error(f"the undo waits because {describe_blocker(runtime, result)}; nothing was changed")


async def _outwait_running_call(call: Callable[[], Awaitable[T | Blocked]]) -> T | Blocked:
    deadline = time.monotonic() + _IN_FLIGHT_WAIT_SECONDS
    while True:
        result = await call()
        if (
            not isinstance(result, Blocked)
            or result.reason is not BlockReason.IN_FLIGHT
            or time.monotonic() > deadline
        ):
            return result
        await asyncio.sleep(_IN_FLIGHT_WAIT_SECONDS / 10)


async def call_as_current_execution(
    saga: str, call: Callable[[str | None], Awaitable[T | Blocked]]
) -> T | Blocked:
    """Make a ledger call. If the workflow ID was used before, confirm that the saga is running and repeat it."""
    result = await call(None)
    while isinstance(result, Blocked) and result.reason is BlockReason.RESTARTED:
        if not await _is_running(saga):
            raise permanent_error(
                f"the workflow of saga {saga} has ended, and saga {strip_namespace(result.saga)} has its workflow ID; "
                "nothing was sent",
                type=TAKEN_OVER_FAILURE_TYPE,
            )
        result = await call(result.saga)
    return result


async def _is_running(saga: str) -> bool:
    info, client, workflow_id = activity.info(), activity.client(), split_saga_id(saga)[0]
    if info.workflow_id != workflow_id:  # a child saga can outlive its root
        root = await _workflow_status.describe_owner_workflow(client, saga)
        return root.state is _workflow_status.SagaWorkflowState.RUNNING
    run = await _workflow_status.describe_workflow_or_none(client, workflow_id, info.workflow_run_id)
    return run is not None and run.status is WorkflowExecutionStatus.RUNNING


async def recover_blocker(runtime: WorkerRuntime, blocked: Blocked) -> None:
    """Commit or undo the blocking saga if its workflow has ended. Another namespace has its own sweeper."""
    namespace_id, _, saga = blocked.saga.partition("/")
    if namespace_id != runtime.namespace_id:
        return
    await request_recovery(activity.client(), runtime, saga)
    if blocked.reason is BlockReason.PREDECESSOR and await _is_sealed_orphan(runtime, saga):
        await runtime.ledger.mark_orphaned(blocked.saga)


async def _is_sealed_orphan(runtime: WorkerRuntime, saga: str) -> bool:
    rows = await runtime.ledger.look_again([runtime.ledger_saga_id(saga)])
    if parse_saga_id(saga).key or not any(row.state is SagaState.SEALED for row in rows):
        return False  # recovery undoes a keyed saga that its workflow did not commit
    owner = await _workflow_status.describe_owner_workflow(activity.client(), saga)
    return owner.state is _workflow_status.SagaWorkflowState.GONE


def describe_blocker(runtime: WorkerRuntime, blocked: Blocked, resources: Iterable[str] = ()) -> str:
    """Name the blocking saga and the contended one of the caller's `resources`."""
    contended = (name for name in resources if to_resource_path(runtime.namespace_id, name) == blocked.path)
    saga = blocked.saga.removeprefix(f"{runtime.namespace_id}/")
    return _BLOCKER_MESSAGES[blocked.reason].format(resource=next(contended, blocked.name), saga=saga)


def waiting_error(message: str, delay: timedelta = _RETRY_DELAY) -> ApplicationError:
    """Build the retryable failure of an activity that waits for another saga."""
    return ApplicationError(message, FailedAttempt(state=None), type="WaitingForSaga", next_retry_delay=delay)

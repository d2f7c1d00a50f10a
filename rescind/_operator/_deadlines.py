"""Ends every wait for a worker, for the commands and the console.

Temporal lists a frozen or killed worker for minutes, so a check before the request cannot rule one out. A request
therefore waits for one period at a time, and gets another only while there is a sign of a worker. After an outage, for
example, a decision queues behind the other sagas.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from temporalio.client import Client, WorkflowHandle
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.temporal_reads._presence import has_workers
from rescind._operator._connection import RPC_TIMEOUT

_PERIOD_SECONDS = 20.0
_MAX_QUEUED_PERIODS = 6
_MAX_WORKING_PERIODS = 30


class NoReplyError(RPCError):
    """No worker has answered in time. As after any other failed request, one may still act on it."""

    def __init__(self) -> None:
        super().__init__("no worker responded in time", RPCStatusCode.DEADLINE_EXCEEDED, b"")


async def await_update[T](
    client: Client, update: Coroutine[Any, Any, T], target: str | WorkflowHandle[Any, Any]
) -> T:
    """Wait for an Update while workers take tasks from `target`, which is a task queue or a workflow on it."""

    async def is_served() -> bool:
        if isinstance(target, str):
            return await _is_polled(client, target)
        return await _is_polled(client, (await target.describe(rpc_timeout=RPC_TIMEOUT)).task_queue)

    return await _await_reply(update, is_served, _MAX_QUEUED_PERIODS)


async def await_result[T](client: Client, result: Coroutine[Any, Any, T], workflow_id: str) -> T:
    """Wait for the result of a system workflow, or of an Update that it has accepted.

    An idle worker polls only once a minute, so a workflow that waits for an activity or a timer counts as served.
    """

    async def is_served() -> bool:
        run = await client.get_workflow_handle(workflow_id).describe(rpc_timeout=RPC_TIMEOUT)
        if not run.raw_description.HasField("pending_workflow_task"):
            return True
        task = run.raw_description.pending_workflow_task
        if task.attempt > 1:  # a frozen worker's open polls still take tasks, so it seems to be polling
            return False
        age = datetime.now(UTC) - task.scheduled_time.ToDatetime(UTC)
        return age.total_seconds() < _PERIOD_SECONDS / 4 or await _is_polled(client, run.task_queue)

    return await _await_reply(result, is_served, _MAX_WORKING_PERIODS)


async def execute_system_workflow(client: Client, workflow: Any, params: object, **options: Any) -> Any:
    """Like `Client.execute_workflow`, but raise `NoReplyError` if no worker serves the workflow."""
    return await await_result(client, client.execute_workflow(workflow, params, **options), options["id"])


async def _await_reply[T](
    request: Coroutine[Any, Any, T], is_served: Callable[[], Awaitable[bool]], max_periods: int
) -> T:
    sending = asyncio.create_task(request)
    try:
        for _ in range(max_periods):
            await asyncio.wait([sending], timeout=_PERIOD_SECONDS)
            if sending.done():
                break
            # An overloaded server may still accept the request. The SDK raises `ValueError` for an unknown status.
            with suppress(RPCError, ValueError):
                if not await is_served():
                    break
        if not sending.done():
            raise NoReplyError
        return sending.result()
    finally:
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)


async def _is_polled(client: Client, task_queue: str) -> bool:
    return await has_workers(client, None, task_queue, "workflow", within=timedelta(seconds=_PERIOD_SECONDS))

"""Lets a running step, compensation or lookup outlast the grace period of its worker's shutdown.

The SDK has one grace period for all activities, and it is fixed before any call's timeout is known. A long one would
delay each deploy of a worker with long activities that are not steps. So the period stays short, and an attempt hears
of the cancellation that ends it only when its own timeout has passed. The SDK waits for every activity to end.

By default, the grace period is the longest timeout in any step's declaration. Once it has passed, a workflow's
cancellation or a missed heartbeat can no longer interrupt a step that is still running. If the application sets a
nonzero `graceful_shutdown_timeout`, steps are cancelled after that time, but compensations and lookups may still
finish.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from temporalio import activity

from rescind._temporal_compat import hide_activity_cancellation


async def outlast_shutdown[T](work: Coroutine[Any, Any, T]) -> T:
    """Run an activity's work, and hold back a shutdown's cancellation until its Start-To-Close timeout has passed.

    Any other cancellation is passed on immediately. The SDK sends none after that of a shutdown.
    """
    loop = asyncio.get_running_loop()
    timeout = activity.info().start_to_close_timeout
    ends_at = loop.time() + (timeout.total_seconds() if timeout else 0)
    with hide_activity_cancellation() as reveal:  # a step may poll `activity.is_cancelled()`
        task = asyncio.ensure_future(work)

    def cancel() -> None:
        reveal()
        task.cancel("Activity cancelled")

    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            details = activity.cancellation_details()
            is_shutdown = details is not None and details.worker_shutdown
            loop.call_at(ends_at if is_shutdown else 0, cancel)  # a time in the past means immediately
    return task.result()

"""Wakes the workflows that wait past a pivot when their saga changes, so that their own polls can be rare.

A workflow registers in the ledger, which marks it as due in the transaction that changes the saga. So it does not
matter who makes the change: an operator, a lookup or a late attempt. Any worker then signals the reconciliation, or
completes the activity in which the application's workflow waits. A signal to that workflow would reach its own dynamic
handler, and a reset would deliver it again.
"""

import asyncio
import logging

from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._waiters import Waiter, WaitingSagas
from rescind._core.protocol._system_workflows import REFRESH_SIGNAL
from rescind._core.worker.runtime._failures import truncated_message
from rescind._core.worker.runtime._outage_log import OUTAGE_STATUSES
from rescind._core.worker.runtime._runtime import WorkerRuntime

_LOG = logging.getLogger(__name__)

_WAITERS_PER_CALL = 50


async def register_waiter(
    runtime: WorkerRuntime, waiter: Waiter, first_poll: float, settle_seconds: float = 0
) -> float:
    """Have a workflow woken by the next change, and return the seconds after which it should look by itself.

    That poll covers a registration that the ledger has lost. Its delay is at least `first_poll`, and grows with
    the time for which the saga has not changed.
    """
    unchanged_for = await WaitingSagas(runtime.ledger).register(waiter, settle_seconds)
    return max(first_poll, min(4 * unchanged_for, TIMINGS.max_waiting_poll_seconds))


async def keep_waking(client: Client, runtime: WorkerRuntime, is_due: asyncio.Event) -> None:
    """Wake the namespace's due waiters whenever the event is set."""
    while await is_due.wait():
        is_due.clear()
        sagas = WaitingSagas(runtime.ledger)
        try:
            while waiters := await sagas.take(
                runtime.namespace_id, _WAITERS_PER_CALL, TIMINGS.wake_lease_seconds
            ):
                for waiter in (each for each in waiters if each.due):
                    if await _wake(client, waiter):
                        await sagas.remove(waiter)
        except Exception as error:  # noqa: BLE001  (no failure here may end the loop)
            _LOG.warning(
                "Could not wake a waiting workflow, and will try again: %s", truncated_message(error)
            )


async def _wake(client: Client, waiter: Waiter) -> bool:
    """Return whether the workflow was woken, or has stopped waiting. During an outage, raise."""
    timeout = TIMINGS.workflow_describe_timeout
    try:
        if not waiter.activity_id:
            await client.get_workflow_handle(waiter.workflow_id).signal(REFRESH_SIGNAL, rpc_timeout=timeout)
        else:  # Temporal accepts this while the activity is backing off
            await client.get_async_activity_handle(
                workflow_id=waiter.workflow_id, run_id=waiter.run_id, activity_id=waiter.activity_id
            ).complete(rpc_timeout=timeout)
    except RPCError as error:
        if error.status in OUTAGE_STATUSES:
            raise
        if error.status not in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            _LOG.warning("Could not wake %s, and will try again: %s", waiter.workflow_id, error)
            return False
    return True

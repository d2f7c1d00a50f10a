"""The activities that wait for locks and for the outcome of a predecessor."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.client import WorkflowExecutionStatus
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind.ledger import EffectAddress, LedgerError, TakenOver
from rescind.ledger._locks import EarlierOutcome
from rescind.ledger._report import strip_namespace
from rescind.ledger._results import Blocked, BlockReason
from rescind.protocol._keys import make_effect_key
from rescind.protocol._locks import (
    CHECK_ONCE_ACTIVITY,
    WAIT_FOR_LOCKS_ACTIVITY,
    LockRequest,
    OnceInput,
    OnceResult,
)
from rescind.protocol._states import SagaState
from rescind.protocol._system_workflows import undo_id
from rescind.worker._admission import (
    call_as_current_execution,
    describe_blocker,
    recover_blocker,
    waiting_error,
)
from rescind.worker._failures import permanent_error, taken_over_error
from rescind.worker._runtime import WorkerRuntime
from rescind.worker._workflow_status import describe_workflow_or_none

_WATCH_SECONDS = 10.0
"""The length of one attempt. The next one renews the request, which a closed workflow thereby stops doing."""

_RESPONSE_TIMEOUT = timedelta(seconds=3)

_MIN_POLL_SECONDS = 0.025
_MAX_POLL_SECONDS = 0.5
_POLL_SECONDS_PER_SAGA_AHEAD = 0.05
_RECOVERY_INTERVAL_SECONDS = 2.0

_REMEDIES = {
    BlockReason.QUARANTINED: "Resolve that step (see `rescind unresolved`) and start again",
    BlockReason.DEADLOCK: "Declare all resources up front with Saga(locks=[...])",
}
"""The reasons for which waiting is pointless."""


def create_lock_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the activities for a worker to register."""
    poll_slot = asyncio.Lock()

    @activity.defn(name=WAIT_FOR_LOCKS_ACTIVITY.name)
    async def wait_for_locks(request: LockRequest) -> None:
        await _LockWaiter(runtime, request).wait(poll_slot)

    @activity.defn(name=CHECK_ONCE_ACTIVITY.name)
    async def check_once(params: OnceInput) -> OnceResult:
        return await _check_once(runtime, params)

    return wait_for_locks, check_once


class _LockWaiter:
    """One attempt of the activity that waits for locks."""

    def __init__(self, runtime: WorkerRuntime, request: LockRequest) -> None:
        self._runtime, self._request = runtime, request
        key = make_effect_key(request.saga, request.requester)
        self.address = EffectAddress(runtime.ledger_saga_id(request.saga), request.epoch, key, ())
        info = activity.info()
        self._started = time.monotonic()
        self._scheduled = self._started - (info.started_time - info.scheduled_time).total_seconds()

    @property
    def has_timed_out(self) -> bool:
        return time.monotonic() >= self._scheduled + self._request.timeout

    async def wait(self, poll_slot: asyncio.Lock) -> None:
        """Return or fail if the request is decided. Otherwise continue in the background, without an activity slot."""
        blocked = await self.acquire_after_recovery()
        if blocked is None:
            return
        if blocked.reason in _REMEDIES or self.has_timed_out:
            await self._runtime.ledger.withdraw_request(self.address)
            raise permanent_error(self._format_refusal(blocked), type="LockUnavailable")
        task = asyncio.create_task(self._complete_later(blocked, poll_slot))
        self._runtime.background_tasks.add(task)
        task.add_done_callback(self._runtime.background_tasks.discard)
        activity.raise_complete_async()

    async def acquire_after_recovery(self) -> Blocked | None:
        """Make the request. A blocker whose workflow has completed is committed first, so even fail-fast succeeds."""
        blocked = await self._acquire()
        recovered: set[str] = set()
        # Recovery is left to the first waiter for one attempt only, because its workflow may have ended too.
        is_overdue = activity.info().attempt > 1 or self.has_timed_out
        while blocked and blocked.saga not in recovered and (not blocked.ahead or is_overdue):
            recovered.add(blocked.saga)
            await recover_blocker(self._runtime, blocked)
            blocked = await self._acquire()
        return blocked

    async def _acquire(self) -> Blocked | None:
        request, ledger = self._request, self._runtime.ledger
        try:
            return await call_as_current_execution(
                request.saga,
                lambda replaces: ledger.acquire(
                    self.address, request.resources, take=request.take, replaces=replaces
                ),
            )
        except TakenOver as error:
            raise taken_over_error(error) from error

    async def _complete_later(self, blocked: Blocked, poll_slot: asyncio.Lock) -> None:
        """Complete the activity once the request is granted. Leave any other outcome to the next attempt."""
        handle = activity.client().get_async_activity_handle(task_token=activity.info().task_token)
        remaining: Blocked | None = blocked
        try:
            with suppress(LedgerError, RPCError, ApplicationError):
                remaining = await self._poll(blocked, poll_slot)
        finally:  # also at shutdown, so that another worker continues immediately
            with suppress(RPCError):  # the activity was cancelled, or it times out and is retried
                if remaining is None:
                    await handle.complete(rpc_timeout=_RESPONSE_TIMEOUT)
                else:
                    failure = waiting_error(self._describe(remaining), timedelta(milliseconds=1))
                    await handle.fail(failure, rpc_timeout=_RESPONSE_TIMEOUT)

    async def _poll(self, blocked: Blocked, poll_slot: asyncio.Lock) -> Blocked | None:
        """Poll most often at the head of a moving queue. All waiters of a worker share one connection for this."""
        end = min(self._started + _WATCH_SECONDS, self._scheduled + self._request.timeout)
        moved, recovered = self._scheduled, self._started
        while blocked.reason not in _REMEDIES and (now := time.monotonic()) < end:
            interval = min(_MIN_POLL_SECONDS + (now - moved) / 20, _MAX_POLL_SECONDS)
            await asyncio.sleep(min(interval + blocked.ahead * _POLL_SECONDS_PER_SAGA_AHEAD, end - now))
            async with poll_slot:
                current = await self._runtime.ledger.poll_request(self.address)
            is_due = now - recovered > _RECOVERY_INTERVAL_SECONDS
            if current and not current.ahead and (is_due or current.state is SagaState.SEALED):
                recovered = now
                await recover_blocker(self._runtime, current)
                current = await self._runtime.ledger.poll_request(self.address)
            current = current or await self._acquire()
            if current is None:
                return None
            moved, blocked = moved if current == blocked else now, current
        return blocked

    def _describe(self, blocked: Blocked) -> str:
        return describe_blocker(self._runtime, blocked, self._request.resources)

    def _format_refusal(self, blocked: Blocked) -> str:
        if blocked.reason in _REMEDIES:
            return f"{self._describe(blocked)}. Nothing was sent. {_REMEDIES[blocked.reason]}"
        command = "rescind locks" if blocked.path else "rescind unresolved"
        return (
            f"{self._describe(blocked)}, and lock_timeout has passed. Nothing was sent. Check `{command}` and start "
            "again"
        )


async def _check_once(runtime: WorkerRuntime, params: OnceInput) -> OnceResult:
    """Check without writing first, so that a rejected saga does not appear as the workflow ID's newest."""
    waiter = _LockWaiter(
        runtime, LockRequest(**params.model_dump(), requester="once", resources=(), take=True)
    )
    result = await _find_earlier_effects(runtime, waiter)
    if result.sagas:
        return result
    await waiter.acquire_after_recovery()  # from now on, a predecessor's delayed first step is rejected
    return await _find_earlier_effects(runtime, waiter)


async def _find_earlier_effects(runtime: WorkerRuntime, waiter: _LockWaiter) -> OnceResult:
    ledger, address = runtime.ledger, waiter.address
    if blocked := await ledger.poll_request(address):
        await recover_blocker(runtime, blocked)
        blocked = await ledger.poll_request(address)
    if blocked and blocked.reason is BlockReason.PREDECESSOR:
        undecided: str | None = strip_namespace(blocked.saga)
    else:
        undecided = await _find_running_undo(await ledger.earlier_outcomes(address.saga))
    if undecided:
        reason = f"the earlier saga {undecided} with this workflow ID is being undone, or may still be"
        if not waiter.has_timed_out:
            raise waiting_error(reason)
        return OnceResult(
            sagas=[undecided], reason=f"{reason}. Nothing was done. Start again once it has ended"
        )
    outcomes = await ledger.earlier_outcomes(address.saga)  # again, because an undo may just have ended
    sagas = [strip_namespace(outcome.saga) for outcome in outcomes]
    completed = [strip_namespace(outcome.saga) for outcome in outcomes if outcome.completed]
    if completed or not sagas:
        return OnceResult(sagas=completed)
    return OnceResult(
        sagas=sagas,
        reason=f"the earlier saga {sagas[0]} with this workflow ID was not fully undone. Nothing was done. Undo its "
        "remaining steps (see `rescind unresolved`) or use another workflow ID",
    )


async def _find_running_undo(outcomes: Sequence[EarlierOutcome]) -> str | None:
    """Find an undo that the ledger may not show yet, for example because it waits for approval."""
    for saga in (strip_namespace(outcome.saga) for outcome in outcomes):
        undo = await describe_workflow_or_none(activity.client(), undo_id(saga))
        if undo is not None and undo.status is WorkflowExecutionStatus.RUNNING:
            return saga
    return None

"""The activities in which a saga waits for its declared locks, and checks `once` against earlier executions.

The ledger decides who gets a lock (`ledger/sql/locks.sql`), and `saga/_locks.py` starts these activities. The
background wait must end within the activity's timeout, which `tests/rescind/worker/test_lock_activities.py` checks.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.ledger._errors import LedgerError
from rescind._core.ledger._locks import EarlierOutcome
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import Blocked, BlockReason, EffectAddress
from rescind._core.protocol._keys import make_effect_key
from rescind._core.protocol._locks import (
    CHECK_ONCE_ACTIVITY,
    WAIT_FOR_LOCKS_ACTIVITY,
    LockRequest,
    OnceInput,
    OnceResult,
)
from rescind._core.protocol._states import SagaState
from rescind._core.protocol._system_workflows import undo_id
from rescind._core.temporal_reads import _workflow_status
from rescind._core.worker.coordination._isolation import (
    BLOCKER_MESSAGES,
    REMEDIES,
    call_as_current_execution,
    describe_blocker,
    recover_blocker,
    waiting_error,
)
from rescind._core.worker.coordination._workflow_retries import check_earlier_attempts
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._failures import (
    fail_on_takeover,
    permanent_error,
)
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._time_skipping import is_time_skipping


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
    """One attempt of the activity that waits for locks.

    `wait` makes the request. If it has to queue, the activity frees its slot through asynchronous completion, and a
    background task polls the ledger. That task completes the activity, or fails it so that Temporal starts the next
    attempt. Only `wait` rejects a request. The timeout counts from when the activity was first scheduled.
    """

    def __init__(self, runtime: WorkerRuntime, request: LockRequest) -> None:
        self._runtime = runtime
        self._request = request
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
        if blocked.reason in REMEDIES or self.has_timed_out:
            await self._runtime.ledger.withdraw_request(self.address)
            raise permanent_error(self._format_rejection(blocked), type="LockUnavailable")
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
        while blocked and blocked.saga not in recovered:
            if blocked.ahead and not is_overdue:
                break
            recovered.add(blocked.saga)
            await recover_blocker(self._runtime, blocked)
            blocked = await self._acquire()
        return blocked

    async def _acquire(self) -> Blocked | None:
        request = self._request
        ledger = self._runtime.ledger
        with fail_on_takeover():
            return await call_as_current_execution(
                request.saga,
                lambda replaces: ledger.acquire(
                    self.address,
                    request.resources,
                    take=request.take,
                    replaces=replaces,
                    labels=request.labels,
                ),
            )

    async def _complete_later(self, blocked: Blocked, poll_slot: asyncio.Lock) -> None:
        """Complete the activity once the request is granted. Leave any other outcome to the next attempt."""
        handle = get_client().get_async_activity_handle(task_token=activity.info().task_token)
        remaining: Blocked | None = blocked
        try:
            with suppress(LedgerError, RPCError, ApplicationError):
                remaining = await self._poll(blocked, poll_slot)
        finally:  # also at shutdown, so that another worker continues immediately
            with suppress(RPCError):  # the activity was cancelled, or it times out and is retried
                # The time-skipping server garbles an empty result. Its next attempt finds the request granted.
                if remaining is None and not await is_time_skipping(get_client()):
                    await handle.complete(rpc_timeout=TIMINGS.lock_response_timeout)
                else:
                    failure = waiting_error(self._describe(remaining or blocked), timedelta(milliseconds=1))
                    await handle.fail(failure, rpc_timeout=TIMINGS.lock_response_timeout)

    async def _poll(self, blocked: Blocked, poll_slot: asyncio.Lock) -> Blocked | None:
        """Poll until the request is granted, and return None. Return the blocker if this attempt stops waiting first.

        Polls are most frequent at the head of a moving queue. `poll_slot` makes all waiters of a worker share one
        connection for them.
        """
        end = min(self._started + TIMINGS.lock_watch_seconds, self._scheduled + self._request.timeout)
        moved_at = self._scheduled
        recovered_at = self._started
        while blocked.reason not in REMEDIES:
            now = time.monotonic()
            if now >= end:
                break
            await asyncio.sleep(min(_compute_poll_interval(blocked, now - moved_at), end - now))
            async with poll_slot:
                current = await self._runtime.ledger.poll_request(self.address)
            # Only the first waiter checks whether the blocker's workflow has ended.
            if current and not current.ahead:
                is_due = now - recovered_at > TIMINGS.lock_holder_recovery_seconds
                if is_due or current.state is SagaState.SEALED:
                    recovered_at = now
                    await recover_blocker(self._runtime, current)
                    current = await self._runtime.ledger.poll_request(self.address)
            if current is None:  # a poll only reads, so the locks have yet to be taken
                current = await self._acquire()
            if current is None:
                return None
            if current != blocked:
                moved_at = now
            blocked = current
        return blocked

    def _describe(self, blocked: Blocked) -> str:
        return describe_blocker(self._runtime, blocked, self._request.resources)

    def _format_rejection(self, blocked: Blocked) -> str:
        if blocked.reason in REMEDIES:
            return f"{self._describe(blocked)}. Nothing was sent. {REMEDIES[blocked.reason]}"
        command = "rescind locks" if blocked.path else "rescind unresolved"
        return (
            f"{self._describe(blocked)}, and lock_timeout has passed. Nothing was sent. Check `{command}` and start "
            "again"
        )


def _compute_poll_interval(blocked: Blocked, seconds_since_move: float) -> float:
    """Return the seconds until a waiter's next poll, which grow while its queue stands still and with its position."""
    interval = min(TIMINGS.min_lock_poll_seconds + seconds_since_move / 20, TIMINGS.max_lock_poll_seconds)
    return interval + blocked.ahead * TIMINGS.lock_poll_seconds_per_waiter


async def _check_once(runtime: WorkerRuntime, params: OnceInput) -> OnceResult:
    """Return the earlier sagas with this workflow ID that forbid a repetition.

    For `once=True`, the first check does not register the saga, so that a rejected saga does not appear as the workflow
    ID's newest. A request for no locks then registers it, and the second check finds what a predecessor did in between.
    """
    request = LockRequest(**params.model_dump(exclude={"once"}), requester="once", resources=(), take=True)
    waiter = _LockWaiter(runtime, request)
    if params.once is False:
        return OnceResult(sagas=[], is_of_retry=True)
    if params.once is None:
        result = await check_earlier_attempts(runtime, params.saga)
        if result.is_undecided and not waiter.has_timed_out:
            raise waiting_error(BLOCKER_MESSAGES[BlockReason.PREDECESSOR].format(saga=result.sagas[0]))
        return result
    result = await _find_earlier_effects(runtime, waiter)
    if result.sagas:
        return result
    await waiter.acquire_after_recovery()  # from now on, a predecessor's delayed first step is rejected
    return await _find_earlier_effects(runtime, waiter)


async def _find_earlier_effects(runtime: WorkerRuntime, waiter: _LockWaiter) -> OnceResult:
    """Return the earlier sagas whose effects may remain. While one is undecided, retry until the waiter times out."""
    ledger = runtime.ledger
    address = waiter.address
    if blocked := await ledger.poll_request(address):
        await recover_blocker(runtime, blocked)
        blocked = await ledger.poll_request(address)
    if blocked and blocked.reason is BlockReason.PREDECESSOR:
        undecided: str | None = strip_namespace(blocked.saga)
    else:
        undecided = await _find_running_undo(await ledger.earlier_outcomes(address.saga))
    if undecided:
        reason = f"the earlier saga {undecided} with this workflow ID is unfinished or being undone, or may still be"
        if not waiter.has_timed_out:
            raise waiting_error(reason)
        return OnceResult(
            sagas=[undecided], reason=f"{reason}. Nothing was done. Start again once it has ended"
        )
    outcomes = await ledger.earlier_outcomes(address.saga)  # again, because an undo may just have ended
    sagas = [strip_namespace(outcome.saga) for outcome in outcomes]
    completed = [strip_namespace(outcome.saga) for outcome in outcomes if outcome.completed]
    if completed or not sagas:
        return OnceResult(sagas=completed, is_whole=any(outcome.is_whole for outcome in outcomes))
    return OnceResult(
        sagas=sagas,
        reason=f"the earlier saga {sagas[0]} with this workflow ID was not fully undone. Nothing was done. Undo its "
        "remaining steps (see `rescind unresolved`) or use another workflow ID",
    )


async def _find_running_undo(outcomes: Sequence[EarlierOutcome]) -> str | None:
    """Find an undo that the ledger may not show yet, for example because it waits for approval."""
    for saga in (strip_namespace(outcome.saga) for outcome in outcomes):
        if await _workflow_status.is_workflow_open(get_client(), undo_id(saga)):
            return saga
    return None

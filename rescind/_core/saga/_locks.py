"""The workflow side of isolation: declared locks, steps that must wait for another saga, and `once`.

Taking the locks of `Saga(locks=...)` costs one activity, and so does the check for `once=True` or in a workflow
retry. A workflow that entered its block before `locks` was added takes the locks at its next step.

A lock covers every name below its own, down to 32 levels. A name that is given as a tuple takes each value literally.
Empty levels, `.` and a final `*` are ignored, and there are no other wildcards.

A saga with a key does not wait for the stuck and in-doubt steps of earlier sagas with another key.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Literal, cast

from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, is_cancelled_exception
from temporalio.worker import StartChildWorkflowInput
from temporalio.workflow import ActivityHandle

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import (
    TAKEN_OVER_FAILURE_TYPE,
    AlreadyCommitted,
    SagaRefused,
    StepFailed,
    get_cause_message,
    get_failure_type,
    raise_if_taken_over,
)
from rescind._core.protocol import _locks
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._report import Record
from rescind._core.saga._cancellation import is_workflow_cancelled
from rescind._core.saga._labels import build_labels
from rescind._core.saga._patches import Marker, Patch
from rescind._core.saga._rollback_state import is_savepoint_rolled_back
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._state import SagaContext

_MAX_LISTED_SAGAS = 3

_MAX_REPEATED_LOCK_BYTES = 500
"""Limits the held locks that each step's input repeats.

A workflow task can schedule 500 steps, and the server terminates a workflow if the task exceeds 4 MiB.
"""

_PARENT_LOCKS_MEMO = "rescind-locks"
"""Passes lock names to a child saga. It is a memo, because names can contain personal data and codecs skip headers."""

_warned_workflow_types: set[str] = set()


def validate_locks(names: Iterable[_locks.ResourceName], timeout: timedelta) -> tuple[str, ...]:
    """Return the normalized names. They usually come from the workflow's input, so bad ones raise `SagaRefused`."""
    if timeout < timedelta(0):
        raise SagaRefused(
            "lock_timeout must not be negative. Nothing was done. Use zero to fail without waiting"
        )
    try:
        names = names if isinstance(names, str) else list(names)
        normalized = _locks.normalize_resource_names(names, Patch.ANY_LOCK_PATH.is_active)
    except (TypeError, ValueError) as error:
        raise SagaRefused(f"the saga's locks are invalid: {error}. Nothing was done") from None
    # `locks=("orders", order)` was probably meant as one path, but declares two locks.
    if any(_is_single_word(first) and _is_single_word(second) for first, second in pairwise(names)):
        _warn_about_split_lock()
    return normalized


def _is_single_word(name: _locks.ResourceName) -> bool:
    return isinstance(name, str) and "/" not in name


def _warn_about_split_lock() -> None:
    workflow_type = workflow.info().workflow_type
    if not workflow.unsafe.is_replaying() and workflow_type not in _warned_workflow_types:
        _warned_workflow_types.add(workflow_type)
        workflow.logger.warning(
            f"{workflow_type} lists several words in `locks`. Each is a lock of its own that covers everything below "
            "it, so unrelated sagas may wait. For one resource, write locks=[('orders', order)]. If you mean separate "
            "locks, write locks=[('orders',), ('stock',)]"
        )


async def acquire_declared_locks(context: SagaContext, names: tuple[str, ...]) -> None:
    """Wait until the saga holds the locks in `names`. Its steps take any that a parent saga has passed on.

    Raises:
        StepFailed: A lock is quarantined, or the wait timed out or would never end.
    """
    inherited = workflow.memo_value(_PARENT_LOCKS_MEMO, (), type_hint=list[str]) if context.parent else ()
    context.set_locks((*names, *inherited))
    if not names or not Marker.LOCKS.is_active():
        return
    requester = f"{context.parent.step}/locks" if context.parent else "locks"
    try:
        await _start_wait(context, requester, names, context.options.lock_timeout, take=True)
    except ActivityError as error:
        raise_if_taken_over(error)
        if is_cancelled_exception(error):
            raise asyncio.CancelledError from error
        raise StepFailed(get_cause_message(error), step=requester, absent=True) from error
    if not inherited:
        context.note_locks_taken()
    context.set_headline("running")


def list_step_locks(context: SagaContext) -> tuple[str, ...]:
    """Return the locks for the ledger to check before a step. A long list is omitted once the saga holds them."""
    is_long = len(to_json(context.locks)) > _MAX_REPEATED_LOCK_BYTES
    return () if is_long and context.has_taken_locks else context.locks


def pass_locks_to_child(context: SagaContext, call: StartChildWorkflowInput) -> None:
    """Make a child saga's steps take the locks that its parent did not take on entry."""
    if context.locks and not context.has_taken_locks:
        call.memo = {**(call.memo or {}), _PARENT_LOCKS_MEMO: list(context.locks)}


async def run_when_admitted[T](
    context: SagaContext, record: Record, run_forward: Callable[[], Awaitable[T]]
) -> T:
    """Run a step's forward activity, and again after each wait for another saga.

    The wait is a separate activity, so the step's retry policy and timeouts do not apply to it. If it fails, settling
    the step removes the request from the queue.
    """
    blocked_since: datetime | None = None
    while True:
        try:
            return await run_forward()
        except ActivityError as error:
            cause = error.cause
            is_blocked = isinstance(cause, ApplicationError) and cause.type == _locks.BLOCKED_FAILURE_TYPE
            if not is_blocked or _is_cancelled(context):
                raise
            # `BLOCKED_FAILURE_TYPE` describes the details. A failure in an old history lacks the third.
            _, names, *optional = cast("ApplicationError", cause).details
            must_take = any(optional)
            if not (Patch.STEP_WAITS.is_active() or must_take):
                raise
        blocked_since = blocked_since or workflow.now()
        timeout = context.options.lock_timeout - (workflow.now() - blocked_since)
        wait = _start_wait(context, record.step, tuple(names), timeout, take=must_take)
        await context.in_flight.wait_for_step(record.step, wait)
        context.set_headline("running")


def _is_cancelled(context: SagaContext) -> bool:
    """Detect a cancellation that the SDK dropped because the activity ended at the same time."""
    task = asyncio.current_task()
    is_requested = is_workflow_cancelled() or bool(task and task.cancelling())
    return is_requested or context.progress.is_closed or is_savepoint_rolled_back(context.saga)


def _start_wait(
    context: SagaContext, requester: str, names: tuple[str, ...], timeout: timedelta, *, take: bool
) -> ActivityHandle[None]:
    """Start the activity that waits until the resources are free, and with `take` also locks them."""
    request = _locks.LockRequest(
        saga=context.saga,
        epoch=context.epoch,
        requester=requester,
        resources=names,
        take=take,
        timeout=timeout.total_seconds(),
        labels=build_labels(context),
    )
    context.set_headline("waiting for its locks" if take else "waiting for another saga")
    summary = f"wait for {', '.join(names) or 'an earlier saga with this workflow ID'}"
    return start_internal_activity(_locks.WAIT_FOR_LOCKS_ACTIVITY, request, f"{requester}/wait", summary)


def may_follow_failed_attempt(context: SagaContext) -> bool:
    """Return whether this run is a workflow retry, or may continue one.

    Continue-as-new resets the attempt's number, but passes on the `execution` of the sagas' IDs.
    """
    info = workflow.info()
    if info.attempt > 1:
        return True
    can_retry = info.retry_policy is not None and info.retry_policy.maximum_attempts != 1
    return can_retry and not info.cron_schedule and bool(parse_saga_id(context.saga).execution)


async def _run_once_check(context: SagaContext, *, once: bool | None) -> _locks.OnceResult:
    params = _locks.OnceInput(
        saga=context.saga,
        epoch=context.epoch,
        timeout=context.options.lock_timeout.total_seconds(),
        once=once,
    )
    spec = _locks.CHECK_ONCE_ACTIVITY
    timeout = spec.start_to_close + timedelta(seconds=TIMINGS.history_read_seconds if once is None else 0)
    summary = "check for a completed saga"
    try:
        return await start_internal_activity(spec, params, "done-before", summary, start_to_close=timeout)
    except ActivityError as error:
        if get_failure_type(error) == TAKEN_OVER_FAILURE_TYPE and Patch.RAISE_TAKEOVER_ON_ENTRY.is_active():
            raise_if_taken_over(error)
        raise


async def require_no_earlier_commit(context: SagaContext, *, once: Literal[False] | None) -> None:
    """Raise `SagaRefused` if an earlier attempt of this workflow has committed a saga with the same key.

    `once=False` runs the activity too, which then finds nothing. So a replay does not depend on that option, whether it
    is added later or is the value of a `workflow.patched`.
    """
    earlier = await _run_once_check(context, once=once)
    if not earlier.is_of_retry:
        earlier = _select_own_attempts(context, earlier, once=once)
    if earlier.is_undecided:  # a later attempt may be allowed to run the saga, so this is no refusal
        raise ApplicationError(
            f"the saga {earlier.sagas[0]} of an earlier attempt is neither committed nor undone yet, and lock_timeout "
            "has passed. Nothing was done. Check `rescind unresolved` if the workflow's next attempt fails too",
            type="LockUnavailable",
        )
    if earlier.sagas:
        refusal = AlreadyCommitted if earlier.is_whole else SagaRefused
        raise refusal(
            earlier.reason
            or f"an earlier attempt of this workflow has committed the saga {earlier.sagas[0]}. Its steps stay, and "
            "nothing was done again. Catch SagaRefused to go on with the remaining work, or pass once=False if every "
            "attempt should run the saga"
        )


def _select_own_attempts(
    context: SagaContext, earlier: _locks.OnceResult, *, once: Literal[False] | None
) -> _locks.OnceResult:
    """Narrow the answer of a worker that has answered as for `once=True` to the commits of this start.

    Nothing in that answer separates the firings of a cron schedule, so those are not refused.
    """
    info = workflow.info()
    is_retry = info.attempt > 1 and not info.cron_schedule
    if earlier.reason or once is False or not is_retry:
        return _locks.OnceResult(sagas=[])
    first_run_id = parse_saga_id(context.saga).first_run_id
    own = [saga for saga in earlier.sagas if parse_saga_id(saga).first_run_id == first_run_id]
    return _locks.OnceResult(sagas=own)


async def require_first_execution(context: SagaContext) -> None:
    """Wait for earlier sagas with this workflow ID and key, and raise `SagaRefused` if effects remain."""
    earlier = await _run_once_check(context, once=True)
    if earlier.sagas:
        refusal = AlreadyCommitted if earlier.is_whole else SagaRefused
        raise refusal(
            earlier.reason
            or f"a saga with this workflow ID has already completed: {', '.join(earlier.sagas[:_MAX_LISTED_SAGAS])}. "
            "Nothing was done. To repeat the work, undo that saga first or use another workflow ID"
        )

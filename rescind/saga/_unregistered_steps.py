"""Ends a call to an `undoable` activity whose worker cannot run it as a step.

The extra commands follow only failures that earlier releases could not produce, so they need no patch.
"""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import NoReturn

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError, RetryState
from temporalio.worker import StartActivityInput

from rescind.protocol._payloads import GENERIC_SETTLE_ACTIVITY, FailedAttempt, ForwardInput, StepResult
from rescind.protocol._remote_calls import FENCE_STEP_ACTIVITY, UNREGISTERED_FAILURE_TYPES
from rescind.protocol._step_record import Record
from rescind.saga._concurrency import await_shielded, raise_if_evicted
from rescind.saga._start_activity import make_activity_error, start_internal_activity
from rescind.saga._state import SagaContext

_PROMPT_ATTEMPTS = 12
"""Made a second apart. During a rolling deploy, one of them is likely to reach a worker that has the plugin."""

_MAX_ATTEMPTS = _PROMPT_ATTEMPTS + 40
_DEPLOY_INTERVAL = timedelta(seconds=15)
"""A worker that has the plugin but lacks the declaration gets ten minutes to be replaced."""


def fail_if_unregistered(call: StartActivityInput) -> StartActivityInput:
    """Make the server report an unregistered step, which its unlimited retry policy would hide forever."""
    params, policy = call.args[0] if call.args else None, call.retry_policy
    if not isinstance(params, ForwardInput) or params.tries is None or policy is None:
        return call
    types = [*(policy.non_retryable_error_types or ()), *UNREGISTERED_FAILURE_TYPES]
    return dataclasses.replace(
        call, retry_policy=dataclasses.replace(policy, non_retryable_error_types=types)
    )


async def run_when_registered(
    context: SagaContext, record: Record, run_forward: Callable[[], Awaitable[StepResult]]
) -> StepResult:
    """Run a step's forward activity, retrying for a limited time while its workers do not know it."""
    attempts = itertools.count(1)
    while True:
        try:
            return await run_forward()
        except ActivityError as error:
            if not _is_unregistered(error):
                raise
            has_plugin = GENERIC_SETTLE_ACTIVITY in str(error.cause)  # the SDK lists the worker's activities
            identity = error.identity
        attempt = next(attempts)
        if attempt == 1:
            missing = "the `undoable` declaration" if has_plugin else "RescindPlugin"
            workflow.logger.warning(
                f"the worker {identity} lacks {missing}, so {record.tool} waits and was not called there. Add it to "
                "that worker, or declare the call with `undoable_remote`"
            )
        if attempt >= (_MAX_ATTEMPTS if has_plugin else _PROMPT_ATTEMPTS) or context.closed:
            await _give_up(context, record, identity)
        delay = timedelta(seconds=1) if attempt < _PROMPT_ATTEMPTS else _DEPLOY_INTERVAL
        timer = asyncio.create_task(workflow.sleep(delay, summary=f"no worker has {record.tool}"))
        try:
            await context.in_flight.wait_for_step(record.step, timer)
        except asyncio.CancelledError:
            raise_if_evicted()
            await _give_up(context, record, identity)


def _is_unregistered(error: ActivityError) -> bool:
    cause = error.cause
    return (
        error.retry_state is RetryState.NON_RETRYABLE_FAILURE
        and isinstance(cause, ApplicationError)
        and cause.type in UNREGISTERED_FAILURE_TYPES
        and not cause.details
    )


async def _give_up(context: SagaContext, record: Record, identity: str) -> NoReturn:
    """Fail the step. The ledger knows whether another worker started an attempt, in which case it is settled."""
    step, summary = context.make_step_ref(record), f"give up: {record.summary}"
    fenced = await await_shielded(
        start_internal_activity(FENCE_STEP_ACTIVITY, step, f"{record.step}/fence", summary), lambda: None
    )
    message = (
        f"the worker {identity} cannot run {record.tool} as a step, and did not call it. Give that worker the plugin "
        "and the `undoable` declaration, or declare the call with `undoable_remote`"
    )
    details = FailedAttempt(state=fenced.state).model_dump(mode="json")
    cause = ApplicationError(message, details, type="StepNotRegistered", non_retryable=True)
    raise make_activity_error(
        record.tool, "Activity task failed", RetryState.NON_RETRYABLE_FAILURE
    ) from cause

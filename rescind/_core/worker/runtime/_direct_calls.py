"""Refuses a call of a tool's activity that is not a step, and decides whether Temporal may retry it.

Such a call is either a mistake or, during a deploy, a call of the plain activity that the tool replaces. Its argument
can be the same in both cases, and only an older worker can finish the second. So the refusal is retryable until each
worker of the task queue has had several chances. With a single worker, the fifth attempt is the last.

If an attempt has ended in any other way, an older worker may have run it, and it may have taken effect. The call then
stays retryable, as it does if the previous attempt's failure cannot be read.
"""

from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._existing_activities import fetch_last_failure
from rescind._core.worker.runtime._failures import contract_broken_error
from rescind._core.worker.runtime._origin import describe_activity_queue

_ADVICE = "Call tools with `saga.step(...)`, not execute_activity. Outside a saga, use a regular activity"

_NEVER_RUN_TYPE = "ContractBroken"
"""A refusal has this failure type only if all earlier attempts were refused as well."""

_ATTEMPTS_PER_WORKER = 5
"""If attempts go to workers at random, a single older worker misses all of them in fewer than 1% of calls."""


async def build_direct_call_error() -> ApplicationError:
    """Return the failure for the current attempt of a direct call."""
    info = activity.info()
    message = f"{info.activity_type} belongs to a tool and was not run. {_ADVICE}"
    if await _may_have_run(info):
        return ApplicationError(
            f"{info.activity_type} belongs to a tool on this worker, so this attempt was not run. {_ADVICE}"
        )
    if await _is_last_attempt(info):
        return contract_broken_error(message, state=None)
    return ApplicationError(message, type=_NEVER_RUN_TYPE)


async def _may_have_run(info: activity.Info) -> bool:
    if info.attempt == 1:
        return False
    previous = await fetch_last_failure()
    return previous.application_failure_info.type != _NEVER_RUN_TYPE


async def _is_last_attempt(info: activity.Info) -> bool:
    if info.is_local:  # its retries stay on this worker
        return True
    if info.retry_policy and info.retry_policy.maximum_attempts == info.attempt:
        return True
    if info.attempt < _ATTEMPTS_PER_WORKER:
        return False
    return info.attempt >= _ATTEMPTS_PER_WORKER * await _count_workers(info.task_queue)


async def _count_workers(task_queue: str) -> int:
    """Count the workers that have polled in the last few minutes, or only this one if the server does not say."""
    try:
        described = await describe_activity_queue(get_client(), task_queue)
    except RPCError:
        return 1
    return len({poller.identity for poller in described.pollers})

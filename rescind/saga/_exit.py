"""Handles the exit from a saga block: chooses between seal and unwind, seals, and sends failure notices."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from datetime import timedelta
from enum import Enum
from typing import TypeAlias

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.workflow import ActivityCancellationType

from rescind.contract._errors import SagaTakenOver, get_cause_message, raise_if_taken_over
from rescind.contract._models import FrozenModel
from rescind.evidence._exception_utils import iter_leaf_errors
from rescind.protocol._activity_spec import truncate_summary
from rescind.protocol._keys import provider_key, seal_digest
from rescind.protocol._payloads import SealInput
from rescind.protocol._report import Outcome, SagaReport
from rescind.saga import _step_activities
from rescind.saga._state import SagaContext


class ExitAction(Enum):
    """The action on leaving a saga block that needs no unwind."""

    SEAL = "seal"
    LEAVE = "leave"


def classify_exit(error: BaseException | None, *, committed: bool) -> ExitAction | BaseException:
    """Decide what to do when the saga block exits.

    Returns:
        `SEAL` after a commit. `LEAVE` (do nothing) after a takeover, a workflow task failure, continue-as-new or
            `GeneratorExit`. Otherwise, the error that causes the unwind.
    """
    if error is None:
        return ExitAction.SEAL if committed else _make_not_committed_error()
    errors = list(iter_leaf_errors(error))
    if not all(_is_failure_or_cancellation(leaf) for leaf in errors):
        return ExitAction.LEAVE
    if any(isinstance(leaf, SagaTakenOver) for leaf in errors):
        return ExitAction.LEAVE
    failures = [leaf for leaf in errors if not isinstance(leaf, asyncio.CancelledError)]
    return (failures or errors)[0]


def raise_takeover_from_group(error: BaseException | None) -> None:
    """Raise a `SagaTakenOver` out of an exception group, which would fail the workflow task indefinitely."""
    errors = [] if error is None else list(iter_leaf_errors(error))
    if errors == [error]:
        return
    taken_over = next((leaf for leaf in errors if isinstance(leaf, SagaTakenOver)), None)
    if taken_over is not None and all(_is_failure_or_cancellation(leaf) for leaf in errors):
        raise taken_over


def _make_not_committed_error() -> ApplicationError:
    message = "the saga block exited without a commit; call `await saga.commit()` at the end of the block"
    return ApplicationError(message, type="NotCommitted", non_retryable=True)


_AGENT_STOP_ERRORS = {
    "agents.exceptions.AgentsException",
    "langgraph.errors.GraphRecursionError",
    "rescind.agents._tool_calls.GivenUp",
}
"""Raised when an agent gives up or hits a turn limit or guardrail. Temporal treats the frameworks' errors as bugs."""


def is_agent_stop_error(error: BaseException) -> bool:
    """Return whether an agent framework raised the error to stop its agent."""
    return any(f"{base.__module__}.{base.__qualname__}" in _AGENT_STOP_ERRORS for base in type(error).__mro__)


def _is_failure_or_cancellation(error: BaseException) -> bool:
    return (
        isinstance(error, asyncio.CancelledError)
        or workflow.is_failure_exception(error)
        or is_agent_stop_error(error)
    )


_NOTICE_RETRY_POLICY = RetryPolicy(
    initial_interval=timedelta(seconds=1), maximum_interval=timedelta(seconds=8), maximum_attempts=5
)
_NOTICE_START_TO_CLOSE = timedelta(seconds=15)
_NOTICE_SCHEDULE_TO_CLOSE = timedelta(seconds=60)
"""Limits how long a notice keeps the workflow open. The report is already in the ledger by then."""


class FailureNotice(FrozenModel):
    """The input of a saga's `on_failure` activities.

    Attributes:
        reference: The saga's business reference, or the workflow ID if it has none.
        key: An idempotency key that is stable across attempts, in the format of `Call.key`.
        report: The saga's report, without step results.
    """

    reference: str
    key: str
    report: SagaReport


FailureNotifier: TypeAlias = Callable[[FailureNotice], Awaitable[None]]
"""An activity that sends a failure notice. The application registers it with its worker."""


async def send_failure_notices(
    notifiers: Iterable[FailureNotifier], reference: str | None, report: SagaReport
) -> None:
    """Run the notifiers concurrently if the saga failed. A notifier that exhausts its retries is only logged."""
    if report.outcome not in (Outcome.UNDONE, Outcome.INCOMPLETE):
        return
    steps = [step.model_copy(update={"result": None}) for step in report.steps]
    notice = FailureNotice(
        reference=reference or workflow.info().workflow_id,
        key=provider_key(f"{report.saga}/notice"),
        report=report.model_copy(update={"steps": steps}),
    )
    sends = (_send_failure_notice(notifier, number, notice) for number, notifier in enumerate(notifiers, 1))
    await asyncio.gather(*sends)


async def _send_failure_notice(notifier: FailureNotifier, number: int, notice: FailureNotice) -> None:
    try:
        await workflow.execute_activity(
            notifier,
            notice,
            activity_id=f"notice-{number}",
            summary=truncate_summary(f"send failure notice for {notice.reference}"),
            start_to_close_timeout=_NOTICE_START_TO_CLOSE,
            schedule_to_close_timeout=_NOTICE_SCHEDULE_TO_CLOSE,
            retry_policy=_NOTICE_RETRY_POLICY,
            cancellation_type=ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        )
    except ActivityError as error:
        workflow.logger.error("failure notice %s was not delivered: %s", notice.key, get_cause_message(error))


async def seal_saga(context: SagaContext) -> ExitAction | BaseException:
    """Seal the saga: the ledger verifies its applied steps and accepts no more. If that fails, return the error."""
    await context.local_activities.end_task_if_required()
    keys = context.get_applied_keys()
    context.set_headline("done")
    params = SealInput(
        saga=context.saga,
        epoch=context.epoch,
        digest=seal_digest(keys),
        table=context.render_table("done"),
        final=context.final,
    )
    context.closed = True
    try:
        await _step_activities.start_seal_activity(params, f"done: {len(keys)} steps applied")
    # A local activity's failure is not wrapped in an ActivityError.
    except (ActivityError, ApplicationError) as error:
        raise_if_taken_over(error)
        return error
    return ExitAction.LEAVE

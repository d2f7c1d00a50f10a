"""Handles the exit from a saga block: chooses between seal and unwind, seals, and sends failure notices."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from datetime import timedelta
from enum import Enum
from typing import TypeAlias

from pydantic import BaseModel, ConfigDict
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.workflow import ActivityCancellationType

from rescind.contract._errors import SagaTakenOver, deepest, type_of_failure
from rescind.evidence._exception_utils import leaves
from rescind.protocol._activity_spec import short
from rescind.protocol._keys import provider_key, seal_digest
from rescind.protocol._messages import SealOrder
from rescind.protocol._report import Outcome, SagaReport
from rescind.protocol._saga_activities import TAKEN_OVER
from rescind.saga import _step_activities
from rescind.saga._state import Stack


class Ending(Enum):
    """The action on leaving a saga block that needs no unwind."""

    SEAL = "seal"
    LEAVE = "leave"


def ending(error: BaseException | None, *, committed: bool) -> Ending | BaseException:
    """Decide what to do when the saga block exits.

    Returns:
        `SEAL` after a commit. `LEAVE` (do nothing) after a takeover, a workflow task failure, continue-as-new or
            `GeneratorExit`. Otherwise, the error that causes the unwind.
    """
    if error is None:
        return Ending.SEAL if committed else _not_committed()
    errors = list(leaves(error))
    if not all(_ends_workflow(leaf) for leaf in errors):
        return Ending.LEAVE
    if any(isinstance(leaf, SagaTakenOver) for leaf in errors):
        return Ending.LEAVE
    failures = [leaf for leaf in errors if not isinstance(leaf, asyncio.CancelledError)]
    return (failures or errors)[0]


def raise_alone(error: BaseException | None) -> None:
    """Raise a `SagaTakenOver` out of an exception group, which would fail the workflow task indefinitely."""
    errors = [] if error is None else list(leaves(error))
    if errors == [error]:
        return
    taken_over = next((leaf for leaf in errors if isinstance(leaf, SagaTakenOver)), None)
    if taken_over is not None and all(_ends_workflow(leaf) for leaf in errors):
        raise taken_over


def _not_committed() -> ApplicationError:
    return ApplicationError(
        "the saga block exited without a commit; call `await saga.commit()` at the end of the block",
        type="NotCommitted",
        non_retryable=True,
    )


_ENDS_OF_AGENTS = {
    "agents.exceptions.AgentsException",
    "langgraph.errors.GraphRecursionError",
    "rescind.agents._tool_calls.GivenUp",
}
"""Raised when an agent gives up or hits a turn limit or guardrail. Temporal treats the frameworks' errors as bugs."""


def is_end_of_agent(error: BaseException) -> bool:
    """Return whether an agent framework raised the error to stop its agent."""
    return any(f"{base.__module__}.{base.__qualname__}" in _ENDS_OF_AGENTS for base in type(error).__mro__)


def _ends_workflow(error: BaseException) -> bool:
    return (
        isinstance(error, asyncio.CancelledError)
        or workflow.is_failure_exception(error)
        or is_end_of_agent(error)
    )


_RETRIES = RetryPolicy(
    initial_interval=timedelta(seconds=1), maximum_interval=timedelta(seconds=8), maximum_attempts=5
)
_TIMEOUT = timedelta(seconds=15)
_NO_LONGER_THAN = timedelta(seconds=60)
"""Limits how long a notice keeps the workflow open. The report is already in the ledger by then."""


class FailureNotice(BaseModel):
    """The input of a saga's `on_failure` activities.

    Attributes:
        reference: The saga's business reference, or the workflow ID if it has none.
        key: An idempotency key that is stable across attempts, in the format of `Call.key`.
        report: The saga's report, without step results.
    """

    model_config = ConfigDict(frozen=True)

    reference: str
    key: str
    report: SagaReport


Tell: TypeAlias = Callable[[FailureNotice], Awaitable[None]]
"""An activity that sends a failure notice. The application registers it with its worker."""


async def tell_failure(notifiers: Iterable[Tell], reference: str | None, report: SagaReport) -> None:
    """Run the notifiers concurrently if the saga failed. A notifier that exhausts its retries is only logged."""
    if report.outcome not in (Outcome.UNDONE, Outcome.INCOMPLETE):
        return
    steps = [step.model_copy(update={"result": None}) for step in report.steps]
    notice = FailureNotice(
        reference=reference or workflow.info().workflow_id,
        key=provider_key(f"{report.saga}/notice"),
        report=report.model_copy(update={"steps": steps}),
    )
    await asyncio.gather(*(_tell(notifier, number, notice) for number, notifier in enumerate(notifiers, 1)))


async def _tell(notifier: Tell, number: int, notice: FailureNotice) -> None:
    try:
        await workflow.execute_activity(
            notifier,
            notice,
            activity_id=f"notice-{number}",
            summary=short(f"send failure notice for {notice.reference}"),
            start_to_close_timeout=_TIMEOUT,
            schedule_to_close_timeout=_NO_LONGER_THAN,
            retry_policy=_RETRIES,
            cancellation_type=ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        )
    except ActivityError as error:
        workflow.logger.error("failure notice %s was not delivered: %s", notice.key, deepest(error))


async def seal(context: Stack) -> Ending | BaseException:
    """Seal the saga: the ledger verifies its applied steps and accepts no more. If that fails, return the error."""
    await context.quick.settle()
    keys = context.standing_keys()
    context.show("done")
    params = SealOrder(
        saga=context.saga,
        epoch=context.epoch,
        digest=seal_digest(keys),
        table=context.table("done"),
        final=context.final,
    )
    context.closed = True
    try:
        await _step_activities.seal(params, f"done: {len(keys)} steps applied")
    # A local activity's failure is not wrapped in an ActivityError.
    except (ActivityError, ApplicationError) as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        return error
    return Ending.LEAVE

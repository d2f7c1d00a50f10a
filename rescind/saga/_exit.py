"""How a saga ends: what leaving its block means, the seal of what is done, and who is told of a failure."""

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
    """What is to be done where no unwinding is called for."""

    SEAL = "seal"
    LEAVE = "leave"


def ending(error: BaseException | None, *, committed: bool) -> Ending | BaseException:
    """Decide what leaving the block means.

    Returns:
        SEAL after a commit; LEAVE for what is neither a failure nor a cancellation of the workflow (a bug that
        fails the workflow task, continue-as-new, a generator that is closed) and for a saga that was taken
        over; otherwise the error for which everything is undone.
    """
    if error is None:
        return Ending.SEAL if committed else _not_committed()
    each = list(leaves(error))
    if not all(_ends_workflow(leaf) for leaf in each):
        return Ending.LEAVE
    if any(isinstance(leaf, SagaTakenOver) for leaf in each):
        return Ending.LEAVE
    failures = [leaf for leaf in each if not isinstance(leaf, asyncio.CancelledError)]
    return (failures or each)[0]


def raise_alone(error: BaseException | None) -> None:
    """Raise a takeover that came out of a task group by itself: a group would fail the workflow task for ever."""
    each = [] if error is None else list(leaves(error))
    if each == [error]:
        return
    taken_over = next((leaf for leaf in each if isinstance(leaf, SagaTakenOver)), None)
    if taken_over is not None and all(_ends_workflow(leaf) for leaf in each):
        raise taken_over


def _not_committed() -> ApplicationError:
    return ApplicationError(
        "the saga's block was left without a commit; call `await saga.commit()` as its last step",
        type="NotCommitted",
        non_retryable=True,
    )


_ENDS_OF_AGENTS = {
    "agents.exceptions.AgentsException",
    "langgraph.errors.GraphRecursionError",
    "rescind.agents._tool_calls.GivenUp",
}
"""A model that gives up, too many turns, a guardrail; Temporal takes those of the frameworks for a bug."""


def is_end_of_agent(error: BaseException) -> bool:
    """Whether a framework has ended its agent."""
    return any(f"{each.__module__}.{each.__qualname__}" in _ENDS_OF_AGENTS for each in type(error).__mro__)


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
"""Until then the workflow stays open for a notice; the report is in the ledger before."""


class FailureNotice(BaseModel):
    """What is told of a saga that has failed.

    Attributes:
        reference: What the business calls the case; the workflow's id where the saga was not given anything.
        key: The same at every attempt to tell: of the form of a call's key.
        report: The saga's report, without the results of its steps.
    """

    model_config = ConfigDict(frozen=True)

    reference: str
    key: str
    report: SagaReport


Tell: TypeAlias = Callable[[FailureNotice], Awaitable[None]]
"""An `@activity.defn` function that tells somebody; the application registers it with its worker."""


async def tell_failure(tell: Iterable[Tell], reference: str | None, report: SagaReport) -> None:
    """Tell everybody of a saga that has failed, undone or not, each with retries of their own.

    It returns when all are told or given up; a notice that fails is logged and nothing else.
    """
    if report.outcome not in (Outcome.UNDONE, Outcome.INCOMPLETE):
        return
    steps = [step.model_copy(update={"result": None}) for step in report.steps]
    notice = FailureNotice(
        reference=reference or workflow.info().workflow_id,
        key=provider_key(f"{report.saga}/notice"),
        report=report.model_copy(update={"steps": steps}),
    )
    await asyncio.gather(*(_tell(each, number, notice) for number, each in enumerate(tell, 1)))


async def _tell(tell: Tell, number: int, notice: FailureNotice) -> None:
    try:
        await workflow.execute_activity(
            tell,
            notice,
            activity_id=f"notice-{number}",
            summary=short(f"tell of the failure of {notice.reference}"),
            start_to_close_timeout=_TIMEOUT,
            schedule_to_close_timeout=_NO_LONGER_THAN,
            retry_policy=_RETRIES,
            cancellation_type=ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        )
    except ActivityError as error:
        workflow.logger.error("nobody was told by %s that the saga failed: %s", notice.key, deepest(error))


async def seal(stack: Stack) -> Ending | BaseException:
    """Seal the saga; a refusal is an error that unwinds it."""
    await stack.quick.settle()
    keys = stack.standing_keys()
    stack.show("done")
    order = SealOrder(
        saga=stack.saga,
        epoch=stack.epoch,
        digest=seal_digest(keys),
        table=stack.table("done"),
        final=stack.final,
    )
    stack.closed = True
    try:
        await _step_activities.seal(order, f"done: {len(keys)} steps stand")
    # A local activity's failure comes without an ActivityError around it.
    except (ActivityError, ApplicationError) as error:
        if type_of_failure(error) == TAKEN_OVER:
            raise SagaTakenOver(deepest(error)) from error
        return error
    return Ending.LEAVE

"""Handles the exit from a saga block: chooses between seal and unwind, and sends failure notices."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from datetime import timedelta
from enum import Enum
from typing import Any, TypeAlias, cast

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError, FailureError
from temporalio.workflow import ActivityCancellationType

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import SagaTakenOver, get_cause_message, truncate_and_escape
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._sensitive import mask_text
from rescind._core.protocol._keys import parse_saga_id, prefix_with_saga_key, provider_key
from rescind._core.protocol._payloads import InternalName, truncate_summary
from rescind._core.protocol._report import Outcome, SagaReport
from rescind._core.saga._agent_frameworks import is_agent_stop_error
from rescind._core.saga._patches import Patch
from rescind._temporal_compat import get_activity_name
from rescind.evidence._exception_utils import iter_leaf_errors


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
    if is_takeover(error):
        return ExitAction.LEAVE
    failures = [leaf for leaf in errors if not isinstance(leaf, asyncio.CancelledError)]
    return (failures or errors)[0]


def should_undo_if_caught(error: BaseException) -> bool:
    """Return whether to undo a block in the background after an exception that is not a workflow failure.

    The block cannot know whether the exception will be caught, so it lets it propagate and starts the undo alongside.
    If nothing catches it, the workflow task fails, Temporal discards the undo's commands, and the workflow pauses.
    """
    if isinstance(error, workflow.ContinueAsNewError) or is_takeover(error):
        return False
    return Patch.UNDO_AFTER_CAUGHT_EXCEPTION.is_active()


def is_takeover(error: BaseException) -> bool:
    """Return whether the error is or contains a `SagaTakenOver`."""
    return any(isinstance(leaf, SagaTakenOver) for leaf in iter_leaf_errors(error))


def to_failure(error: BaseException) -> ApplicationError:
    """Describe an exception as a failure for the report. Its message alone may be empty."""
    leaf = next(iter(iter_leaf_errors(error)), error)
    name = type(leaf).__name__
    return ApplicationError(
        truncate_and_escape(f"{name}: {leaf}".removesuffix(": ")), type=name, non_retryable=True
    )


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


def _is_failure_or_cancellation(error: BaseException) -> bool:
    return (
        isinstance(error, asyncio.CancelledError)
        or workflow.is_failure_exception(error)
        or is_agent_stop_error(error)
    )


_NOTICE_RETRY_POLICY = RetryPolicy(
    initial_interval=timedelta(seconds=1), maximum_interval=timedelta(seconds=8), maximum_attempts=5
)


class FailureNotice(FrozenModel):
    """The input of a saga's `on_failure` activities.

    Attributes:
        reference: The saga's business reference, or the workflow ID, with `~` and any saga key, if it has none.
        key: An idempotency key that is stable across attempts, in the format of `Call.key`.
        report: The saga's report, without step results.
    """

    reference: str
    key: str
    report: SagaReport


FailureNotifier: TypeAlias = Callable[[FailureNotice], Awaitable[None]]
"""An activity that sends a failure notice. The application registers it with its worker."""


async def send_failure_notices(
    notifiers: Iterable[FailureNotifier | str], reference: str | None, report: SagaReport
) -> None:
    """Run the notifiers concurrently if the saga failed. A notifier that exhausts its retries is only logged."""
    if report.outcome not in (Outcome.UNDONE, Outcome.INCOMPLETE):
        return
    steps = [step.model_copy(update={"result": None}) for step in report.steps]
    saga = parse_saga_id(report.saga)
    notice = FailureNotice(
        reference=reference or (saga.short_name if saga.key else workflow.info().workflow_id),
        key=provider_key(f"{report.saga}/notice"),
        report=report.model_copy(update={"steps": steps}),
    )
    sends = (_send_failure_notice(notifier, number, notice) for number, notifier in enumerate(notifiers, 1))
    await asyncio.gather(*sends)


async def _send_failure_notice(notifier: FailureNotifier | str, number: int, notice: FailureNotice) -> None:
    name = notifier if isinstance(notifier, str) else get_activity_name(notifier)
    try:
        await workflow.execute_activity(
            InternalName(name) if name else cast("Any", notifier),  # the SDK explains what is not an activity
            notice,
            activity_id=prefix_with_saga_key(notice.report.saga, f"notice-{number}"),
            summary=truncate_summary(f"send failure notice for {notice.reference}"),
            start_to_close_timeout=TIMINGS.notice_start_to_close,
            schedule_to_close_timeout=TIMINGS.notice_schedule_to_close,
            retry_policy=_NOTICE_RETRY_POLICY,
            cancellation_type=ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        )
    except ActivityError as error:
        workflow.logger.error(f"failure notice {notice.key} was not delivered: {get_cause_message(error)}")


def mask_error(error: BaseException, secrets: Collection[str]) -> None:
    """Mask the messages of an error and of those in its traceback. They change in place, to keep their types."""
    for linked in _iter_linked_errors(error) if secrets else ():
        args = tuple(mask_text(arg, secrets) if isinstance(arg, str) else arg for arg in linked.args)
        if args == linked.args:
            continue
        if isinstance(linked, FailureError):  # `message` has no setter
            FailureError.__init__(linked, mask_text(linked.message, secrets), exc_args=args)
        else:
            BaseException.__init__(linked, *args)  # also works for a frozen dataclass


def _iter_linked_errors(error: BaseException) -> Iterator[BaseException]:
    pending: list[BaseException | None] = [error]
    seen = set[int]()
    while pending:
        if (linked := pending.pop()) is None or id(linked) in seen:
            continue
        seen.add(id(linked))
        yield linked
        pending += (linked.__cause__, linked.__context__)
        if isinstance(linked, BaseExceptionGroup):
            pending += cast("BaseExceptionGroup[BaseException]", linked).exceptions

"""Runs a saga's `on_failure` activities after its undo.

They are ordinary activities and not steps. A saga that is being undone accepts no new steps, and a notice that fails
must not change the saga's outcome. Histories record their activity IDs and their input, `FailureNotice`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from datetime import timedelta
from typing import Any, TypeAlias, cast

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError
from temporalio.workflow import ActivityCancellationType

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import (
    get_cause_message,
)
from rescind._core.contract._models import FrozenModel
from rescind._core.protocol._activity_spec import InternalName, truncate_summary
from rescind._core.protocol._keys import (
    parse_saga_id,
    prefix_with_saga_key,
    provider_key,
)
from rescind._core.protocol._report import Outcome, SagaReport
from rescind._temporal_compat import get_activity_name

_NOTICE_RETRY_POLICY = RetryPolicy(
    initial_interval=timedelta(seconds=1), maximum_interval=timedelta(seconds=8), maximum_attempts=5
)


class FailureNotice(FrozenModel):
    """The input of a saga's `on_failure` activities.

    Each activity gets five attempts within a minute. A clean cancellation, or a saga that was taken over, sends no
    notice.

    Attributes:
        reference: The saga's business reference. Without a reference, this is the workflow ID, followed by `~` and the
            key for a keyed saga.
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
    if report.outcome not in (Outcome.UNDONE, Outcome.INCOMPLETE, Outcome.LEFT):
        return
    steps = [step.model_copy(update={"result": None}) for step in report.steps]
    saga = parse_saga_id(report.saga)
    if not reference:
        reference = saga.short_name if saga.key else workflow.info().workflow_id
    notice = FailureNotice(
        reference=reference,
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

"""Builds a reconciliation's alerts and sends them to the alert channels.

A failed delivery is retried for each channel separately. One that times out is retried too, so a slow server can get a
message twice. How long the retries last depends on the message:

- An ordinary alert is retried for ten minutes by default. The next reminder then tries again.
- An alert that is sent once, without reminders, is retried for a day, at intervals that grow to an hour.
- An all-clear is retried for a day, but it is not sent while the problem is back.
- A request for approval is retried at growing intervals, until it is decided or expires.

This is workflow code, and recorded histories must replay. A change to which activities, timers or child workflows are
started, or to their order, needs a new `Patch`. Checking a patch writes a marker, so each check is the last term of its
condition and must stay there.

The activity and the workflow here carry every type of alert. `SweepAlertInput` is not only for the sweeper's.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable
from datetime import timedelta

from temporalio import exceptions, workflow
from temporalio.common import RetryPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    TimeoutType,
    WorkflowAlreadyStartedError,
    is_cancelled_exception,
)
from temporalio.workflow import ChildWorkflowCancellationType, ParentClosePolicy

from rescind._core._timings import TIMINGS
from rescind._core.alerts._advice import format_alert_action
from rescind._core.alerts._models import (
    LATE,
    MAX_ALERT_ITEMS,
    Alert,
    OpenLine,
    Severity,
    choose_final_limit,
    redact_alert,
)
from rescind._core.contract._errors import get_cause_message
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._activity_spec import ActivitySpec, truncate_summary
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._keys import parse_saga_id, provider_key
from rescind._core.protocol._system_workflows import (
    ReconcileInput,
    ReconciliationProgress,
    make_system_workflow_id,
)
from rescind._core.reconciliation._payloads import (
    ReconciliationStatus,
    UnresolvedStep,
)
from rescind._core.saga._patches import Patch

SEND_ALERT_WORKFLOW = "rescind.Ask"

_CHANNEL_NUMBER = re.compile(r"#\d+$")
"""The suffix with which `build_channels` tells the channels of one scheme apart, as in `https#2`."""

_DOUBLED_TYPE = re.compile(r"(?<!\S)([^:]+: )\1")
"""A repeated error type, as in `Declined: Declined: no funds`. The ledger stores an error's type before its text, and
the text of an `ApplicationError` already begins with the type."""

_AlertSender = Callable[[str, Alert, timedelta], Awaitable[None]]
"""Runs the activity that sends an alert to the named channel, and retries it for the given time."""


class SendAlertInput(FrozenModel):
    """Input of the activity that sends one alert to one channel."""

    channel: str
    alert: Alert


SEND_ALERT_ACTIVITY: ActivitySpec[SendAlertInput, None] = ActivitySpec(
    "rescind.alert",
    SendAlertInput,
    None,
    start_to_close=timedelta(seconds=30),
    retry_policy=RetryPolicy(initial_interval=timedelta(seconds=1), maximum_interval=timedelta(minutes=1)),
)


class SweepAlertInput(FrozenModel):
    """An alert, its channels, how long to retry each, and the queue of the workers that have them, if that matters."""

    alert: Alert
    channels: list[str]
    limit: timedelta
    task_queue: str | None = None


async def start_alert_workflow(params: SweepAlertInput, workflow_id: str) -> bool:
    """Start a workflow that sends the alert and outlives this one. Return False if it must wait for the previous one.

    An alert has everything that is open, so it replaces a message that a failing channel is still retrying under this
    ID. An all-clear waits instead, because an attempt that is still running could otherwise open the incident again.
    """
    if params.alert.number:
        reuse_policy = WorkflowIDReusePolicy.TERMINATE_IF_RUNNING
    else:
        reuse_policy = WorkflowIDReusePolicy.ALLOW_DUPLICATE
    try:
        await workflow.start_child_workflow(
            SEND_ALERT_WORKFLOW,
            params,
            id=workflow_id,
            parent_close_policy=ParentClosePolicy.ABANDON,
            cancellation_type=ChildWorkflowCancellationType.ABANDON,
            id_reuse_policy=reuse_policy,
            # After a change of the codec no worker could finish it, and it would block all later alerts.
            execution_timeout=params.limit + TIMINGS.worker_wait,
            static_summary=truncate_summary(escape_markdown(params.alert.headline)),
        )
    except WorkflowAlreadyStartedError:
        return False
    return True


class AlertDispatcher:
    """Sends the alerts of one reconciliation.

    Each channel delivers one alert at a time. `progress.told` records the channels that may have an open incident, and
    only those get the all-clear.

    `progress` belongs to `reconciliation/_reconciler.py`, and survives continue-as-new. This class writes only its
    `group_key` and `told`. The reconciler also adds all channels to `told` when an operator corrects a dispute.

    Attributes:
        delivery_errors: The error for each channel that failed to deliver the last alert. The Web UI shows them.
        was_interrupted: Whether an alert was cancelled before every channel delivered it. The reconciler reads this
            before continue-as-new, to make the next run send the alert again.
    """

    def __init__(self, params: ReconcileInput, send: _AlertSender, progress: ReconciliationProgress) -> None:
        self.delivery_errors: dict[str, str] = {}
        self.was_interrupted = False
        self._params = params
        self._send = send
        self._progress = progress
        self._deliveries: list[asyncio.Task[None]] = []
        self._busy_channels: set[str] = set()
        self._all_clears = 0

    def start_delivery(self, status: ReconciliationStatus, number: int) -> None:
        """Log an alert and send it in the background. A channel that is still retrying another alert is skipped."""
        self._progress.group_key = _build_group_key(status)
        alert = self._build_alert(status, number)
        log = workflow.logger.critical if alert.severity is Severity.CRITICAL else workflow.logger.error
        log(alert.text)
        self._deliveries = [task for task in self._deliveries if not task.done()]
        idle = [name for name in status.channels if name not in self._busy_channels]
        # Without the patch, one channel that is still retrying holds the alert back from all channels.
        if not self._deliveries or (idle and Patch.ALERT_IDLE_CHANNELS.is_active()):
            self._busy_channels.update(idle)
            self._deliveries.append(asyncio.create_task(self._send_to_channels(status, idle, alert)))

    async def cancel_pending(self) -> None:
        """Cancel delivery and wait for the current attempt, which may already have reached its channel."""
        if pending := [task for task in self._deliveries if task.cancel()]:
            await workflow.wait(pending)
            # A task that had not started has no activity to report the cancellation.
            if any(task.cancelled() for task in pending):
                self.was_interrupted = True
        self._busy_channels.clear()

    async def send_all_clear(
        self, status: ReconciliationStatus, has_news: Callable[[], bool], queue: str | None = None
    ) -> None:
        """Notify the channels that received an alert that no step is unresolved, and of any disputed ones.

        Once the saga `has_news`, a failing channel is not waited for, because the others may need the next alert.
        News is whatever makes the reconciliation go on, such as an Update that corrects a decision.
        After `Pace.alert_for`, another workflow retries the channel on `queue`, so that this one can end.
        """
        alert = self._build_alert(status, number=0)
        channels = [name for name in status.channels if self._was_told(name)]
        deliveries = [asyncio.create_task(self._send_to_channel(name, status, alert)) for name in channels]
        watcher = asyncio.create_task(_cancel_after_news(deliveries, has_news))
        try:
            await asyncio.gather(*deliveries, return_exceptions=True)
        finally:
            watcher.cancel()
        # A delivery ends as cancelled if its activity completes in the workflow task in which the watcher gives it up.
        retryable = [not task.cancelled() and task.result() for task in deliveries]
        self._all_clears += 1
        late = [LATE + name for name, can_retry in zip(channels, retryable, strict=True) if can_retry]
        if late and not has_news() and Patch.RETRY_ALL_CLEAR.is_active():
            await start_alert_workflow(
                SweepAlertInput(
                    alert=alert, channels=late, limit=choose_final_limit(status.pace), task_queue=queue
                ),
                make_system_workflow_id(f"rescind-all-clear-{alert.key[-12:]}", self._params.saga),
            )

    def _was_told(self, channel: str) -> bool:
        """Return whether a channel may have received an alert, under its present name or under another number.

        URLs of one scheme are numbered, so removing a dead one renames those that follow it.
        """
        if channel in self._progress.told:
            return True
        told_schemes = {_CHANNEL_NUMBER.sub("", name) for name in self._progress.told}
        return _CHANNEL_NUMBER.sub("", channel) in told_schemes and Patch.ALERT_IDLE_CHANNELS.is_active()

    def _mark_told(self, channel: str) -> None:
        if channel not in self._progress.told:
            self._progress.told.append(channel)

    async def _send_to_channels(
        self, status: ReconciliationStatus, channels: list[str], alert: Alert
    ) -> None:
        await asyncio.gather(*(self._send_to_channel(channel, status, alert) for channel in channels))

    async def _send_to_channel(self, channel: str, status: ReconciliationStatus, alert: Alert) -> bool:
        """Send an alert to one channel. Return True if the delivery has failed, and further attempts could succeed."""
        try:
            await self._send(channel, alert, status.pace.alert_for)
        except ActivityError as error:
            return self._handle_failed_delivery(channel, alert, error)
        except asyncio.CancelledError:
            # The activity has ended in this workflow task, and the SDK drops its outcome. The alert may have arrived.
            if not alert.number or not Patch.CLEAR_CANCELLED_ALERT.is_active():
                raise
            self.was_interrupted = True
        finally:
            self._busy_channels.discard(channel)
        self.delivery_errors.pop(channel, None)
        self._mark_told(channel)
        return False

    def _handle_failed_delivery(self, channel: str, alert: Alert, error: ActivityError) -> bool:
        """Record a delivery that failed or was cancelled, and return whether further attempts could succeed."""
        if is_cancelled_exception(error):
            self.was_interrupted = True
            return False
        self.delivery_errors[channel] = get_cause_message(error)
        workflow.logger.error(f"alert {alert.key} was not delivered to {channel}: {get_cause_message(error)}")
        cause = error.cause
        # An attempt that never reported may have opened an incident, as when its worker is killed after sending.
        is_unreported = (
            isinstance(cause, exceptions.TimeoutError) and cause.type is TimeoutType.START_TO_CLOSE
        )
        if is_unreported and Patch.ALERT_IDLE_CHANNELS.is_active():
            self._mark_told(channel)
        is_final = isinstance(cause, ApplicationError) and cause.non_retryable
        return not is_final

    def _build_alert(self, status: ReconciliationStatus, number: int) -> Alert:
        """Build the alert with this sequence number, or the last alert for number 0."""
        params = self._params
        # A decision can be corrected while an all-clear is being sent, and the next one must not count as a duplicate.
        suffix = f"/{self._all_clears}" if self._all_clears else ""
        disputed = {step.step for step in status.disputed}
        unfinished_count = 1 if status.has_stopped else 0  # a stopped saga is one more item to resolve
        alert = Alert(
            key=provider_key(
                f"{params.saga}/alert/{workflow.info().first_execution_run_id}/{number}{suffix}"
            ),
            number=number,
            severity=get_alert_severity(status),
            reference=params.reference or parse_saga_id(params.saga).short_name,
            saga=params.saga,
            error=status.error,
            failed_at=status.failed_at,
            pivot=status.pivot,
            group_key=self._progress.group_key or _build_group_key(status),
            total=status.total + len(status.disputed) + unfinished_count,
            questions=[status.unfinished] if status.unfinished else [],
            effects=[
                _to_alert_line(params.saga, status, step)
                for step in [*status.steps, *status.disputed][:MAX_ALERT_ITEMS]
            ],
            closed=[
                f"{step}: {message}"
                for step, message in self._progress.closed.items()
                if step not in disputed
            ],
        )
        return redact_alert(alert) if status.is_encrypted else alert


async def _cancel_after_news(deliveries: list[asyncio.Task[bool]], has_news: Callable[[], bool]) -> None:
    """Once the saga has news, give the all-clear a moment to arrive, and then cancel its remaining deliveries."""
    await workflow.wait_condition(has_news)
    if not all(task.done() for task in deliveries) and Patch.ALERT_IDLE_CHANNELS.is_active():
        await workflow.sleep(TIMINGS.all_clear_grace_seconds, summary="let the all-clear arrive")
        for task in deliveries:
            task.cancel()


def get_alert_severity(status: ReconciliationStatus) -> Severity:
    """Return CRITICAL if an irreversible step is still applied, otherwise HIGH."""
    return Severity.CRITICAL if any(step.is_irreversible for step in status.steps) else Severity.HIGH


def _build_group_key(status: ReconciliationStatus) -> str:
    """Name the problem that arose first. An error's text is left out, because it differs from order to order."""
    first = min([*status.steps, *status.disputed], key=lambda step: step.since, default=None)
    if first is None:
        return "unfinished" if status.has_stopped else "resolved"
    return f"{first.guidance.label.replace(' ', '-')}/{format_tool_name(first.tool)}"


def _to_alert_line(saga: str, status: ReconciliationStatus, step: UnresolvedStep) -> OpenLine:
    return OpenLine(
        step=step.step,
        summary=step.summary,
        how=step.guidance.label,
        since=step.since,
        known=_DOUBLED_TYPE.sub(r"\1", step.known),
        result=step.result,
        compensation=step.compensation,
        to_do=format_alert_action(saga, status, step),
    )

"""Builds a reconciliation's alerts and sends them to the alert channels."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta

from pydantic import BaseModel, ConfigDict
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, is_cancelled_exception

from rescind.contract._errors import deepest
from rescind.protocol._activity_spec import Errand
from rescind.protocol._keys import provider_key
from rescind.protocol._system_workflows import Progress, ReconcileOrder
from rescind.reconciliation._alerts import MOST, Alert, OpenLine, Severity
from rescind.reconciliation._messages import (
    OpenStep,
    WhatIsOpen,
    in_words,
    to_do,
)

AlertSender = Callable[[str, Alert, timedelta], Awaitable[None]]


class AlertOrder(BaseModel):
    """Input of the activity that sends one alert to one channel."""

    model_config = ConfigDict(frozen=True)

    channel: str
    alert: Alert


ALERT: Errand[AlertOrder, None] = Errand(
    "rescind.alert",
    AlertOrder,
    None,
    within=timedelta(seconds=30),
    tries=RetryPolicy(initial_interval=timedelta(seconds=1), maximum_interval=timedelta(minutes=1)),
)


class Alerts:
    """Sends the alerts of one reconciliation.

    Attributes:
        delivery_errors: The error for each channel that failed to deliver the last alert.
        was_interrupted: Whether an alert was cancelled before every channel delivered it.
    """

    def __init__(self, params: ReconcileOrder, send: AlertSender, progress: Progress) -> None:
        self.untold: dict[str, str] = {}
        self.cut_off = False
        self._order, self._send, self._progress = params, send, progress
        self._running: asyncio.Task[None] | None = None

    def start(self, status: WhatIsOpen, number: int) -> None:
        """Log an alert and send it in the background. Only log it if the previous alert is still being sent."""
        alert = self._alert(status, number)
        log = workflow.logger.critical if alert.severity is Severity.CRITICAL else workflow.logger.error
        log("%s", alert.text)
        if self._running is None or self._running.done():
            self._running = asyncio.create_task(self._tell(status, status.channels, alert))

    async def hush(self) -> None:
        """Cancel delivery and wait for the current attempt, which may already have reached its channel."""
        if self._running is not None and not self._running.done():
            self._running.cancel()
            await workflow.wait([self._running])

    async def end(self, status: WhatIsOpen) -> None:
        """Notify the channels that received an alert that all steps are resolved."""
        channels = [name for name in status.channels if name in self._progress.told]
        await self._tell(status, channels, self._alert(status, 0))

    async def _tell(self, status: WhatIsOpen, channels: list[str], alert: Alert) -> None:
        await asyncio.gather(*(self._by(channel, status, alert) for channel in channels))

    async def _by(self, channel: str, status: WhatIsOpen, alert: Alert) -> None:
        try:
            await self._send(channel, alert, status.pace.alert_for)
        except ActivityError as error:
            if is_cancelled_exception(error):
                self.cut_off = True
                return
            self.untold[channel] = deepest(error)
            workflow.logger.error("alert %s was not delivered to %s: %s", alert.key, channel, deepest(error))
        else:
            self.untold.pop(channel, None)
            if channel not in self._progress.told:
                self._progress.told.append(channel)

    def _alert(self, status: WhatIsOpen, number: int) -> Alert:
        params = self._order
        return Alert(
            key=provider_key(f"{params.saga}/alert/{workflow.info().first_execution_run_id}/{number}"),
            number=number,
            severity=severity(status),
            reference=params.reference or params.saga.rpartition("/")[0],
            saga=params.saga,
            error=status.error,
            failed_at=status.failed_at,
            total=status.total,
            effects=[_line(step) for step in status.steps[:MOST]],
            closed=[f"{step}: {message}" for step, message in self._progress.closed.items()],
        )


def severity(status: WhatIsOpen) -> Severity:
    """Return CRITICAL if an irreversible step is still applied, otherwise HIGH."""
    return Severity.CRITICAL if any(step.is_irreversible for step in status.steps) else Severity.HIGH


def _line(step: OpenStep) -> OpenLine:
    return OpenLine(
        step=step.step,
        summary=step.summary,
        how=in_words(step.how),
        since=step.since,
        known=step.known,
        to_do=to_do(step.how),
    )

"""Sends an alert to its channels from a workflow, with one activity for each channel.

The sweeper starts `SendSweepAlert` as a separate workflow, so that a slow channel cannot block sweeps. That workflow
and `send_to_channels` also deliver alerts that do not come from the sweeper.

All of this module runs in workflows, whose recorded histories must replay.
"""

import asyncio
import copy
from dataclasses import replace
from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ActivityError

from rescind._core.alerts._dispatch import (
    SEND_ALERT_ACTIVITY,
    SEND_ALERT_WORKFLOW,
    SendAlertInput,
    SweepAlertInput,
)
from rescind._core.contract._errors import get_cause_message
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.saga._scheduling import start_internal_activity


@workflow.defn(name=SEND_ALERT_WORKFLOW)
class SendSweepAlert:
    """Sends one alert to every channel. A channel that still fails at the time limit is logged."""

    @workflow.run
    async def run(self, params: SweepAlertInput) -> list[str]:
        """Return the names of the channels that failed."""
        return await send_to_channels(params, params.task_queue)


async def send_to_channels(params: SweepAlertInput, queue: str | None = None) -> list[str]:
    """Send an alert from a workflow, and return the names of the channels that failed."""
    failed = await asyncio.gather(*(_send_to_channel(params, channel, queue) for channel in params.channels))
    return [channel for channel in failed if channel is not None]


def _choose_activity(params: SweepAlertInput) -> ActivitySpec[SendAlertInput, None]:
    """Let the intervals grow to an hour if a message is retried for a day, because it has no reminders.

    An attempt that fails for one recipient of an email still reaches the others. They get about 40 copies, not 1,400.
    """
    spec = copy.copy(SEND_ALERT_ACTIVITY)
    # Of the alerts that take this path, only the sweeper's and a held worker's are repeated. They name no saga. Their
    # all-clear, which has the number 0, is not repeated.
    has_reminders = params.alert.number and not (params.alert.saga or params.alert.is_digest)
    # The longest interval is a 24th of the limit, so below 24 minutes it would be shorter than the usual minute.
    if not has_reminders and params.limit > timedelta(minutes=24):
        longest = min(params.limit, timedelta(days=1)) / 24
        spec.retry_policy = replace(spec.retry_policy, backoff_coefficient=1.5, maximum_interval=longest)
    return spec


async def _send_to_channel(params: SweepAlertInput, channel: str, queue: str | None) -> str | None:
    """Return the channel's name if the delivery has failed, and None if it has succeeded."""
    try:
        alert = SendAlertInput(channel=channel, alert=params.alert)
        summary = f"alert {channel}: {params.alert.headline}"
        await start_internal_activity(
            _choose_activity(params),
            alert,
            f"alert/{channel}",
            summary,
            queue=queue,
            schedule_to_close_timeout=params.limit,
        )
    except ActivityError as error:
        reason = get_cause_message(error)
        workflow.logger.error(f"alert {params.alert.key} was not delivered to {channel}: {reason}")
        return channel
    return None

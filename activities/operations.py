"""Chat and email notifications for operators and approvers: failure notices, alerts and requests for approval."""

import os
from email.message import EmailMessage

from aiosmtplib import SMTPException
from temporalio import activity
from temporalio.exceptions import ApplicationError

from activities.chat import post_plain_text
from activities.settings import settings
from rescind import FailureNotice, Outcome, StepReport, escape_control_characters
from rescind.evidence import NothingHappened, Refused, Unproven
from rescind.reconciliation import Alert, AlertChannel
from rescind.tools.smtp import build_email, send_via_smtp

_POSTING_HEARTBEAT = "posting"  # stored in heartbeat details
_MAX_LISTED_STEPS = 50

_OUTCOME_HEADLINES = {
    Outcome.UNDONE: "failed; every step that had taken effect was undone",
    Outcome.INCOMPLETE: "failed and was NOT fully undone: operator action required",
}


@activity.defn
async def tell_operations_by_chat(notice: FailureNotice) -> None:
    """Post the notice at most once. Do nothing if no operations webhook is configured.

    A webhook has no lookup, so each attempt records a heartbeat before it posts.
    """
    webhook = settings().operations_webhook
    if webhook is None:
        return
    if _POSTING_HEARTBEAT in activity.info().heartbeat_details:
        raise _build_non_retryable_error(
            "an earlier attempt may have posted the notice, so it was not posted again"
        )
    activity.heartbeat(_POSTING_HEARTBEAT)
    try:
        await post_plain_text(webhook, format_notice(notice))
    except NothingHappened:
        activity.heartbeat()
        raise
    except (Refused, Unproven) as error:
        raise _build_non_retryable_error(str(error)) from error


@activity.defn
async def tell_operations_by_mail(notice: FailureNotice) -> None:
    """Email the notice, without retrying an unconfirmed send. Do nothing if no operations address is configured."""
    address = settings().operations_address
    if address is None:
        return
    headline = f"{notice.reference}: {_OUTCOME_HEADLINES.get(notice.report.outcome, 'failed')}"
    try:
        await send_via_smtp(_build_operations_email(notice.key, address, headline, format_notice(notice)))
    except (Refused, SMTPException) as error:  # after an SMTPException the email may have been sent
        raise _build_non_retryable_error(str(error)) from error


NOTICES = (tell_operations_by_chat, tell_operations_by_mail)
"""The activities that workflows use to report a failure. The worker registers them."""


class OperationsChat:
    """Alert channel for the operations webhook. Unconfirmed alerts are reposted, so duplicates are possible."""

    name = "chat"

    async def send(self, alert: Alert) -> None:
        """Post the alert if an operations webhook is configured."""
        webhook = settings().operations_webhook
        if webhook is not None:
            await post_plain_text(webhook, alert.text)


class OperationsMail:
    """Alert channel for the operations address. An unconfirmed email is resent only if no reminder follows it."""

    name = "mail"

    async def send(self, alert: Alert) -> None:
        """Email the alert if an operations address is configured."""
        address = settings().operations_address
        if address is None:
            return
        try:
            await send_via_smtp(_build_operations_email(alert.key, address, alert.headline, alert.text))
        except SMTPException as error:
            # Nothing repeats an incident's last alert, which has number 0, or an alert that is its own incident.
            if not alert.number or alert.incident_key == alert.key:
                raise
            activity.logger.warning(f"the mail server did not confirm the alert {alert.key}: {error}")


class _ApproversChat:
    name = "chat"

    async def send(self, alert: Alert) -> None:
        await post_plain_text(str(settings().approvers_webhook), alert.text)


ALERTS: tuple[AlertChannel, ...] = (OperationsChat(), OperationsMail())
"""All available alert channels."""


def alerts() -> list[AlertChannel | str]:
    """Return the alert channels that are configured on this worker, for passing to the plugin."""
    chat, mail = ALERTS
    config = settings()
    urls = os.environ.get("RESCIND_ALERT_URLS", "").strip()
    own = [*([chat] if config.operations_webhook else []), *([mail] if config.operations_address else [])]
    return [*own, *([urls] if urls else [])]


def approval_alerts() -> list[AlertChannel]:
    """Return the channel that tells approvers about each request, if it is configured on this worker."""
    return [_ApproversChat()] if settings().approvers_webhook else []


def format_notice(notice: FailureNotice) -> str:
    """Format a notice: its reference, the original error, each step's outcome and the unresolved steps."""
    report = notice.report
    failure = f"{report.failed_at} failed" if report.failed_at else "The saga failed"
    lines = [
        f"{notice.reference} {_OUTCOME_HEADLINES.get(report.outcome, 'failed')}.",
        f"{failure}: {report.error}",
        "",
        *(_format_step_line(step) for step in report.steps[-_MAX_LISTED_STEPS:]),
    ]
    if report.left:
        lines += ["", "Still applied, or outcome unknown:"]
        lines += [f"- {step.step}: {step.error or 'no reason recorded'}" for step in report.left]
    return "\n".join([*lines, "", f"Saga {report.saga}, notice {notice.key}"])


def _format_step_line(step: StepReport) -> str:
    message = f"- {step.step} ({step.summary}): {step.state.value.replace('_', ' ')}"
    if step.restoration is None:
        return message
    return f"{message}, restored: {step.restoration.grade.value}" + (
        f" ({step.restoration.detail})" if step.restoration.detail else ""
    )


def _build_operations_email(key: str, address: str, headline: str, text: str) -> EmailMessage:
    """Build an email from untrusted text, with a single-line subject and invisible characters escaped."""
    return build_email(
        key,
        address,
        escape_control_characters(" ".join(headline.split()))[:200],
        escape_control_characters(text),
    )


def _build_non_retryable_error(message: str) -> ApplicationError:
    return ApplicationError(message, type="NotTold", non_retryable=True)

"""Sends alerts to chat, email and PagerDuty through Apprise, whose clients block and whose logs have secrets.

A chat message has at most 4,000 characters, or 2,000 in Discord and 1,000 in Teams. `_shorten.py` shortens a
longer alert by leaving out lines. Email and PagerDuty get the whole text.

An alert quotes a step's arguments, which may contain text from customers. In Slack, Mattermost and email, that text
cannot become markup or a mention such as `@channel`. Other services have no such guarantee.

A PagerDuty incident has the alert's first line as its summary, and the whole text as its custom detail `alert`. Its
group is the alert's cause, and its link is the saga's page in the console, if `RESCIND_CONSOLE_URL` is set. The URL can
replace the severity, the group and the link, as in `?severity=critical&group=payments&click=URL`.

By default, an incident's severity is `info` for `Severity.LOW`, `error` for `HIGH` and `critical` for `CRITICAL`.

If one URL has several recipients and one of them fails, each retry can send the others another copy. To avoid that,
list email recipients under `to=` instead of `cc=` or `bcc=`, and give each Telegram chat its own URL.
"""

import logging
import re
import sys
import warnings
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from apprise import Apprise, AppriseAsset, NotifyBase, NotifyFormat, NotifyType

from rescind._core.alerts._delivery_errors import OTHER_PAGER_ADVICE, DeliveryError
from rescind._core.alerts._models import Alert, Severity
from rescind._core.alerts._shorten import shorten_alert

_OTHER_PAGERS = (
    "betterstack",
    "firehydrant",
    "goalert",
    "ilert",
    "incidentio",
    "jira",
    "opsgenie",
    "pagertree",
    "signl4",
    "spike",
    "splunk",
    "squadcast",
    "xmatters",
)
"""Rescind does not pass these an incident's key, so each reminder and each all-clear would open another incident."""

_FENCED_FORMATS = {"slack": NotifyFormat.MARKDOWN, "mattermost": NotifyFormat.TEXT}
"""The services that get a code block, and the format in which Apprise keeps it. Both render markup in plain text."""

_RECIPIENT_ATTRIBUTES = {"email": "targets", "mattermost": "targets", "slack": "channels"}
"""The attribute in which Apprise lists the recipients, for the services whose recipients each get their own channel."""

_MENTION = re.compile(r"(?<![^\W_])@|<(?=[!@#])")
"""The start of `@channel` or `<!here>`, but not the middle of an email address."""

_LOOKALIKES = {"@": "\N{FULLWIDTH COMMERCIAL AT}", "<": "\N{SINGLE LEFT-POINTING ANGLE QUOTATION MARK}"}

_MAX_CHAT_CHARS = 4000

_NOTIFY_TYPES = {Severity.LOW: NotifyType.INFO, Severity.HIGH: NotifyType.WARNING}

_FENCE_IN_TEXT = re.compile("`(?=``)|(?<=``)`")
"""The outer backticks of three in a row, which would end the code block."""

_CLIENT_LOGGERS = ("apprise", "urllib3", "requests_oauthlib", "oauthlib")

_CAUSES: ContextVar[list[str] | None] = ContextVar("rescind_alert_causes", default=None)
"""The causes that `_capture_logs` is collecting in this thread, or None outside its block."""


class AppriseSender:
    """Delivers alerts to one Apprise URL. Creating it raises `DeliveryError` if the URL cannot be used.

    Attributes:
        recipient_count: The number of recipients that `deliver` can address separately, at least 1.
        has_joint_recipients: Whether one delivery reaches several recipients, so that its retry can duplicate an alert.
    """

    def __init__(self, url: str) -> None:
        self._url = url
        # A service that Apprise runs on its own threads would outlive the attempt, and log past the filter.
        self._asset = AppriseAsset(
            app_id="Rescind", async_mode=False, service_timeout=0, http_redirects=False, image_url_mask=""
        )
        # Loading the services imports `imghdr`, whose deprecation would stop a process that has `-W error`.
        with _capture_logs(), warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            service = Apprise.instantiate(url, self._asset)
        self._kind = _get_kind(service)
        recipients = self._get_recipients(service)
        if service is None or (self._kind == "email" and not recipients):
            raise DeliveryError(
                "Apprise rejects its scheme, tokens or recipients; see https://appriseit.com/services/"
            )
        if self._kind in _OTHER_PAGERS:
            raise DeliveryError(f"Rescind could not close this pager's incidents. {OTHER_PAGER_ADVICE}")
        self.recipient_count = max(len(recipients), 1)
        has_copies = any(vars(service).get(name) for name in ("cc", "bcc"))
        self.has_joint_recipients = has_copies or len(service) > self.recipient_count

    def _get_recipients(self, service: NotifyBase | None) -> list[object]:
        """Return the service's own list of addresses or rooms, or an empty one if they are not told apart."""
        attribute = _RECIPIENT_ATTRIBUTES.get(self._kind)
        return vars(service)[attribute] if attribute else []

    def deliver(self, index: int, alert: Alert) -> None:
        """Send an alert to one recipient, and wait for the answer. Raise `DeliveryError` if it failed."""
        with _capture_logs() as causes:
            sender = Apprise(self._url, asset=self._asset)  # threads cannot share a service's state
            service = sender[0]
            recipients = self._get_recipients(service)
            recipients[:] = recipients[index : index + 1]  # in place, so that the service has only this one
            if self._kind == "pagerduty":
                _describe_pagerduty_event(vars(service), alert)
            title, body = self._format(alert, service)
            body_format = _FENCED_FORMATS.get(self._kind, NotifyFormat.TEXT)
            if sender.notify(body, title, notify_type=_choose_notify_type(alert), body_format=body_format):
                return
        refused = "its sender (from=), a recipient or its text" if self._kind == "email" else "it"
        raise DeliveryError(causes[0] if causes else f"the service refused {refused}")

    def _format(self, alert: Alert, service: NotifyBase) -> tuple[str, str]:
        """Return the title and the body of the message."""
        if self._kind == "email":
            return alert.headline, alert.text
        if self._kind == "pagerduty":  # the body becomes the incident's summary
            return "", _disarm_mentions(alert.text)[: min(len(alert.headline), service.body_maxlen)]
        # A service would reject a longer message, or split it and so end its code block.
        limit = min(service.body_maxlen, _MAX_CHAT_CHARS)
        if self._kind in _FENCED_FORMATS:
            return "", _format_code_block(alert, limit)
        return "", shorten_alert(alert, limit, escape=_disarm_mentions)


def _choose_notify_type(alert: Alert) -> NotifyType:
    """Return Apprise's type of message. For PagerDuty, `SUCCESS` also resolves the incident."""
    if alert.is_all_clear:
        return NotifyType.SUCCESS
    return _NOTIFY_TYPES.get(alert.severity, NotifyType.FAILURE)


def _format_code_block(alert: Alert, limit: int) -> str:
    """Return the alert in a code block. Its link is repeated below, because it cannot be clicked in the block."""
    opening = "```\n"
    closing = f"\n```\n{alert.url}" if alert.url else "\n```"
    text = shorten_alert(alert, limit - len(opening) - len(closing), escape=_disarm_mentions)
    return opening + _FENCE_IN_TEXT.sub("'", text) + closing


def _disarm_mentions(text: str) -> str:
    """Replace the first character of each mention with a lookalike. The text keeps its length."""
    return _MENTION.sub(lambda match: _LOOKALIKES[match[0]], text)


def _describe_pagerduty_event(fields: dict[str, Any], alert: Alert) -> None:
    """Set the incident in `fields`, the attributes of Apprise's service. A severity, group or link in the URL wins."""
    fields.update(action="map", dedup=alert.incident_key, details={"alert": alert.text, **fields["details"]})
    # Apprise would send `HIGH` as `warning`, which PagerDuty may never escalate.
    severity = "error" if alert.severity is Severity.HIGH else None
    for name, value in (("severity", severity), ("group", alert.group_key), ("click", alert.url)):
        fields[name] = fields[name] or value


def _get_kind(service: NotifyBase | None) -> str:
    """Return the name of the service's module, which is the same for all of its schemes."""
    return type(service).__module__.removeprefix("apprise.plugins.").partition(".")[0]


@contextmanager
def _capture_logs() -> Generator[list[str]]:
    """Drop what the clients log in this thread, and collect the statuses and error types that it reveals.

    Apprise returns a failure without its cause. Its own logs quote tokens, and urllib3's quote a hook's path.
    """
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if isinstance(logger, logging.Logger) and name.partition(".")[0] in _CLIENT_LOGGERS:
            logger.addFilter(_should_log)
    causes: list[str] = []
    token = _CAUSES.set(causes)
    try:
        yield causes
    finally:
        _CAUSES.reset(token)


def _should_log(record: logging.LogRecord) -> bool:
    """Drop a record inside `_capture_logs`, and note the cause if it reports a failure. Let any other record pass."""
    causes = _CAUSES.get()
    if causes is None:
        return True
    if record.levelno >= logging.WARNING:
        if status := re.search(r"error=(\d{3})\b", record.getMessage()):
            causes.append(f"HTTP {status[1]}")
        elif error := sys.exception():
            causes.append(type(error).__name__)
    return False

"""Turns URLs into alert channels: a JSON webhook for `http` and `https`, and Apprise for chat and email.

Any part of a URL can be a secret, even its host, so no name, error or log line quotes more than its scheme.

`build_channels` runs when the plugin is set up, and wraps a blocking client for each recipient in a `_UrlChannel`. The
alert activity then calls `send_to_channel`, and a worker that shuts down calls `finish_deliveries`.
"""

import asyncio
import base64
import functools
import json
import logging
import re
from collections.abc import Awaitable, Callable, Container, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from urllib.error import HTTPError, URLError
from urllib.parse import unquote, urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

from temporalio import activity
from temporalio.client import AsyncActivityHandle, Client
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.alerts._delivery_errors import OTHER_PAGER_ADVICE, DeliveryError
from rescind._core.alerts._models import Alert, AlertChannel, AlertConfig
from rescind._core.worker.runtime._existing_activities import build_serialization_context

_JSON_FIELDS = (
    "key",
    "headline",
    "text",
    "saga",
    "reference",
    "severity",
    "url",
    "group_key",
    "incident_key",
    "is_all_clear",
)
"""The attributes of an `Alert` that a webhook receives. Users' endpoints depend on these names."""

_SCHEME = r"[A-Za-z][A-Za-z0-9+]{0,30}(?=://)"

_SLACK_HOSTS = ("hooks.slack.com", "hooks.slack-gov.com")


_PASTED_ADDRESSES = {
    r"(logic\.azure\.\w+|powerplatform\.com|webhook\.office\.com|outlook\.office(365)?\.com)/": (
        "For Teams, write workflows://HOST/WORKFLOW_ID/SIGNATURE (see docs/monitoring.md)"
    ),
    r"discord(app)?\.com/": "For Discord, write discord://WEBHOOK_ID/TOKEN",
    r"chat\.googleapis\.com/": "For Google Chat, write gchat://SPACE/KEY/TOKEN",
    r"api\.telegram\.org/": "For Telegram, write tgram://BOT_TOKEN/CHAT_ID",
    r"(webexapis|ciscospark)\.com/": "For Webex, write wxteams://TOKEN",
    r"slack\.com/": "For Slack, write slack://T/B/X",
    r"[^/]+/hooks/[a-z0-9]{26}$": "For Mattermost, write mmosts://HOST/TOKEN",
    r"pagerduty\.com/": "For PagerDuty, write pagerduty://INTEGRATION_KEY@API_KEY",
    r"((opsgenie|api\.atlassian|victorops|squadcast|ilert|pagertree)\.com|incident\.io)/": OTHER_PAGER_ADVICE,
}
"""Patterns for a domain and path. They cause only a warning, because a user's flow there may read Rescind's JSON."""

_REMEDIES = {
    "HTTP 40[13]|SMTPAuthentication": "Check the login or token in its URL, and percent-encode characters such as @",
    "HTTP 30": "Use the address to which its server redirects",
    "SSL": "Check that its server uses TLS on that port, with a certificate that this machine trusts",
    "": "Check its URL and its server",
}
"""Advice by a pattern for the start of a failure's cause. The first match is used, so the empty pattern must stay last.
The client's own explanation is withheld, because it may quote the URL."""

_LOG = logging.getLogger(__name__)

_THREADS = 16

_MAX_RETRY_AFTER_SECONDS = 60

_RETRY_AFTER_PERIOD = timedelta(minutes=10)
"""After this long, `Retry-After` is ignored, because it would keep the intervals between attempts from growing."""


_Client = Callable[[Alert], None]


class _UrlChannel:
    """Runs a blocking client on its own threads, so that a server that hangs holds up nothing but its own alerts.

    Attributes:
        name: The channel's name, which workflow histories store.
        completions: The tasks that will complete the activities of slow deliveries.
    """

    def __init__(self, name: str, deliver: _Client) -> None:
        self.name = name
        self._deliver = deliver
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix=f"rescind-alerts-{name}")
        self.completions: set[asyncio.Task[None]] = set()

    async def send(self, alert: Alert) -> None:
        """Deliver the alert, or raise a retryable error."""
        if error := await self._try_to_deliver(alert):
            raise error

    async def send_from_activity(self, alert: Alert, client: Client) -> None:
        """Like `send`, but complete a slow delivery asynchronously, so that it takes no activity slot from sagas."""
        delivery = asyncio.ensure_future(self._try_to_deliver(alert))
        await asyncio.wait([delivery], timeout=TIMINGS.alert_slot_seconds)
        if not delivery.done():
            handle = client.get_async_activity_handle(task_token=activity.info().task_token)
            handle = handle.with_context(build_serialization_context())
            task = asyncio.create_task(_complete_activity(handle, delivery))
            self.completions.add(task)
            task.add_done_callback(self.completions.discard)
            activity.raise_complete_async()
        if error := delivery.result():
            raise error

    async def _try_to_deliver(self, alert: Alert) -> ApplicationError | None:
        """Deliver the alert, and return the error to raise if that fails.

        Raising it here would chain the client's own exception to it, whose message may quote the URL.
        """
        try:
            # The timeout also drops an alert that waits for a thread, which could otherwise follow its all-clear.
            async with asyncio.timeout(TIMINGS.alert_delivery_seconds):
                await asyncio.get_running_loop().run_in_executor(self._threads, self._deliver, alert)
        except DeliveryError as error:
            cause = str(error)
            delay = error.retry_after
        except Exception as error:  # noqa: BLE001  (a client's message may quote the URL)
            cause = type(error).__name__
            delay = None
        else:
            return None
        info = activity.info() if activity.in_activity() else None
        if info and info.started_time - info.scheduled_time > _RETRY_AFTER_PERIOD:
            delay = None
        remedy = next(text for pattern, text in _REMEDIES.items() if re.match(pattern, cause))
        message = f"the alert channel {self.name} did not take the alert: {cause}. {remedy}"
        return ApplicationError(message, type="AlertNotDelivered", next_retry_delay=delay)


async def _complete_activity(
    handle: AsyncActivityHandle, delivery: Awaitable[ApplicationError | None]
) -> None:
    """Wait for a delivery that has outlasted its activity function, and report its outcome to Temporal."""
    with suppress(RPCError):  # the attempt then times out, and is retried
        if error := await delivery:
            activity.logger.warning(error.message)
            await handle.fail(error)
        else:
            await handle.complete(None)


async def send_to_channel(channel: AlertChannel, alert: Alert, client: Client) -> None:
    """Send an alert as the last statement of an activity, because a slow URL channel ends the function early."""
    if isinstance(channel, _UrlChannel):
        await channel.send_from_activity(alert, client)
    else:
        await channel.send(alert)


async def finish_deliveries(alerting: AlertConfig) -> None:
    """Wait for the deliveries that have left their activities, which another worker would otherwise repeat."""
    for channel in (*alerting.channels, *alerting.approval_channels):
        if isinstance(channel, _UrlChannel) and channel.completions:
            await asyncio.wait([*channel.completions])


def build_channels(
    entries: Iterable[AlertChannel | str], source: str, warn: Callable[[str], None] = _LOG.warning
) -> tuple[AlertChannel, ...]:
    """Return the channels, with each URL replaced by one. `source` names the setting in errors and warnings.

    A URL's channel is named after its scheme, as `https` or `https#2`, so a new secret does not lose an all-clear.

    Raises:
        ValueError: A URL is malformed, or needs Apprise and that is not installed.
    """
    items = _flatten_entries(entries)
    names = {getattr(item, "name", None) for item in items}
    channels: list[AlertChannel] = []
    for position, item in enumerate(items, 1):
        if not isinstance(item, str):
            channels.append(item)
            continue
        match = re.match(_SCHEME, item)
        scheme = match[0].lower() if match else ""
        try:
            clients, warning = _create_clients(scheme, item)
        except DeliveryError as error:
            raise ValueError(
                f"Entry {position} of {source} cannot be used, so no worker can start: {error}."
            ) from None
        if warning:
            warn(f"Entry {position} of {source} {warning}.")
        for client in clients:
            name = _choose_name(scheme, names)
            names.add(name)
            channels.append(_UrlChannel(name, client))
    return tuple(channels)


def _flatten_entries(entries: Iterable[AlertChannel | str]) -> list[AlertChannel | str]:
    """Return the channel objects and the single URLs in their order. A URL that is repeated is listed once."""
    if isinstance(entries, str):
        entries = [entries]
    items: list[AlertChannel | str] = []
    for entry in entries:
        if not isinstance(entry, str):
            items.append(entry)
            continue
        for url in _split_urls(entry):
            if url not in items:
                items.append(url)
    return items


def _choose_name(scheme: str, taken: Container[str | None]) -> str:
    """Return the first free name of `https`, `https#2` and so on. `_CHANNEL_NUMBER` in `_dispatch.py` parses it."""
    name = scheme
    number = 1
    while name in taken:
        number += 1
        name = f"{scheme}#{number}"
    return name


def _split_urls(text: str) -> list[str]:
    """Split a list of URLs at commas or spaces before a scheme. Other commas may separate one URL's recipients."""
    return re.split(rf"[\s,]+(?={_SCHEME})", text.strip().strip(","))


def _create_clients(scheme: str, url: str) -> tuple[list[_Client], str | None]:
    """Return a client for each recipient, and a warning if the URL is probably a mistake."""
    if not scheme:
        raise DeliveryError("it does not begin with a scheme, such as https://, slack:// or mailtos://")
    if scheme in ("http", "https"):
        address, headers = _parse_webhook(url)
        return [functools.partial(_post_json, address, headers)], _describe_pasted_address(url)
    try:
        from rescind._core.alerts._apprise import AppriseSender  # noqa: PLC0415  (an optional dependency)
    except ImportError:
        raise DeliveryError(
            "chat and email need Apprise. Reinstall Rescind from the same source with an extra: "
            "`pip install '.[apprise]'` in its clone"
        ) from None
    sender = AppriseSender(url)
    # A retry for one address that no longer exists would otherwise repeat the alert to all others.
    clients: list[_Client] = [
        functools.partial(sender.deliver, index) for index in range(sender.recipient_count)
    ]
    warning = (
        "has several recipients, and all of them get an alert again while one fails. Give each its own URL"
    )
    return clients, warning if sender.has_joint_recipients else None


def _describe_pasted_address(url: str) -> str | None:
    """Return a warning if a webhook's URL belongs to a service that expects its own format."""
    parts = urlsplit(url)
    for pattern, advice in _PASTED_ADDRESSES.items():
        if re.match(rf"([^/]+\.)?{pattern}", f"{parts.hostname}{parts.path or '/'}"):
            return (
                "looks like the address of a chat or pager that expects its own format. It is sent Rescind's JSON, "
                f"which it may accept without telling anybody. {advice}"
            )
    return None


def _parse_webhook(url: str) -> tuple[str, dict[str, str]]:
    """Return the URL without its login, and the request's headers."""
    if not _is_valid_address(url):
        raise DeliveryError("its host or port is invalid, or it has characters that must be percent-encoded")
    parts = urlsplit(url)
    if parts.hostname in _SLACK_HOSTS:
        raise DeliveryError(
            "Slack would treat an order's text as mentions and markup. For the hook .../services/T/B/X, write "
            "slack://T/B/X"
        )
    headers = {"Content-Type": "application/json", "User-Agent": "Rescind"}
    if parts.username is not None:
        login = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    return parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl(), headers


def _is_valid_address(url: str) -> bool:
    """Return whether a URL has a valid host and port, and only printable ASCII characters without spaces."""
    try:
        parts = urlsplit(url)
        if not parts.hostname or parts.port == 0:  # reading a malformed port raises
            return False
        parts.hostname.encode("idna")  # raises for a label that is empty or too long
    except ValueError:
        return False
    return re.fullmatch("[!-~]+", url) is not None


class _NoRedirects(HTTPRedirectHandler):
    """Makes a redirect an error. urllib would follow it with an empty GET, and the alert would count as delivered."""

    def redirect_request(self, *_: object, **__: object) -> None:
        """See base class."""


def _post_json(url: str, headers: dict[str, str], alert: Alert) -> None:
    body = json.dumps({name: getattr(alert, name) for name in _JSON_FIELDS}).encode()
    request = Request(url, body, headers)  # noqa: S310  (its scheme is http or https)
    try:
        build_opener(_NoRedirects).open(request, timeout=TIMINGS.alert_delivery_seconds).close()
    except HTTPError as error:
        error.close()
        seconds = re.fullmatch("[1-9][0-9]{0,9}", error.headers.get("Retry-After", ""))
        delay = timedelta(seconds=min(int(seconds[0]), _MAX_RETRY_AFTER_SECONDS)) if seconds else None
        raise DeliveryError(f"HTTP {error.code}", delay) from None
    except URLError as error:
        raise DeliveryError(type(error.reason).__name__) from None

"""Turns URLs into alert channels: a JSON webhook for `http` and `https`, and Apprise for chat and email.

Any part of a URL can be a secret, even its host, so no name, error or log line quotes more than its scheme.
"""

from __future__ import annotations

import asyncio
import base64
import functools
import json
import re
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import count
from urllib.error import HTTPError, URLError
from urllib.parse import unquote, urlsplit
from urllib.request import HTTPRedirectHandler, Request, build_opener

from temporalio.exceptions import ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.reconciliation._alerts import Alert, AlertChannel

_JSON_FIELDS = (
    *("key", "headline", "text", "saga", "reference", "severity", "url"),
    *("group_key", "incident_key", "is_all_clear"),
)

_SCHEME = r"[A-Za-z][A-Za-z0-9+]{0,30}(?=://)"

_SLACK_HOSTS = ("hooks.slack.com", "hooks.slack-gov.com")

_THREADS = 16

_MAX_RETRY_AFTER_SECONDS = 60


class DeliveryError(Exception):
    """A channel did not accept an alert. The message has no part of its URL."""

    def __init__(self, cause: str, retry_after: timedelta | None = None) -> None:
        super().__init__(cause)
        self.retry_after = retry_after


class _UrlChannel:
    """Runs a blocking client on its own threads, so that a server that hangs holds up nothing but its own alerts."""

    def __init__(self, name: str, deliver: Callable[[Alert], None]) -> None:
        self.name, self._deliver = name, deliver
        self._threads = ThreadPoolExecutor(_THREADS, thread_name_prefix=f"rescind-alerts-{name}")

    async def send(self, alert: Alert) -> None:
        """Deliver the alert, or raise a retryable error."""
        try:
            await self._deliver_in_thread(alert)
        except DeliveryError as error:
            cause, delay = str(error), error.retry_after
        except Exception as error:  # noqa: BLE001  (a client's message may quote the URL)
            cause, delay = type(error).__name__, None
        else:
            return
        # This is outside the handlers, so that the client's error is not chained to it.
        message = (
            f"the alert channel {self.name} did not take the alert: {cause}. Check its URL and its server"
        )
        raise ApplicationError(message, type="AlertNotDelivered", next_retry_delay=delay)

    async def _deliver_in_thread(self, alert: Alert) -> None:
        job = self._threads.submit(self._deliver, alert)
        outcome = asyncio.wrap_future(job)
        try:
            # An alert that waits for a thread also takes one of the worker's activity slots.
            await asyncio.wait([outcome], timeout=TIMINGS.alert_thread_wait_seconds)
            if job.cancel():
                raise DeliveryError("earlier alerts are still being sent")
            await asyncio.wait_for(outcome, TIMINGS.alert_delivery_seconds)
        finally:
            outcome.cancel()  # an alert that has not started must not follow its all-clear


def build_channels(entries: Iterable[AlertChannel | str], source: str) -> tuple[AlertChannel, ...]:
    """Return the channels, with each URL replaced by one. `source` names the setting in errors.

    A URL's channel is named after its scheme, as `https` or `https-2`, so a new secret does not lose an all-clear.

    Raises:
        ValueError: A URL is malformed, or needs Apprise and that is not installed.
    """
    items: list[AlertChannel | str] = []
    for entry in [entries] if isinstance(entries, str) else entries:
        for item in _split_urls(entry) if isinstance(entry, str) else [entry]:
            if not (isinstance(item, str) and item in items):
                items.append(item)
    names = {getattr(item, "name", None) for item in items}
    channels: list[AlertChannel] = []
    for position, item in enumerate(items, 1):
        if not isinstance(item, str):
            channels.append(item)
            continue
        scheme = match[0].lower() if (match := re.match(_SCHEME, item)) else ""
        try:
            deliver = _choose_client(scheme, item)
        except DeliveryError as error:
            raise ValueError(
                f"Entry {position} of {source} cannot be used, so no worker was started: {error}."
            ) from None
        candidates = (scheme if number == 1 else f"{scheme}-{number}" for number in count(1))
        names.add(name := next(each for each in candidates if each not in names))
        channels.append(_UrlChannel(name, deliver))
    return tuple(channels)


def _split_urls(text: str) -> list[str]:
    """A comma or space separates URLs only before a scheme, because a list of recipients also has commas."""
    return re.split(rf"[\s,]+(?={_SCHEME})", text.strip().strip(","))


def _choose_client(scheme: str, url: str) -> Callable[[Alert], None]:
    if not scheme:
        raise DeliveryError("it does not begin with a scheme, such as https://, slack:// or mailtos://")
    if scheme in ("http", "https"):
        return functools.partial(_post_json, *_parse_webhook(url))
    try:
        from rescind._core.reconciliation._apprise import AppriseSender  # noqa: PLC0415  (an optional dependency)
    except ImportError:
        raise DeliveryError(
            "chat and email need Apprise. Reinstall Rescind from the same source with an extra: "
            "`pip install '.[apprise]'` in its clone"
        ) from None
    return AppriseSender(url).deliver


def _parse_webhook(url: str) -> tuple[str, dict[str, str]]:
    """Return the URL without its login, and the request's headers."""
    try:
        parts = urlsplit(url)
        is_valid = parts.hostname and parts.port != 0 and re.fullmatch("[!-~]+", url)
        (parts.hostname or "").encode("idna")
    except ValueError:
        parts, is_valid = urlsplit(""), False
    if not is_valid:
        raise DeliveryError("its host or port is invalid, or it has characters that must be percent-encoded")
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


class _NoRedirects(HTTPRedirectHandler):
    """urllib would follow a redirect with a GET that has no body, and the alert would count as delivered."""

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

"""Per-attempt Stripe client with retries disabled, a timeout, and no proxy for loopback hosts."""

import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import httpx
import stripe

from rescind import time_left
from rescind.evidence import Unproven
from rescind.tools._http import get_httpx_verify_option
from rescind.tools._settings import settings
from rescind.tools._urls import is_loopback

KEY_METADATA_FIELD = "rescind_key"
"""Metadata field that stores the key of the call that created an object."""

_CONNECT_TIMEOUT_SECONDS = 2.0
_HTTP_SERVER_ERROR = 500
_REPLAYED_HEADER = "idempotent-replayed"


@asynccontextmanager
async def stripe_client() -> AsyncGenerator[stripe.StripeClient]:
    """Yield a client for the configured account, with its own connection pool."""
    base = get_api_base()
    seconds = min(settings().http_seconds, time_left())
    async with httpx.AsyncClient(
        timeout=httpx.Timeout(seconds, connect=min(seconds, _CONNECT_TIMEOUT_SECONDS)),
        verify=get_httpx_verify_option(base, stripe.ca_bundle_path),
        trust_env=not is_loopback(base),
        follow_redirects=False,
    ) as http_client:
        yield stripe.StripeClient(
            get_api_key(),
            base_addresses={"api": base},
            max_network_retries=0,
            http_client=_HttpxTransport(http_client),
        )


def get_api_base() -> str:
    """Return Rescind's own setting, or else the base URL of the Stripe library."""
    return (settings().stripe_api_base or stripe.api_base).rstrip("/")


def get_api_key() -> str:
    """Return Rescind's own setting, or else the key of the Stripe library or of the Stripe CLI's variable."""
    config = settings()
    if config.stripe_api_key is None and (key := stripe.api_key or os.environ.get("STRIPE_API_KEY")):
        return key
    return config.required("stripe_api_key")


async def send_idempotently[ResultT](
    send: Callable[[], Awaitable[ResultT]], lookup: Callable[[], Awaitable[ResultT | None]], *, subject: str
) -> ResultT:
    """Send a request that has an idempotency key, and look for its effect if Stripe replays a server error.

    Stripe replays a key's 500 for a day and may still complete that request, so another key could duplicate the effect
    (docs.stripe.com, "Advanced error handling").

    Args:
        send: Sends the request.
        lookup: Returns the result if the request already took effect, otherwise None.
        subject: What the request does, for the error message.

    Raises:
        Unproven: Stripe replayed a server error, and the request has not taken effect so far.
    """
    try:
        return await send()
    except stripe.StripeError as error:
        if not _is_replayed_server_error(error):
            raise
        if (existing := await lookup()) is not None:
            return existing
        raise Unproven(
            f"Stripe answers the request to {subject} with a stored server error. It has not taken effect so far, but "
            "Stripe may still complete it, so it was not sent with a new key. Check the request log in Stripe"
        ) from error


def may_complete_later(error: stripe.StripeError) -> bool:
    """Return True if Stripe failed while executing the request, which it may then reconcile at any time."""
    is_final = error.http_status == _HTTP_SERVER_ERROR and not _has_flag(error.headers, "stripe-should-retry")
    return is_final or _is_replayed_server_error(error)


def is_replayed_response(response: stripe.StripeObject) -> bool:
    """Return True if Stripe replayed an earlier response, in which case the object may be stale."""
    return _has_flag(response.last_response.headers if response.last_response else None, _REPLAYED_HEADER)


def _is_replayed_server_error(error: stripe.StripeError) -> bool:
    return (error.http_status or 0) >= _HTTP_SERVER_ERROR and _has_flag(error.headers, _REPLAYED_HEADER)


def _has_flag(headers: Mapping[str, str] | None, flag: str) -> bool:
    return {name.lower(): value for name, value in (headers or {}).items()}.get(flag) == "true"


class _HttpxTransport(stripe.HTTPClient):
    """Sends Stripe requests through httpx. Stripe's own transport reloads its CA bundle for every client."""

    name = "httpx"

    def __init__(self, http_client: httpx.AsyncClient) -> None:
        super().__init__()
        self._http_client = http_client

    async def request_async(
        self, method: str, url: str, headers: Mapping[str, str], post_data: Any = None
    ) -> tuple[bytes, int, Mapping[str, str]]:
        """Send one request without retries.

        Raises:
            stripe.APIConnectionError: No response was received. The cause shows whether the request was sent.
        """
        try:
            response = await self._http_client.request(
                method, url, headers=headers, content=post_data or None
            )
        except httpx.HTTPError as error:
            message = f"Stripe did not respond: {str(error) or type(error).__name__}"
            raise stripe.APIConnectionError(message) from error  # type: ignore[no-untyped-call]  # untyped in stripe
        return response.content, response.status_code, response.headers

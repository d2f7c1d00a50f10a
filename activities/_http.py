"""JSON-over-HTTP requests with time and size limits. Errors include the provider's message."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import cast

import httpx
from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import from_json

from activities.settings import settings
from rescind import time_left
from rescind.tools import format_address

_CONNECT_TIMEOUT_SECONDS = 2.0
_MAX_RESPONSE_BYTES = 8 << 20
"""Far above the usual few hundred bytes, because a large response still reports the outcome."""

_UNPROXIED_HOSTS = {"localhost", "127.0.0.1", "::1"}
_WIRE_ENCODING_HEADERS = {"content-encoding", "content-length", "transfer-encoding"}


class Unreadable(Exception):
    """The provider's response is invalid or stale. The request may have taken effect."""


@dataclass(frozen=True, slots=True)
class ProviderResponse:
    """A response with an expected status."""

    status: int
    headers: httpx.Headers
    content: bytes
    provider: str

    def parse_as[ModelT: BaseModel](self, model: type[ModelT]) -> ModelT:
        """Parse the body as `model`. Raise `Unreadable` if validation fails."""
        try:
            return model.model_validate_json(self.content)
        except ValidationError as error:
            problem = error.errors()[0]
            location = ".".join(map(str, problem["loc"])) or "body"
            raise Unreadable(
                f"{self.provider} returned {self.status} with a body that is not a valid {model.__name__} ({location}: "
                f"{problem['msg']}): {truncate_body(self.content)}"
            ) from None


def identify_by_url(setting: str) -> Callable[[object], Awaitable[str]]:
    """Return a tool's `system` function, which names the provider by the base URL in `setting`, without credentials."""

    async def identify(_: object) -> str:
        return format_address(settings().required(setting))

    return identify


async def send_request(
    provider: str,
    method: str,
    url: str,
    *,
    expected: Sequence[int] = (200, 201),
    json: Mapping[str, JsonValue] | None = None,
    headers: Mapping[str, str] | None = None,
    params: Mapping[str, str] | None = None,
) -> ProviderResponse:
    """Send one request on a new connection, without retries or redirects.

    Connections are not reused, because a stale connection is indistinguishable from a lost response.

    Raises:
        httpx.HTTPStatusError: The status is unexpected. The error has the provider's message and the response body.
        httpx.HTTPError: No response was received.
        Unreadable: The response is too large.
        TimeoutError: The request exceeded the configured timeout.
    """
    seconds = min(settings().http_seconds, time_left())
    connect = min(seconds, _CONNECT_TIMEOUT_SECONDS)
    limits = httpx.Timeout(seconds, connect=connect)
    is_proxied = httpx.URL(url).host not in _UNPROXIED_HOSTS
    try:
        async with (
            asyncio.timeout(seconds + _CONNECT_TIMEOUT_SECONDS),
            httpx.AsyncClient(timeout=limits, verify=_load_tls_context(), trust_env=is_proxied) as client,
            client.stream(method, url, json=json, headers=headers, params=params) as response,
        ):
            content = await _read_limited_body(response, provider)
    except (httpx.TimeoutException, TimeoutError) as error:  # neither has a message
        waited = connect if isinstance(error, httpx.ConnectTimeout) else seconds
        raise type(error)(f"{provider} did not respond within {waited:g} seconds") from None
    if response.status_code in expected:
        return ProviderResponse(response.status_code, response.headers, content, provider)
    message = f"{provider} returned {response.status_code}: {extract_error_message(content)}"
    raise httpx.HTTPStatusError(
        message, request=response.request, response=_copy_response_with_body(response, content)
    )


async def get_uncached(
    provider: str, url: str, *, expected: Sequence[int] = (200,), params: Mapping[str, str] | None = None
) -> ProviderResponse:
    """Send a GET that bypasses caches (RFC 9111, 5.2.1.4).

    Raises:
        Unreadable: The Age header shows that a cache responded anyway. See `send_request` for other errors.
    """
    headers = {"Cache-Control": "no-cache"}
    response = await send_request(provider, "GET", url, expected=expected, headers=headers, params=params)
    if response.headers.get("age", "0").strip() not in ("", "0"):
        raise Unreadable(f"{provider} returned a cached response that is {response.headers['age']} s old")
    return response


def extract_error_message(content: bytes) -> str:
    """Return the `error`, `detail` or `message` field of an error body, or else the body itself, truncated."""
    try:
        body = from_json(content)
    except ValueError:
        return truncate_body(content)
    message: object = body
    for name in ("error", "detail", "message"):
        if isinstance(message, dict) and name in message:
            message = cast("dict[str, object]", message)[name]
    return truncate_body(message.encode() if isinstance(message, str) else content)


def truncate_body(content: bytes) -> str:
    """Return the first 200 characters on one line."""
    return " ".join(content[:800].decode(errors="replace").split())[:200] or "(empty body)"


@cache
def _load_tls_context() -> ssl.SSLContext:
    """Load the certificates once, because that takes longer than a request."""
    return httpx.create_ssl_context()


def _copy_response_with_body(response: httpx.Response, content: bytes) -> httpx.Response:
    """Return a copy of a streamed response with its decoded body."""
    headers = [header for header in response.headers.multi_items() if header[0] not in _WIRE_ENCODING_HEADERS]
    return httpx.Response(response.status_code, headers=headers, content=content, request=response.request)


async def _read_limited_body(response: httpx.Response, provider: str) -> bytes:
    content = b""
    async for chunk in response.aiter_bytes(65_536):
        content += chunk
        if len(content) > _MAX_RESPONSE_BYTES:
            raise Unreadable(
                f"{provider} returned {response.status_code} with more than {_MAX_RESPONSE_BYTES} bytes; the rest was "
                "not read"
            )
    return content

"""An HTTP request and the ways in which it can fail, independent of any client."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from http import HTTPStatus
from typing import Any, NamedTuple, Self
from urllib.parse import urlsplit

from rescind._core.wire._meanings import has_key_field, read_meaning


class Failure(Enum):
    """What the client gets instead of the provider's response. The values complete a sentence in the report."""

    GATEWAY_TIMEOUT = "got a 504"
    READ_TIMEOUT = "timed out"
    DISCONNECTED = "lost its connection"
    FORBIDDEN = "got a 403"
    UNAVAILABLE = "got a 503"
    CANNOT_CONNECT = "could not connect"

    @property
    def status(self) -> HTTPStatus | None:
        """The status of the response, or None if there is no response."""
        return _STATUSES.get(self)


_STATUSES = {
    Failure.GATEWAY_TIMEOUT: HTTPStatus.GATEWAY_TIMEOUT,
    Failure.FORBIDDEN: HTTPStatus.FORBIDDEN,
    Failure.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}

LOST_RESPONSES = (Failure.GATEWAY_TIMEOUT, Failure.READ_TIMEOUT, Failure.DISCONNECTED)
"""The failures that follow a write which the provider has applied."""


class Injection(NamedTuple):
    """The failure of one request, and whether the provider receives that request first."""

    failure: Failure
    is_applied: bool = False


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request. Two are equal if one is a resend of the other.

    Attributes:
        method: The method, in capitals.
        host: The host, perhaps with its port.
        path: The path, without the query.
        operation: The name of the AWS operation, if the path does not show it.
        identity: The query, and either the idempotency key's header or the body. A streamed body counts as empty.
        has_key: Whether the request names an idempotency key.
        is_write: Whether it may have an effect.
        is_http: False for a Redis command, which stands in `method` and can only lose its connection.
    """

    method: str
    host: str
    path: str
    operation: str
    identity: tuple[str, str]
    has_key: bool
    is_write: bool
    is_http: bool = True

    @classmethod
    def read(cls, method: str, url: object, headers: Mapping[Any, Any], body: object) -> Self:
        """Build a request from a client's own values."""
        parts = urlsplit(str(url))
        text = _to_text(body)
        fields = {_to_text(name).lower(): _to_text(value) for name, value in headers.items()}
        meaning = read_meaning(method.upper(), f"{parts.path}?{parts.query}", fields, text)
        return cls(
            method=method.upper(),
            host=parts.netloc,
            path=parts.path or "/",
            operation=meaning.operation,
            identity=(parts.query, meaning.key_header or text),
            has_key=meaning.is_deduplicated or (meaning.is_write and has_key_field(parts.query, text)),
            is_write=meaning.is_write,
        )

    @property
    def endpoint(self) -> str:
        """The method, the path and the operation."""
        return f"{self.method} {self.path} {self.operation}".rstrip()


def _to_text(value: object) -> str:
    if isinstance(value, bytes | bytearray):
        return value.decode("latin-1")
    return value if isinstance(value, str) else ""

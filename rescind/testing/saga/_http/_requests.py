"""An HTTP request and the ways in which it can fail, independent of any client."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from http import HTTPStatus
from typing import Any, NamedTuple, Self
from urllib.parse import urlsplit

_READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS", "CONNECT"})

_AWS_READ_PREFIXES = ("BatchGet", "Describe", "Get", "List", "Query", "Scan")
"""AWS sends these reads by POST. If they counted, a call's few failed writes would often miss the real one."""

_AWS_ACTION = re.compile(r"Action=(\w+)")

_KEY_NAME = re.compile(r"(?i)idempotenc[ey][-_]?(key|token)|(paypal|repeatability)[-_]?request[-_]?id")
"""The names that mean an idempotency key at every provider."""

_AWS_KEY_NAME = re.compile(
    _KEY_NAME.pattern + r"|(client|request|creation)[-_]?token|(client|creator)RequestId|CallerReference"
    r"|DeduplicationId"
)
"""Those, and AWS's names for a key. Elsewhere, such a name can be a credential or only correlate logs."""

_AWS_SIGNATURE_HEADER = "x-amz-date"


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
    """

    method: str
    host: str
    path: str
    operation: str
    identity: tuple[str, str]
    has_key: bool

    @classmethod
    def read(cls, method: str, url: object, headers: Mapping[Any, Any], body: object) -> Self:
        """Build a request from a client's own values."""
        parts = urlsplit(str(url))
        text = _to_text(body)
        fields = {_to_text(name).lower(): _to_text(value) for name, value in headers.items()}
        key_name = _AWS_KEY_NAME if _AWS_SIGNATURE_HEADER in fields else _KEY_NAME
        key = next((value for name, value in fields.items() if key_name.search(name)), "")
        return cls(
            method=method.upper(),
            host=parts.netloc,
            path=parts.path or "/",
            operation=_find_aws_operation(fields, text),
            identity=(parts.query, key or text),
            has_key=bool(key or key_name.search(parts.query) or key_name.search(text)),
        )

    @property
    def is_write(self) -> bool:
        """Whether the request may have an effect. Outside AWS, a read by POST, as in GraphQL, counts as a write."""
        return self.method not in _READ_METHODS and not self.operation.startswith(_AWS_READ_PREFIXES)

    @property
    def endpoint(self) -> str:
        """The method, the path and the operation."""
        return f"{self.method} {self.path} {self.operation}".rstrip()


def _find_aws_operation(headers: Mapping[str, str], body: str) -> str:
    """Read the operation from a signed request of AWS's JSON or query protocol, which send everything to one path."""
    if _AWS_SIGNATURE_HEADER not in headers:
        return ""
    action = _AWS_ACTION.match(body)
    return action[1] if action else headers.get("x-amz-target", "").rpartition(".")[2]


def _to_text(value: object) -> str:
    if isinstance(value, bytes | bytearray):
        return value.decode("latin-1")
    return value if isinstance(value, str) else ""

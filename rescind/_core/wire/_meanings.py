"""Decides whether a request is a write, and whether it has an idempotency key.

Every HTTP request is a write, except a GET, HEAD, OPTIONS or CONNECT, a request for an OAuth token, a GraphQL query and
one of AWS's reads. These tests come from protocols, so no list grows with each provider. A Redis command counts only if
a repeat doubles it.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

type Buffer = bytes | bytearray | memoryview

_READ_METHODS = frozenset({"GET", "HEAD", "OPTIONS", "CONNECT"})

_AWS_SIGNATURE_HEADER = "x-amz-date"

_AWS_ACTION = re.compile(r"Action=(\w+)")

_AWS_READ_PREFIXES = ("BatchGet", "Describe", "Get", "List", "Query", "Scan")
"""AWS sends these reads by POST."""

_KEY_NAME = re.compile(r"idempotenc[ey][-_]?(key|token)|(paypal|repeatability)[-_]?request[-_]?id")
"""The names that mean an idempotency key at every provider, in lower case."""

_AWS_KEY_NAME = re.compile(
    _KEY_NAME.pattern + r"|(client|request|creation)[-_]?token|(client|creator)requestid|callerreference"
    r"|deduplicationid"
)
"""Those, and AWS's names for a key. Elsewhere, such a name can be a credential or only correlate logs."""

_TOKEN_REQUEST = re.compile(r'grant_type["=]')
"""A request for an OAuth token, by RFC 6749."""

_GRAPHQL_QUERY = re.compile(r'"query":\s*"(\\n|\s)*(query\b|\{)')

_EDGE_BYTES = 8192

_DOUBLING_COMMAND = re.compile(
    rb"\*\d+\r\n\$\d+\r\n((?:[HZ]?INCR|DECR)(?:BY(?:FLOAT)?)?|[LR]PUSHX?|B?[LRSZ]M?POP(?:MIN|MAX|LPUSH)?|B?LMOVE|LINSERT"
    rb"|LREM|XADD|S?PUBLISH|APPEND|GETDEL|GETSET|EVAL(?:SHA)?|FCALL)\r\n",
    re.IGNORECASE,
)
"""The start of such a command in Redis's protocol."""


class Meaning(NamedTuple):
    """What an HTTP request does, as far as its protocol shows.

    Attributes:
        is_write: Whether it may have an effect.
        operation: The name of the AWS operation, if the path does not show it.
        key_header: The value of its header for an idempotency key, if it has one.
        has_key: Whether a header, its query or its body names an idempotency key.
    """

    is_write: bool
    operation: str = ""
    key_header: str = ""
    has_key: bool = False


def read_meaning(method: str, query: str, headers: Mapping[str, str], body: str) -> Meaning:
    """Judge an HTTP request. Its method is in capitals, and the names of its headers are in lower case."""
    if method in _READ_METHODS:
        return Meaning(is_write=False)
    is_aws = _AWS_SIGNATURE_HEADER in headers
    operation = _find_aws_operation(headers, body) if is_aws else ""
    is_read = (
        operation.startswith(_AWS_READ_PREFIXES) or _TOKEN_REQUEST.search(body) or _GRAPHQL_QUERY.search(body)
    )
    key_name = _AWS_KEY_NAME if is_aws else _KEY_NAME
    key_header = next((value for name, value in headers.items() if key_name.search(name)), "")
    has_key = bool(key_header or key_name.search(f"{query} {body}".lower()))
    return Meaning(not is_read, operation, key_header, has_key)


def _find_aws_operation(headers: Mapping[str, str], body: str) -> str:
    """Read the operation from a request of AWS's JSON or query protocol, which send everything to one path."""
    action = _AWS_ACTION.match(body)
    return action[1] if action else headers.get("x-amz-target", "").rpartition(".")[2]


def cut_middle(data: Buffer) -> bytes:
    """Return the start and the end of a body, which is all that is searched."""
    return bytes(data[:_EDGE_BYTES]) + bytes(data[max(_EDGE_BYTES, len(data) - _EDGE_BYTES) :])


def list_packed_chunks(packed: object) -> list[Buffer]:
    """Return the parts of what redis-py is about to send. An iterator gives none, because it can be read only once."""
    chunks: Iterable[object] = packed if isinstance(packed, list | tuple) else [packed]  # pyright: ignore[reportUnknownVariableType]  (any item is checked)
    return [chunk for chunk in chunks if isinstance(chunk, bytes | bytearray | memoryview)]  # pyright: ignore[reportUnknownVariableType]  (likewise)


def find_doubling_command(chunks: Iterable[Buffer]) -> str | None:
    """Return the first command that a repeat doubles, of those in one Redis request or pipeline."""
    found = next(filter(None, map(_DOUBLING_COMMAND.search, chunks)), None)
    return bytes(found[1]).decode().upper() if found else None

"""Decides whether a request is a write, and whether it has an idempotency key.

Every HTTP request is a write, except a GET, HEAD, OPTIONS or CONNECT, a request for an OAuth token, a GraphQL query,
one of AWS's reads, and a request whose path ends in `login` or `search`. These tests come from protocols and
conventions, so no list grows with each provider. A Redis command counts only if a repeat doubles it.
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

_AWS_TOKEN_NAME = re.compile(
    r"(client|request|creation|idempotency)[-_]?token|(client|creator)requestid|callerreference|deduplicationid"
)
"""AWS's names for a key. Elsewhere, such a name can be a credential or only correlate logs."""

_AWS_KEY_NAME = re.compile(f"{_KEY_NAME.pattern}|{_AWS_TOKEN_NAME.pattern}")

_TOKEN_REQUEST = re.compile(
    r'grant_type(=|":\s*")(authorization_code|client_credentials|password|refresh_token|urn\b)'
)
"""A request for an OAuth token, by RFC 6749."""

_GRAPHQL_QUERY = re.compile(r'"query":\s*"(\\n|\s)*(\{|query\s*\w*\s*[({@]|fragment\s+\w+\s+on\b)')
_GRAPHQL_MUTATION = re.compile(r"\}(\\n|\s)*mutation\b")
"""A mutation that follows a fragment or a query in the same document."""

_READ_PATH = re.compile(r"/(login|_?search)/?$", re.IGNORECASE)

_RPC_METHOD = re.compile(r'<methodName>([\w.]+)<|"method":\s*"([\w./]+)"')
"""The operation of XML-RPC or JSON-RPC."""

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
        operation: The name of the operation, if the protocol sends all of them to one path.
        key_header: The value of its header for an idempotency key, if it has one.
        is_deduplicated: Whether it has such a header or one of AWS's tokens. Any other field may only be stored.
    """

    is_write: bool
    operation: str = ""
    key_header: str = ""
    is_deduplicated: bool = False


def read_meaning(method: str, target: str, headers: Mapping[str, str], body: str) -> Meaning:
    """Judge an HTTP request. Its method is in capitals, and the names of its headers are in lower case."""
    if method in _READ_METHODS:
        return Meaning(is_write=False)
    is_aws = _AWS_SIGNATURE_HEADER in headers
    path, _, query = target.partition("?")
    if is_aws:
        operation = _find_aws_operation(headers, body)
        is_read = operation.startswith(_AWS_READ_PREFIXES)
    else:
        operation = _find_rpc_operation(headers, body)
        is_read = _is_login_or_query(path, body)
    key_name = _AWS_KEY_NAME if is_aws else _KEY_NAME
    key_header = next((value for name, value in headers.items() if key_name.search(name)), "")
    is_deduplicated = bool(key_header) or (
        is_aws and _AWS_TOKEN_NAME.search(f"{query} {body}".lower()) is not None
    )
    return Meaning(not is_read, operation, key_header, is_deduplicated)


def has_key_field(query: str, body: str) -> bool:
    """Return whether a request's query or body names an idempotency key."""
    return _KEY_NAME.search(f"{query} {body}".lower()) is not None


def _is_login_or_query(path: str, body: str) -> bool:
    if _GRAPHQL_QUERY.search(body):
        return not _GRAPHQL_MUTATION.search(body)
    return bool(_READ_PATH.search(path) or _TOKEN_REQUEST.search(body))


def _find_rpc_operation(headers: Mapping[str, str], body: str) -> str:
    """Read the operation from a request of SOAP, XML-RPC or JSON-RPC."""
    if "soapaction" in headers or "soap+xml" in headers.get("content-type", ""):
        return headers.get("soapaction", headers.get("content-type", ""))  # SOAP 1.2 has it in the type
    method = _RPC_METHOD.search(body) if '"jsonrpc"' in body or "<methodCall>" in body else None
    return method[1] or method[2] if method else ""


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

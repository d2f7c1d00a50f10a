"""Reads an error's gRPC status or SQLSTATE, and says whether the server may have done the work nevertheless.

The code decides, because clients, proxies and poolers reword their messages. A message can only show that a request was
never passed on, so an unknown wording leaves the outcome open. The one exception is `RESOURCE_EXHAUSTED`: it usually
reports a rate limit, and only its message tells that from a response that was too large.

No client is imported, and of another service's error only the type and the message are known.

Sources: `doc/statuscodes.md` and `doc/http-grpc-status-mapping.md` of gRPC, and appendix A of the PostgreSQL manual.
"""

import re
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from temporalio.exceptions import ApplicationError

from rescind.evidence._exception_utils import error_message

_GRPC_STATUS = re.compile(
    r"StatusCode(?:\.|=\")(?P<python>\w+)"  # grpcio, Temporal's client and .NET
    r"|\(<Status\.(?P<grpclib>\w+): \d+>, .*, .*\)"
    r"|rpc error: code = (?P<go>\w+)"
    r"|Status(?:Runtime)?Exception: (?P<java>[A-Z_]+)\b"
    r"|: \d\d? (?P<node>[A-Z_]+):"
)
"""How gRPC's clients name a status, in an error that is written as `Type: message`."""

_GRPC_LOSSES = ("deadlineexceeded", "unavailable", "cancelled", "canceled", "internal")
"""A client or proxy ends a call with these if its deadline passes, its stream breaks, or a gateway answers 502."""

_GRPC_FAILURES = ("unknown", "dataloss")
"""These stand for a 500, but a client also reports a response that it cannot parse as `UNKNOWN`."""

_GRPC_UNCONNECTED = re.compile(
    r"\W*(details|desc)?\W*(failed to connect to all addresses|DNS resolution failed|errors resolving"
    r"|connection error: desc = \"transport: Error while dialing|No connection established|tcp connect error)"
)
"""How the details of `UNAVAILABLE` begin if the client had no connection on which to send the request."""

_GRPC_OVERSIZED = re.compile(r"(?i)message (after decompression )?(larger than max|exceeds maximum size)")

_POSTGRES_PACKAGES = ("psycopg", "psycopg2", "asyncpg")

_OPEN_SQLSTATE = re.compile(r"08(?!001|004)...|40003|57P0[1245]|58...|XX...")
"""A lost connection, an unknown completion, a shutdown, and a system or internal error.

PgBouncer reports the loss of its server as 08P01, PgCat as 58000 and Supavisor as XX000.
"""

_OPEN_SQLSTATE_CLASS = re.compile(
    r"(ProtocolViolation|Connection(Failure|DoesNotExist)|(StatementCompletion|TransactionResolution)Unknown"
    r"|(Admin|Crash)Shutdown|DatabaseDropped)(Error)?"
    r"|(Postgres)?SystemError|IoError|PostgresIOError|InternalError_|InternalServerError"
)
"""The drivers' classes for those SQLSTATEs."""

_QUOTED_SQLSTATE = re.compile(r"\(SQLSTATE (\w{5})\)")
"""How pgx ends a message, in a service in Go."""

_POOLER_REFUSAL = re.compile(
    r"query_wait_timeout|no more connections|login has been failing|cannot connect|idle transaction timeout"
    r"|could not get connection from the pool|bind message"
)
"""The same SQLSTATEs also report a statement that a pooler never passed on, or whose parameters PostgreSQL refused."""


class _GrpcStatus(NamedTuple):
    """A status in lower case without underscores, which is empty for any other error, and the text that follows it."""

    code: str
    details: str


def read_grpc_code(error: BaseException) -> str:
    """Return an error's own gRPC status in lower case and without underscores, or an empty string."""
    return _read_grpc_status(error).code


def is_grpc_deadline(error: BaseException) -> bool:
    """Return whether an error has gRPC's status `DEADLINE_EXCEEDED`."""
    return _read_grpc_status(error).code == "deadlineexceeded"


def is_lost_grpc_response(error: BaseException) -> bool:
    """Return whether a gRPC call may have ended with a status of the client or a proxy, in place of the server's."""
    code, details = _read_grpc_status(error)
    if code == "resourceexhausted":
        return bool(_GRPC_OVERSIZED.search(details))
    if code == "unavailable" and _GRPC_UNCONNECTED.match(details):
        return False
    return code in _GRPC_LOSSES


def has_open_grpc_status(error: BaseException) -> bool:
    """Return whether the server may have run a gRPC call that ended with this error."""
    return is_lost_grpc_response(error) or _read_grpc_status(error).code in _GRPC_FAILURES


def _read_grpc_status(error: BaseException) -> _GrpcStatus:
    """Return the error's first status, because a server's details may quote the error of another call."""
    message = error_message(error)
    with suppress(Exception):  # a client's property may raise anything
        status: object = getattr(error, "status", None)
        if type(status).__name__ == "RPCStatusCode":  # Temporal's client leaves it out of the message
            message = f"StatusCode.{getattr(status, 'name', '')} {message}"
    return _parse_grpc_status(f"{type(error).__name__}: {message}")  # an `ApplicationError` adds its type


@lru_cache(maxsize=4)  # several rules ask about one error, whose message may be huge
def _parse_grpc_status(text: str) -> _GrpcStatus:
    found = _GRPC_STATUS.search(text)
    if found is None or found.lastgroup is None:
        return _GrpcStatus("", "")
    code = found[found.lastgroup]
    return _GrpcStatus(code.lower().replace("_", ""), found.string[found.end(found.lastgroup) :])


def is_lost_commit(error: BaseException) -> bool:
    """Return whether PostgreSQL or its pooler failed in a way that can follow a successful `COMMIT`.

    An application's own class named `ProtocolViolation` does not count. An `ApplicationError` of that type does,
    because only the name of another service's error is known.
    """
    message = error_message(error)
    if isinstance(error, ApplicationError):
        quoted = _QUOTED_SQLSTATE.search(message)
        name = error.type or ""
        sqlstate = quoted and quoted[1]
    elif type(error).__module__.partition(".")[0] in _POSTGRES_PACKAGES:
        name = type(error).__name__
        sqlstate = getattr(error, "sqlstate", getattr(error, "pgcode", None))
    else:
        return False
    is_open = _OPEN_SQLSTATE.fullmatch(sqlstate) if sqlstate else _OPEN_SQLSTATE_CLASS.fullmatch(name)
    return bool(is_open) and not _POOLER_REFUSAL.search(message)

"""Which errors count as a step's own under `NON_RETRYABLE` or a catch-all, and how to declare the others.

`rejected=NON_RETRYABLE` says that a non-retryable error is a decline, which proves that nothing happened. The following
errors are exceptions, because they can follow a successful charge:

- A timeout, a cancellation, a lost connection or a 5xx response, or an error raised from one, is never a decline. The
  lookup decides, or an operator if the step has none. A gRPC deadline counts as a timeout. So does a pooler such as
  PgBouncer that loses its server, perhaps during the `COMMIT`.
- A decoding error such as `JSONDecodeError`, or an error raised from one, goes to the lookup. If the step has no
  lookup, it is a decline.
- The same holds for a `LookupError` such as `KeyError`, and for Pydantic's `ValidationError`. But if the activity
  catches a `KeyError` and raises a non-retryable `ApplicationError` instead, that is always a decline.

If the lookup then finds a payment by its idempotency key, the rollback refunds it. A payment that it finds by an
argument, such as the order number, could be somebody else's, so an operator decides about the refund.

A 5xx response is recognized by the HTTP client's exception. For a step in another service, only the error's name and
message are known, so this works only for httpx, requests, aiohttp, urllib and axios.

If a provider reports a real decline with status 500, raise an exception of your own for it, and list that exception, as
in `rejected=[CardDeclined]`. It then counts as a decline despite the 5xx response.

SQLAlchemy and Django wrap the database driver's errors in their own. Rescind finds the driver's error inside, so
`rejected=` and `refused=` can list the driver's errors.
"""

from __future__ import annotations

import builtins
import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile
from typing import Any, Final, NamedTuple, cast

from pydantic import JsonValue
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._catch_alls import (
    find_catch_alls,
    format_replacement,
    is_client_error,
    is_for_the_model,
)
from rescind._core.adapters._step_kind import TOOL_KIND, get_step_kind, is_remote_tool
from rescind._core.contract._sentences import ADVICE_PREFIX
from rescind._core.contract._tool import AnyTool
from rescind.evidence._classification import Evidence, run_classifier
from rescind.evidence._exception_utils import error_message, iter_leaf_errors

NON_RETRYABLE: Final[str] = "rescind.NON_RETRYABLE"
"""For `rejected=`, alone or in a list: every non-retryable error that the activity itself raises had no effect.

That is an `ApplicationError` with `non_retryable=True`, or a type in the call's `non_retryable_error_types`. Declare it
only if the activity raises none of them after it has written something. It does not cover an error that `refused` or
`classify_error` knows, nor a timeout, a cancellation, a lost connection, a 5xx response or an error raised from one of
those. Rescind knows them as common HTTP and database clients report them, so keep a client's other errors retryable.
If the activity may only have failed to read a response, as with a `KeyError` that the retry policy lists, the step's
lookup decides.
"""

_INTERRUPTION = re.compile(
    r"Timeout|DeadlineExceeded|IncompleteRead|(Remote|Server)Disconnected|ProtocolError$"
    r"|Connection(Reset|Aborted|Closed|Lost)?(Error|Exception)$"
    r"|^(Cancelled|BrokenPipe|Read|Write|ClientOS|ClientPayload|ChunkedEncoding|SSL|SSLEOF|Operational)Error$"
    r"|^(AutoReconnect|SocketException|StopIteration|PayloadsTooLarge)$"
)
"""What common clients raise instead of an answer. Few have a built-in error as its base class or cause.

A remote error has only a name. Matching too much is safe, because the lookup or an operator then decides.
"""

_UNSENT = re.compile(
    r"^(Connect(Error|Timeout|TimeoutError)|PoolTimeout|ConnectionTimeoutError|ClientConnector\w*Error|gaierror"
    r"|(New|Endpoint)ConnectionError|ConnectionRefusedError|NameResolutionError|SSLCertVerificationError"
    r"|SMTPConnect\w*Error)$"
)
"""What common clients raise, or wrap, if they could not even send the request."""

_SENT = re.compile(r"(Read|Write|Socket)(Error|Timeout)|Disconnected$|ProtocolError$|ConnectionClosedError")
"""The interruptions that cannot be just another form of one of those."""

_STATUS_MESSAGE = re.compile(
    r"(?:(?:Server|Client) error '|HTTP Error |failed with status code )([345]\d\d)\b"
    r"|\b([45]\d\d)(?: (?:Server|Client) Error: |, message=| error responses)"
)
"""How httpx, requests, aiohttp, urllib, axios and urllib3 word a response, for errors without a status."""

_LOST_MESSAGE = re.compile(
    r"StatusCode\.(DEADLINE_EXCEEDED|UNAVAILABLE|CANCELLED|UNKNOWN|INTERNAL)|(?i:HTTP|status)\D{0,8}50[24]\b"
    r"|^((Admin|Crash)Shutdown|Connection(Failure|DoesNotExist)|TransactionResolutionUnknown)"
)
"""Further lost responses, as `Type: message`: gRPC's, PostgreSQL's, and an own error that quotes a gateway's status."""

_LOST_COMMIT = re.compile(
    r"(ProtocolViolation|Connection(Failure|DoesNotExist)|(StatementCompletion|TransactionResolution)Unknown)(Error)?"
)
"""What PostgreSQL's drivers raise if a pooler has lost its server. PgBouncer reports a `ProtocolViolation`."""

_POSTGRES_PACKAGES = ("psycopg", "psycopg2", "asyncpg")

_POOLER_REFUSAL = re.compile(r"query_wait_timeout|no more connections|login has been failing|cannot connect")
"""PgBouncer uses the same SQLSTATE for a statement that it never passed on."""

_GRPC_CODE = re.compile(r"(?:StatusCode\.|\(<Status\.|rpc error: code = )(\w+)")
"""How grpcio, Temporal's client, grpclib and a service in Go name a status."""

_STATUS_ATTRIBUTES = ("status_code", "status", "http_status")
"""Where clients keep an HTTP status. `code` is left out, because SMTP's 550 is a real decline."""

_AWS_DENIAL = re.compile(r"\((AccessDenied|UnauthorizedOperation|ExpiredToken|UnrecognizedClient|Throttling)")
"""Many AWS services send these codes with a 400."""

_OUTAGE_TYPE = re.compile(r"Internal|Service(Unavailable|Failure)|ServerError|BadGateway|GatewayTimeout")

_DECODING_ERROR = re.compile(r"Decod(e|ing)Error$|^(ContentType|Parse|Expat|XMLSyntax)Error$")

_MAX_ADVISED_TYPES = 3
_MAX_TYPE_CHARS = 100

_LISTING_MARK = "!"
"""Precedes a recorded type that needs a listing. Workers of 0.7.0 could not read a third item."""

_GENERAL_TYPE = "ApplicationError"
"""Recorded in place of a class that must not be listed. Every release reads it as a catch-all without a classifier."""

_STATUS_CAVEAT = (
    " (but never list a client's class that carries an HTTP status, which also covers lost responses; raise an "
    "exception of your own for the decline)"
)
"""Follows the advice to list a type of which only the name is known."""

_INTERNAL_TYPES = ("NothingHappened", "TooLate", "LookupFailed", "InFlight", "NotFoundError")
"""Rescind or Temporal raises these in place of a call, or the step has already classified them."""


class OwnError(NamedTuple):
    """An error that a step's own code raised. `is_final` means that it is non-retryable."""

    type: str
    is_final: bool

    @property
    def name(self) -> str:
        """The failure type."""
        return self.type.removeprefix(_LISTING_MARK)

    @property
    def needs_listing(self) -> bool:
        """Whether neither `NON_RETRYABLE` nor the declared classifier makes it a decline."""
        return self.type.startswith(_LISTING_MARK)

    def to_facts(self, attempt: int) -> dict[str, JsonValue]:
        """Return the member of a step's facts from which the ledger's `fence` reads it."""
        return {f"error_{attempt}": [self.type[:_MAX_TYPE_CHARS], self.is_final]}


def describe_for_advice(
    error: BaseException, own: OwnError, *, is_classified: bool = False
) -> OwnError | None:
    """Return what to record of a call's error, or None if an alert must not advise declaring it.

    A SOAP service declines with a 500, and IAM with a 409 that its classifier leaves open. Only the author knows that.
    """
    if not _can_be_advised(error):
        return None
    if any(map(_covers_any_status, _iter_same_type(error))):
        own = own._replace(type=_GENERAL_TYPE)
    is_open = is_classified or is_inconclusive(error, has_lookup=False)
    return own._replace(type=_LISTING_MARK + own.type) if is_open else own


def _can_be_advised(error: BaseException) -> bool:
    statuses = _find_server_statuses(error)
    is_wrapped_500 = statuses == {500} and not is_client_error(error)
    return not (is_interruption(error) or _may_be_unread_response(error)) and (is_wrapped_500 or not statuses)


def _covers_any_status(error: BaseException) -> bool:
    """Return whether an unknown client's class may stand for a 502 as well as for the decline that it now carries.

    A class that fixes its status, as in `class SoldOut: status = 409`, stands for one answer.
    """
    is_fixed = any(
        isinstance(getattr(type(error), name, None), int) and name not in vars(error)
        for name in _STATUS_ATTRIBUTES
    )
    return bool(_read_own_statuses(error)) and not (is_fixed or is_client_error(error))


def classify_call_error(tool: AnyTool, error: BaseException) -> Evidence | None:
    """Apply the declaration to an error of the step's call, as opposed to its lookup or compensation."""
    kind = get_step_kind(tool)
    evidence: Evidence | None = tool.proves(error) if tool.proves else None
    if evidence and doubts_listing(tool, error, is_catch_all=kind.is_caught_by_catch_all(error)):
        return replace(evidence, nothing_happened=False)
    # Without `from`, the tool may have made another request since the error that it was handling.
    if (
        evidence is None
        and is_for_the_model(error)
        and error.__cause__
        and (proves := kind.get_classifier(tool))
    ):
        evidence = run_classifier(error.__cause__, proves)
        # The tool may have charged a card before its second request got a 404, which only the lookup shows.
        return replace(evidence, nothing_happened=False) if evidence and tool.lookup else evidence
    return evidence


def doubts_listing(tool: AnyTool, error: BaseException, *, is_catch_all: bool) -> bool:
    """Return whether the lookup decides about a listed error, because its class covers a lost response.

    For example, an SDK raises one class for every status, and the author has listed it for a 422.
    """
    return (is_catch_all or carries_lost_response(error)) and needs_lookup(tool, error)


def carries_lost_response(error: BaseException) -> bool:
    """Return whether the error's own status is a 502, a 504 or gRPC's deadline.

    Its cause does not count: `raise Declined from gateway_error` is the author's verdict.
    """
    for each in _iter_same_type(error):
        is_grpc_error = type(each).__module__.startswith("grpc")
        if _read_own_statuses(each) & {502, 504} or (is_grpc_error and _is_grpc_deadline(each)):
            return True
    return False


def needs_lookup(tool: AnyTool, error: BaseException, *, is_optional: bool = False) -> bool:
    """Return whether the lookup decides about an error that only a general class lists.

    Without a lookup by key, the declaration stands: a preliminary read that times out would otherwise need an operator.
    A lost response always needs the lookup. After any other 5xx it `is_optional`, and decides only if it can answer.
    """
    kind = get_step_kind(tool)
    is_open = _find_server_statuses(error) if is_optional else is_lost_response(error)
    if not (kind.lookup and kind.lookup.is_keyed and is_open):
        return False
    evidence = run_classifier(error, proves) if (proves := kind.get_classifier(tool)) else None
    return not (evidence and evidence.nothing_happened)


def is_lost_response(error: BaseException) -> bool:
    """Return whether an error is, or was raised from, a timeout after sending, a lost connection, a 502 or a 504."""
    if not _find_server_statuses(error).isdisjoint((502, 504)):
        return True
    chain = list(_iter_chain(error))
    later = list(takewhile(lambda each: not _is_unsent(each), chain))
    if len(later) == len(chain):
        return is_interruption(error)
    # A failure to connect explains its own wrappers and causes, but not another request's error.
    has_later_timeout = any(
        _get_type_name(each) == "TimeoutError" or _is_like_timeout(each) for each in later
    )
    return has_later_timeout or any(_SENT.search(_get_type_name(each)) for each in chain)


def _is_unsent(error: BaseException) -> bool:
    return bool(_UNSENT.match(_get_type_name(error)))


def _is_like_timeout(error: BaseException) -> bool:
    """Return whether a client has stopped waiting for an answer, although its error's name does not say so."""
    return _is_grpc_deadline(error) or _is_lost_commit(error)


def _is_grpc_deadline(error: BaseException) -> bool:
    """Only the first code counts, because a server's `UNKNOWN` may quote the error of another call."""
    status = None
    with suppress(Exception):  # a client's property may raise anything
        status = repr(getattr(error, "status", None))
    code = _GRPC_CODE.search(f"{status} {error_message(error)}")
    return code is not None and code[1] in ("DEADLINE_EXCEEDED", "DeadlineExceeded")


def _is_lost_commit(error: BaseException) -> bool:
    """An application's own `ProtocolViolation` is none. Of another service's error, only the name is known."""
    package = type(error).__module__.partition(".")[0]
    may_be_drivers = package in _POSTGRES_PACKAGES or isinstance(error, ApplicationError)
    if not (may_be_drivers and _LOST_COMMIT.fullmatch(_get_type_name(error))):
        return False
    return not _POOLER_REFUSAL.search(error_message(error))


def is_own_failure(error: BaseException) -> bool:
    """Return whether an error shows that the activity failed, because it cannot stand for a lost response.

    A redirect or an unreadable response may report a success, and a 408 is a timeout.
    """
    if (leaves := list(iter_leaf_errors(error))) != [error]:
        return any(map(is_own_failure, leaves))
    is_open = any(status == 408 or status // 100 != 4 for status in find_statuses(error)) or any(
        _OUTAGE_TYPE.search(_get_type_name(each))
        or _LOST_MESSAGE.search(f"{_get_type_name(each)}: {error_message(each)}")
        for each in _iter_chain(error)
    )
    # SQLite has no connection to lose.
    is_local = any(type(each).__module__ == "sqlite3" for each in _iter_chain(error))
    return is_local or not (is_open or is_lost_response(error) or _may_be_unread_response(error))


def is_timeout(error: BaseException) -> bool:
    """Return whether the client or a gateway stopped waiting for a request that had been sent."""
    has_timeout = any(
        "Timeout" in _get_type_name(each) or _is_like_timeout(each) for each in _iter_chain(error)
    )
    return (has_timeout and is_lost_response(error)) or 504 in find_statuses(error)


def is_denial(error: BaseException) -> bool:
    """Return whether the provider has turned the caller away, which says nothing about the effect."""
    is_aws = any(_AWS_DENIAL.search(error_message(each)) for each in _iter_chain(error))
    return is_aws or not find_statuses(error).isdisjoint((401, 403, 429))


def is_temporary_refusal(error: BaseException, evidence: Evidence) -> bool:
    """Return whether the provider cannot take the request for now, so that a later one may work.

    A 500 or a 409 is none, because a provider may give that answer to every repeat of a call that worked.
    """
    statuses = find_statuses(error)
    if statuses & {409, 500}:
        return False
    if evidence.nothing_happened:
        return evidence.try_again
    is_turned_away = bool(statuses & {429, 503}) or any(map(_is_unsent, _iter_chain(error)))
    return is_turned_away and not is_lost_response(error)


def is_inconclusive(error: BaseException | None, *, has_lookup: bool) -> bool:
    """Return whether an error leaves open what the provider did, even if it is labelled non-retryable.

    A gateway's 504 says nothing about the payment behind it, which may even be made later. A `KeyError` may come from
    reading a successful response, but also from a price list before any request. So it counts only if a lookup can
    tell which it was, and otherwise the author's declaration stands.
    """
    has_server_error = bool(_find_server_statuses(error))
    return is_interruption(error) or has_server_error or (has_lookup and _may_be_unread_response(error))


def is_interruption(error: BaseException | None) -> bool:
    """Return whether a call was cut short, so that its error is no answer of the provider.

    For example, `raise ApplicationError(..., non_retryable=True) from timeout` prevents a second charge, but the first
    may have been made.
    """
    return any(
        isinstance(each, TimeoutError | ExceptionGroup)
        or not isinstance(each, Exception)
        or _INTERRUPTION.search(_get_type_name(each))
        or _is_like_timeout(each)
        for each in _iter_chain(error)
    )


def _find_server_statuses(error: BaseException | None) -> set[int]:
    return {status for status in find_statuses(error) if status >= 500}


def find_statuses(error: BaseException | None) -> set[int]:
    """Return the HTTP status of each unsuccessful response that led to the error."""
    found: list[Any] = []
    for each in _iter_chain(error):
        found += [int(match[1] or match[2]) for match in _STATUS_MESSAGE.finditer(error_message(each))]
        found += _read_own_statuses(each)
        with suppress(Exception):  # only botocore's response is a mapping
            found.append(cast("Any", each).response["ResponseMetadata"]["HTTPStatusCode"])
    return {int(status) for status in found if status in range(300, 600)}


def _read_own_statuses(error: BaseException) -> set[int]:
    """Return the HTTP statuses in the attributes of the error and its response. Slack's errors have a 200."""
    found: list[Any] = []
    with suppress(Exception):  # a client's property may raise anything
        response = getattr(error, "response", None)
        for name in _STATUS_ATTRIBUTES:
            found += [getattr(error, name, None), getattr(response, name, None)]
    return {int(status) for status in found if status in range(200, 600)}


def _may_be_unread_response(error: BaseException | None) -> bool:
    if any(map(_is_decoding_error, _iter_chain(error))):
        return True
    # `except KeyError: raise ApplicationError("no such item", non_retryable=True)` is the author's own verdict.
    if error is None or (isinstance(error, ApplicationError) and error.non_retryable):
        return False
    is_lookup_error = isinstance(error, LookupError) or _get_type_name(error) in (
        "LookupError",
        "KeyError",
        "IndexError",
    )
    return is_lookup_error or _is_pydantic_error(error)


def _is_decoding_error(error: BaseException) -> bool:
    return bool(_DECODING_ERROR.search(_get_type_name(error))) or _is_pydantic_error(error, "json_invalid")


def _is_pydantic_error(error: BaseException, kind: str = "") -> bool:
    """Many applications have a `ValidationError` of their own, and a remote error shows only its name and message."""
    return _get_type_name(error) == "ValidationError" and f"[type={kind}" in error_message(error)


def _iter_chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield the error and what led to it. Unlike `iter_causes`, this sees through a missing `from`, or `from None`."""
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def _iter_same_type(error: BaseException) -> Iterator[BaseException]:
    """Yield the error, and the causes whose type it has kept, as in `ApplicationError(..., type="SdkError")`."""
    return (each for each in _iter_chain(error) if _get_type_name(each) == _get_type_name(error))


def _get_type_name(error: BaseException) -> str:
    return (isinstance(error, ApplicationError) and error.type) or type(error).__name__


def format_advice(tool: AnyTool, errors: Sequence[OwnError | None]) -> str:
    """Return the sentence that names what would have settled a step in doubt, or nothing.

    `errors` has an item for each attempt with an unknown outcome. After one timeout, only a lookup would have helped.
    """
    remedies = [] if tool.lookup else ["declare lookup= with a function that finds the call's effect"]
    known = sorted({error for error in errors if error})
    if all(errors) and 0 < len(known) <= _MAX_ADVISED_TYPES:
        remedies.insert(0, _format_declaration(tool, known))
    return ADVICE_PREFIX + "; otherwise ".join(remedies) if remedies else ""


def _format_declaration(tool: AnyTool, errors: Sequence[OwnError]) -> str:
    kind = get_step_kind(tool)
    # `NON_RETRYABLE` is safe for a catch-all, because it leaves out timeouts and 5xx responses.
    flagged = [each for each in errors if each.is_final and not each.needs_listing and kind is not TOOL_KIND]
    general = find_catch_alls(*(error.name for error in errors if error not in flagged))
    others = [error for error in errors if error not in flagged and error.name not in general]
    options = ["rejected=NON_RETRYABLE"] if flagged else []
    if final := [error.name for error in flagged if not find_catch_alls(error.name)]:
        options[0] += f" (or just rejected={json.dumps(final)})"
    if listed := [error.name for error in others if error.needs_listing]:
        options.append(f"{kind.decline_option}={json.dumps(listed)}")
    if retried := [error.name for error in others if not error.needs_listing]:
        classifier = " (or classify_error=)" if kind.takes_classifier else ""
        final_option = (
            "" if kind.decline_option == "refused" else ", or the same in `rejected` to end the retries,"
        )
        options.append(f"refused={json.dumps(retried)}{classifier}{final_option}")
    own = options and f"declare {' and '.join(options)}"
    if own and kind is TOOL_KIND:
        name = "Refused" if all(error.is_final for error in others) else "NothingHappened"
        types = ", ".join(error.name for error in others)
        own = f"raise rescind.evidence.{name} instead of {types} (or declare classify_error=)"
    remedies = [f"{own} if such errors always mean that the call had no effect"] if own else []
    if is_remote_tool(tool.name) and (final or others):
        remedies[0] += _STATUS_CAVEAT
    replacement = kind.format_replacement(tool, general, is_open=any(error.needs_listing for error in errors))
    return "; also ".join([*remedies, replacement] if general else remedies)


def format_rejected_undo_advice(tool: AnyTool, error: BaseException) -> str:
    """Return the sentence for a compensation that is stuck only because a catch-all lists a passing error."""
    kind = get_step_kind(tool)
    if not (kind.is_caught_by_catch_all(error) and is_inconclusive(error, has_lookup=True)):
        return ""
    names = ", ".join(sorted(kind.catch_alls))
    remedy = kind.format_replacement(tool, kind.catch_alls)
    return f"{ADVICE_PREFIX}remove {names} from the listed errors, and {remedy}"


def format_stall_advice(error: str, *, is_remote: bool = False) -> str:
    """Return the sentence that shows how to end the retries of a call, given its error as `Type: message`."""
    name = error.partition(": ")[0]
    # A built-in type such as `TypeError` can also come from the code after a write.
    failure = ApplicationError(error, type=name)
    is_general = find_catch_alls(name) or hasattr(builtins, name)
    is_outage = not _can_be_advised(failure) or (is_general and _find_server_statuses(failure))
    if is_outage or _OUTAGE_TYPE.search(name) or name in _INTERNAL_TYPES or not name.isidentifier():
        return ""
    remedy = (
        format_replacement({}, option="rejected", can_classify=False)
        if is_general
        else f"declare rejected={json.dumps([name])} and not `refused`{_STATUS_CAVEAT}"
    )
    other = (
        "A Nexus step lists it in `refused` instead, and its handler must end the retries"
        if is_remote
        else "A `Tool` raises rescind.evidence.Refused"
    )
    return f". If this error is a final decline without an effect, {remedy}. {other}"

"""`NON_RETRYABLE`: which errors count as a step's own, and how to declare those that left a step in doubt."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from pydantic import JsonValue
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._step_kind import TOOL_KIND, get_step_kind, is_remote_tool
from rescind._core.contract._tool import AnyTool
from rescind.evidence._exception_utils import error_message

NON_RETRYABLE: Final[str] = "rescind.NON_RETRYABLE"
"""For `rejected=`, alone or in a list: every non-retryable error that the activity itself raises had no effect.

That is an `ApplicationError` with `non_retryable=True`, or a type in the call's `non_retryable_error_types`. Declare it
only if the activity raises none of them after it has written something. It does not cover an error that `refused` or
`classify_error` knows, nor a timeout, a cancellation, a lost connection, a 5xx response or an error raised from one of
those. Rescind knows them as common HTTP and database clients report them, so keep a client's other errors retryable.
If the activity may only have failed to read a response, as with a `KeyError` that the retry policy lists, the step's
lookup decides.
"""

ADVICE_PREFIX = ". To prevent this doubt, "
"""Starts the last sentence of the error of a step in doubt. It names options and error types, but no values."""

_INTERRUPTION = re.compile(
    r"Timeout|DeadlineExceeded|IncompleteRead|(Remote|Server)Disconnected|ProtocolError$"
    r"|Connection(Reset|Aborted|Closed|Lost)?(Error|Exception)$"
    r"|^(Cancelled|BrokenPipe|Read|Write|ClientOS|ClientPayload|ChunkedEncoding|SSL|SSLEOF|Operational)Error$"
    r"|^(AutoReconnect|SocketException|StopIteration|PayloadsTooLarge)$"
)
"""What common clients raise instead of an answer. Few have a built-in error as its base class or cause.

A remote error has only a name. Matching too much is safe, because the lookup or an operator then decides.
"""

_SERVER_ERROR_MESSAGE = re.compile(
    r"Server error '5\d\d |\b5\d\d Server Error: |\b5\d\d, message=|HTTP Error 5\d\d: |failed with status code 5\d\d\b"
    r"|too many 5\d\d error responses"
)
"""How httpx, requests, aiohttp, urllib, axios and urllib3 word a 5xx response, for errors without a status."""

_DECODING_ERROR = re.compile(r"Decod(e|ing)Error$|^(ContentType|Parse|Expat|XMLSyntax)Error$")

_MAX_ADVISED_TYPES, _MAX_TYPE_CHARS = 3, 100


class OwnError(NamedTuple):
    """An error that a step's own code raised. `is_final` means that it is non-retryable."""

    type: str
    is_final: bool

    def to_facts(self, attempt: int) -> dict[str, JsonValue]:
        """Return the member of a step's facts from which the ledger's `fence` reads it."""
        return {f"error_{attempt}": [self.type[:_MAX_TYPE_CHARS], self.is_final]}


def is_inconclusive(error: BaseException | None, *, has_lookup: bool) -> bool:
    """Return whether an error leaves open what the provider did, even if it is labelled non-retryable.

    A gateway's 504 says nothing about the payment behind it, which may even be made later. A `KeyError` may come from
    reading a successful response, but also from a price list before any request. So it counts only if a lookup can
    tell which it was, and otherwise the author's declaration stands.
    """
    has_server_error = any(map(_is_server_error, _iter_chain(error)))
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
        for each in _iter_chain(error)
    )


def _is_server_error(error: BaseException) -> bool:
    if _SERVER_ERROR_MESSAGE.search(error_message(error)):
        return True
    # `code` is left out, because SMTP's 550 is a real decline.
    names = ("status_code", "status", "http_status")
    with suppress(
        Exception
    ):  # a client's property may raise anything, and only botocore's response is a mapping
        response: Any = getattr(error, "response", None)
        if any(getattr(each, name, None) in range(500, 600) for each in (error, response) for name in names):
            return True
        return response["ResponseMetadata"]["HTTPStatusCode"] in range(500, 600)
    return False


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


def _get_type_name(error: BaseException) -> str:
    return (isinstance(error, ApplicationError) and error.type) or type(error).__name__


def format_advice(tool: AnyTool, errors: Sequence[OwnError | None]) -> str:
    """Return the sentence that names what would have settled a step in doubt, or nothing.

    `errors` has an item for each attempt with an unknown outcome. After one timeout, only a lookup would have helped.
    """
    remedies = [] if tool.lookup else ["declare lookup= with a function that finds the call's effect"]
    known = sorted({error for error in errors if error})
    if all(errors) and 0 < len(known) <= _MAX_ADVISED_TYPES:
        remedies.insert(
            0, f"{_format_declaration(tool, known)} if such errors always mean that the call had no effect"
        )
    return ADVICE_PREFIX + "; otherwise ".join(remedies) if remedies else ""


def _format_declaration(tool: AnyTool, errors: Sequence[OwnError]) -> str:
    if get_step_kind(tool) is TOOL_KIND:
        name = "Refused" if all(error.is_final for error in errors) else "NothingHappened"
        types = ", ".join(error.type for error in errors)
        return f"raise rescind.evidence.{name} instead of {types} (or declare classify_error=)"
    # The name `ApplicationError` would also match the errors that mean something else.
    final = [error.type for error in errors if error.is_final and error.type != "ApplicationError"]
    retried = [error.type for error in errors if not error.is_final]
    options = ["rejected=NON_RETRYABLE"] if len(retried) < len(errors) else []
    options += [f"(or just rejected={json.dumps(final)})"] if final else []
    options += ["and"] if options and retried else []
    options += [f"refused={json.dumps(retried)}"] if retried else []
    options += ["(or classify_error=)"] if retried and not is_remote_tool(tool.name) else []
    return " ".join(["declare", *options])

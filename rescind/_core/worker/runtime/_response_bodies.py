"""Adds the provider's reason to the error of an HTTP client whose message has only the status and the URL."""

import re
from contextlib import suppress
from typing import Any

from rescind._core.contract._errors import error_if_serializable, truncate_and_escape, truncate_text
from rescind.evidence._exception_utils import error_message, iter_causes

_STATUS_ERRORS = {"httpx.HTTPStatusError", "httpx2.HTTPStatusError", "requests.HTTPError"}

_HELP_LINK = re.compile(r"\nFor more information check: \S+(?<![.])")
"""The last line of httpx's message, which links to a general explanation of the status."""

_MAX_BODY_CHARS = 300


def add_response_body(message: str, error: BaseException) -> str:
    """Append the start of a response's body, if `message` quotes the client's error among the causes of `error`.

    If the application has replaced the client's message with its own, it has chosen what to show.
    """
    for cause in iter_causes(error):
        if _is_status_error(cause) and error_message(cause) in message:
            # The message is masked later, but a secret that the limit cuts in two would no longer be found.
            words = truncate_and_escape(_read_body(cause)).split()
            body = truncate_text(" ".join(words), _MAX_BODY_CHARS)
            if body and body not in message:
                return f"{_HELP_LINK.sub('', message)}: {body}"
    return message


def to_cause_with_body(error: BaseException) -> BaseException | None:
    """Like `error_if_serializable`, for an error that the workflow receives as its activity's own.

    A client's error gets the body in place. So call this only after the error was classified, because some rules read
    its message, and a body can say anything.
    """
    if _is_status_error(error):
        error.args = (add_response_body(error_message(error), error),)
    return error_if_serializable(error)


def _is_status_error(error: BaseException) -> bool:
    kind = type(error)
    return f"{kind.__module__.partition('.')[0]}.{kind.__name__}" in _STATUS_ERRORS


def _read_body(error: Any) -> str:
    """Return the body if the client has already received it. For a stream, httpx raises and requests would wait."""
    with suppress(Exception):
        if getattr(error.response, "_content_consumed", True):
            return str(error.response.text)
    return ""

"""What an error of requests shows about its request. Docker's SDK and Stripe's default client send through it."""

from collections.abc import Iterator

import requests
from urllib3.exceptions import NewConnectionError

from rescind.evidence._exception_utils import list_frames

_SOCKET_CONNECT_ERRORS = (FileNotFoundError, ConnectionRefusedError, PermissionError, NewConnectionError)
"""Raised by connect() on a Unix or TCP socket. A connection that drops later raises other errors."""


def has_failed_to_connect(error: BaseException) -> bool:
    """Return whether the error's own request was never sent."""
    if isinstance(error, requests.exceptions.ConnectTimeout):
        return True
    if not isinstance(error, requests.exceptions.ConnectionError):
        return False
    return any(isinstance(cause, _SOCKET_CONNECT_ERRORS) for cause in _iter_wrapped_errors(error))


def follows_other_request(error: BaseException) -> bool:
    """Return whether requests had followed a redirect, or urllib3 had retried for an adapter that was set up to."""
    for each in _iter_wrapped_errors(error):
        names = [frame.f_code.co_name for frame in list_frames(each, "requests", "urllib3")]
        if names.count("urlopen") > 1 or "resolve_redirects" in names:
            return True
    return False


def _iter_wrapped_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the error and the errors it wraps, which requests and urllib3 store in `args` and `reason`."""
    yield error
    for inner in (*error.args, getattr(error, "reason", None)):
        if isinstance(inner, BaseException):
            yield from _iter_wrapped_errors(inner)

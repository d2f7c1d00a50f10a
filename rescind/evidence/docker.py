"""Error classifier for the Docker SDK, based on the HTTP status or on where the error was raised.

Sources: the status codes in the Engine API reference, and the SDK's `transport/unixconn.py`, in which a failed
connect() raises the operating system's error.
"""

from collections.abc import Iterator

import requests
from docker import errors

from rescind.evidence._classification import NOTHING, REFUSED, Evidence
from rescind.evidence._http_status import proves_status

_PERMANENT_UNSENT_ERRORS = (
    errors.InvalidArgument,
    errors.InvalidConfigFile,
    errors.InvalidRepository,
    errors.InvalidVersion,
    errors.NullResource,
    errors.TLSParameterError,
)
"""Raised before the SDK contacts the engine. ContainerError, by contrast, is raised after the container ran."""

_SOCKET_CONNECT_ERRORS = (FileNotFoundError, ConnectionRefusedError, PermissionError)
"""Raised by connect() on a Unix socket. A connection that drops later raises other errors."""


def proves(error: BaseException) -> Evidence | None:
    """Classify a Docker SDK error for the request that raised it. Return None if it is inconclusive."""
    if isinstance(error, errors.APIError):
        if error.response is None:
            return None
        return proves_status(error.response.status_code, error.response.headers)
    if isinstance(error, requests.exceptions.ConnectTimeout):
        return NOTHING
    if isinstance(error, requests.exceptions.ConnectionError):
        causes = _iter_wrapped_errors(error)
        never_connected = any(isinstance(cause, _SOCKET_CONNECT_ERRORS) for cause in causes)
        return NOTHING if never_connected else None
    if type(error) is errors.DockerException:
        return NOTHING  # raised by the client constructor, which only reads the engine version
    return REFUSED if isinstance(error, _PERMANENT_UNSENT_ERRORS) else None


def _iter_wrapped_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the error and the errors it wraps, which requests and urllib3 store in `args`."""
    yield error
    for inner in error.args:
        if isinstance(inner, BaseException):
            yield from _iter_wrapped_errors(inner)

"""Error classifier for the Docker SDK, based on the HTTP status or on where the error was raised.

- No effect, not retried: 400; 404.
- No effect, retried: no socket.
- Unknown, retried: connection dropped before a response; read timeout; 409; 500.

Sources: the status codes in the Engine API reference, and the SDK's `transport/unixconn.py`, in which a failed
connect() raises the operating system's error.
"""

from collections.abc import Iterator

from docker import errors

from rescind.evidence._classification import NOTHING, REFUSED, Evidence, cover_whole_call
from rescind.evidence._exception_utils import list_frames
from rescind.evidence._http_status import proves_status
from rescind.evidence._requests_errors import follows_other_request, has_failed_to_connect

_PERMANENT_UNSENT_ERRORS = (
    errors.InvalidArgument,
    errors.InvalidConfigFile,
    errors.InvalidRepository,
    errors.InvalidVersion,
    errors.NullResource,
    errors.TLSParameterError,
)
"""Raised before the SDK contacts the engine. ContainerError, by contrast, is raised after the container ran."""

_FIRST_REQUESTS = {"run": ("create_container", "pull"), "exec_run": ("exec_create",)}
"""For the SDK's methods that write several times, the API calls that follow no write."""

_READ_METHODS = frozenset({"get", "get_registry_data", "image", "list", "reload"})
"""The SDK's other methods inspect an object only after they have created or changed it."""


def proves(error: BaseException) -> Evidence | None:
    """Classify a Docker SDK error. Return None if it is inconclusive.

    The outcome is unknown after a redirect or a retry, and after the first write of a method such as `containers.run`.
    """
    if (evidence := _classify_request(error)) is None:
        return None
    is_first = not (_was_resent(error) or _follows_other_writes(error))
    return cover_whole_call(evidence, is_first_request=is_first)


def _was_resent(error: BaseException) -> bool:
    """Return whether requests followed a redirect, or urllib3 retried for an adapter that was set up to."""
    if isinstance(error, errors.APIError) and error.response is not None:
        retries = getattr(error.response.raw, "retries", None)
        return bool(error.response.history or (retries and retries.history))
    return follows_other_request(error)


def _follows_other_writes(error: BaseException) -> bool:
    methods = _list_functions(error, "docker.models")
    calls = _list_functions(error, "docker.api")
    if not (methods and calls) or methods[0] in _READ_METHODS:
        return False
    if methods[0] not in _FIRST_REQUESTS:
        return calls[0].startswith("inspect_")
    # `run` creates the container again after it has pulled a missing image.
    has_pulled = calls[0] != "pull" and any(isinstance(e, errors.ImageNotFound) for e in _iter_context(error))
    return has_pulled or calls[0] not in _FIRST_REQUESTS[methods[0]]


def _list_functions(error: BaseException, *modules: str) -> list[str]:
    return [frame.f_code.co_name for frame in list_frames(error, *modules)]


def _iter_context(error: BaseException) -> Iterator[BaseException]:
    while error.__context__ is not None:
        error = error.__context__
        yield error


def _classify_request(error: BaseException) -> Evidence | None:
    if isinstance(error, errors.APIError):
        if error.response is None:
            return None
        return proves_status(error.response.status_code, error.response.headers)
    if has_failed_to_connect(error):
        return NOTHING
    if type(error) is errors.DockerException:
        return NOTHING  # raised by the client constructor, which only reads the engine version
    return REFUSED if isinstance(error, _PERMANENT_UNSENT_ERRORS) else None

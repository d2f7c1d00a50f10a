"""Wraps the clients that the application has imported, and notes the requests of a block.

A wrapper changes nothing and raises nothing of its own. Outside `watch_requests`, it only reads a context variable.
"""

import functools
import logging
import sys
import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from typing import Any

from rescind._core.wire import _http, _redis
from rescind._core.wire._current_log import Method, Seam, current_log
from rescind._core.wire._request_log import RequestLog

_LOG = logging.getLogger(__name__)

_CLIENTS: dict[str, Callable[[], list[Seam]]] = {
    "http.client": _http.list_standard_seams,
    "httpx": functools.partial(_http.list_core_seams, "httpcore"),
    "httpx2": functools.partial(_http.list_core_seams, "httpcore2"),
    "aiohttp": _http.list_aiohttp_seams,
    "redis.connection": _redis.list_seams,
    "redis.asyncio.connection": _redis.list_async_seams,
}

_unwrapped = set(_CLIENTS)
_lock = threading.Lock()


def wrap_imported_clients(ignored: Sequence[str]) -> None:
    """Wrap each client once, for the whole process. Warn about a version that lacks one of the methods."""
    if "*" in ignored:
        return
    for name in _unwrapped & sys.modules.keys():
        if getattr(sys.modules[name].__spec__, "_initializing", False):  # another thread is importing it
            continue
        with _lock:
            if name in _unwrapped:
                _unwrapped.remove(name)
                _wrap_client(name)


def _wrap_client(name: str) -> None:
    try:  # all of a client's methods or none, because a request without its response would count as lost
        seams = [(owner, method, wrap, vars(owner)[method]) for owner, method, wrap in _CLIENTS[name]()]
    except Exception as error:  # noqa: BLE001  (another version of the client may lack any name)
        _LOG.warning(
            "This version of %s cannot be watched (%r), so a write that it resends goes unnoticed. Turn off its "
            "retries, or install another version.",
            name,
            error,
        )
        return
    for owner, method, wrap, original in seams:
        setattr(owner, method, functools.wraps(original)(wrap(original)))


@contextmanager
def watch_requests(log: RequestLog | None) -> Generator[None]:
    """Note the block's requests in the log, if there is one."""
    if log is None or "*" in log.ignored:
        yield
        return
    wrap_imported_clients(log.ignored)
    with current_log.set(log):
        yield


def keep_watching(function: Method) -> Method:
    """Return the function with the current log, for a thread that receives no context."""
    log = current_log.get()

    def run(*args: Any) -> Any:
        with current_log.set(log):
            return function(*args)

    return function if log is None else run

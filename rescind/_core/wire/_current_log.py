"""Gives the wrappers the log of the call that is running in their task or thread."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from rescind._core.wire._request_log import RequestLog

type Method = Callable[..., Any]

type Seam = tuple[type, str, Callable[[Method], Method]]
"""A class, the name of its public method, and the function that wraps that method."""

current_log = ContextVar[RequestLog | None]("rescind_request_log", default=None)


def get_open_log() -> RequestLog | None:
    """Return the running call's log. A task that the call has left behind keeps its context, but gets None."""
    log = current_log.get()
    return None if log is None or log.is_closed else log

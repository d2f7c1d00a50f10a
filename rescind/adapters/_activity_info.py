"""Changes what `activity.info()` returns to a tool's functions and to the application's interceptors."""

from __future__ import annotations

import dataclasses
from collections.abc import Generator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Any

from temporalio import activity
from temporalio.worker import ActivityOutboundInterceptor

_overrides: ContextVar[Mapping[str, Any] | None] = ContextVar("rescind_info_overrides", default=None)

forward_activity_id: ContextVar[str | None] = ContextVar("rescind_forward_activity_id", default=None)


@contextmanager
def override_info(fields: Mapping[str, Any] | None) -> Generator[None]:
    """Replace fields of the activity info in the block, in addition to earlier ones. None restores the real info."""
    token = _overrides.set(None if fields is None else {**(_overrides.get() or {}), **fields})
    try:
        yield
    finally:
        _overrides.reset(token)


def use_forward_activity_id() -> AbstractContextManager[None]:
    """Give a lookup the activity ID of the call that it looks for, which may be part of the provider's key."""
    activity_id = forward_activity_id.get()
    return override_info({"activity_id": activity_id} if activity_id else {})


class InfoOverrideInterceptor(ActivityOutboundInterceptor):
    """Applies `override_info`."""

    def info(self) -> activity.Info:
        """See base class."""
        overrides = _overrides.get()
        return dataclasses.replace(self.next.info(), **overrides) if overrides else self.next.info()

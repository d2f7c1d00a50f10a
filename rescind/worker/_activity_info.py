"""Changes what `activity.info()` returns to a tool's functions and to the application's interceptors."""

from __future__ import annotations

import dataclasses
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from temporalio import activity
from temporalio.worker import ActivityOutboundInterceptor

_overrides: ContextVar[Mapping[str, Any] | None] = ContextVar("rescind_info_overrides", default=None)


@contextmanager
def override_info(fields: Mapping[str, Any] | None) -> Generator[None]:
    """Replace fields of the activity info in the block, in addition to earlier ones. None restores the real info."""
    token = _overrides.set(None if fields is None else {**(_overrides.get() or {}), **fields})
    try:
        yield
    finally:
        _overrides.reset(token)


class InfoOverrideInterceptor(ActivityOutboundInterceptor):
    """Applies `override_info`."""

    def info(self) -> activity.Info:
        """See base class."""
        overrides = _overrides.get()
        return dataclasses.replace(self.next.info(), **overrides) if overrides else self.next.info()

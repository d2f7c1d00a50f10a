"""The `RescindState` search attribute, for columns and filters in the Web UI."""

from __future__ import annotations

from enum import StrEnum

from temporalio.common import SearchAttributeKey

STATE_ATTRIBUTE = SearchAttributeKey.for_keyword("RescindState")
"""Set only if registered in the namespace: an unknown search attribute fails the workflow task indefinitely."""

STATE_ATTRIBUTE_PATCH = "rescind-lists-state"
"""During an upgrade, an older worker may have advanced a run without setting the attribute."""


class StateAttributeValue(StrEnum):
    """The stored values of `RescindState`. It is unset while a saga runs normally and after it succeeds."""

    WAITS = "waits for approval"
    UNDONE = "undone"
    NOT_CLEAN = "not clean"
    NEEDS_PERSON = "needs a person"

"""What a saga is, for the list of the Web UI: a column, and a filter."""

from __future__ import annotations

from enum import StrEnum

from temporalio.common import SearchAttributeKey

STATE = SearchAttributeKey.for_keyword("RescindState")
"""Set only where the namespace has it: with an unknown one Temporal refuses a workflow's task for ever."""


LISTS = "rescind-lists-state"
"""The patch of workflows that set it: during an upgrade, a run may have gone on without by a worker of before."""


class Shown(StrEnum):
    """The values; a workflow without one is at work, or done, as Temporal says."""

    WAITS = "waits for approval"
    UNDONE = "undone"
    NOT_CLEAN = "not clean"
    NEEDS_PERSON = "needs a person"

"""Lists and undoes committed sagas as a history of changes, for callers such as a chat or an MCP client.

A history consists of the sagas whose IDs start with a prefix. Changes are ordered by the rest of the ID.
"""

from rescind._core.changes._activities import fetch_changes
from rescind._core.changes._payloads import (
    MAX_CHANGES,
    Change,
    ChangePage,
    ChangeUndo,
    HistoryQuery,
    UndoChangesInput,
    UndoChangesResult,
    UndoStatus,
)
from rescind._core.changes._undo import undo_changes

__all__ = [
    "MAX_CHANGES",
    "Change",
    "ChangePage",
    "ChangeUndo",
    "HistoryQuery",
    "UndoChangesInput",
    "UndoChangesResult",
    "UndoStatus",
    "fetch_changes",
    "undo_changes",
]

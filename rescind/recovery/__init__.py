"""Undoes sagas whose workflow has closed: undo after completion, and the sweeper."""

from rescind.protocol._system_workflows import UndoSagaOrder, undo_id
from rescind.recovery._ledger_restore import mistrust_what_was_lost
from rescind.recovery._sweep_schedule import SWEEP_ID, keep_sweeping, remembered
from rescind.recovery._sweep_workflow import Sweeping
from rescind.recovery._undo_workflow import start_undo

__all__ = [
    "SWEEP_ID",
    "Sweeping",
    "UndoSagaOrder",
    "keep_sweeping",
    "mistrust_what_was_lost",
    "remembered",
    "start_undo",
    "undo_id",
]

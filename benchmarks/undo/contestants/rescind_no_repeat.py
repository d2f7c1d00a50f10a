"""The `undoable` contestant with `undo_idempotent=False` in place of `undoes_remainder`."""

from typing import Any, ClassVar

from benchmarks.undo.contestants.rescind_undoable import Saga as UndoableSaga


class Saga(UndoableSaga):
    """Must verify an undo whose response was lost, or alert an operator."""

    title = "Rescind without `undoes_remainder`"
    options: ClassVar[dict[str, Any]] = {"undo_idempotent": False}

"""The `undoable` contestant without `undoes_remainder`, so Rescind does not know that its undo may be repeated."""

from typing import Any, ClassVar

from benchmarks.undo.contestants.rescind_undoable import Saga as UndoableSaga


class Saga(UndoableSaga):
    """Must verify an undo whose response was lost, or alert an operator."""

    title = "Rescind without `undoes_remainder`"
    options: ClassVar[dict[str, Any]] = {}

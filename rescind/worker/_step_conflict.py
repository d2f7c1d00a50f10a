"""Lets a compensation that finds a conflict by itself identify the later step that caused it."""

from rescind.evidence import Conflict
from rescind.ledger import EffectAddress, Ledger
from rescind.ledger._report import strip_namespace
from rescind.worker._failures import truncated_message


class StepConflict(Conflict):
    """A conflict with the step whose `Call.key` is `key`."""

    def __init__(self, message: str, key: str) -> None:
        super().__init__(message)
        self.key = key


async def attribute_conflict(ledger: Ledger, at: EffectAddress, error: Conflict) -> str:
    """Record the saga that a conflict waits for, if there is one, and return the message for operators."""
    if isinstance(error, StepConflict) and (saga := await ledger.record_conflict(at, error.key)):
        return (
            f"saga {strip_namespace(saga)} also wrote or relies on this step's resource, and the undo is retried "
            f"automatically if that saga is undone: {truncated_message(error)}"
        )
    return truncated_message(error)

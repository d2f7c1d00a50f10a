"""What travels between the workflows that take sagas over, and their activities."""

from __future__ import annotations

from datetime import timedelta

from pydantic import BaseModel, ConfigDict
from temporalio.exceptions import ApplicationError

from rescind.protocol._activity_spec import Errand
from rescind.protocol._step_record import Counts, Record
from rescind.protocol._system_workflows import UndoSagaOrder

UNDO_REFUSED = "UndoRefused"
"""The type of a failure that says: this is not undone, and nothing was touched."""


SHOWN = 1500
"""Steps in a preview at most: some 500 kB, which Temporal carries."""


def undo_refused(why: str) -> ApplicationError:
    """An undo that was not begun."""
    return ApplicationError(f"not undone: {why}. Nothing was touched", type=UNDO_REFUSED, non_retryable=True)


class _Order(BaseModel):
    model_config = ConfigDict(frozen=True)


class TakenSaga(_Order):
    """A saga that was taken over, or what has to be agreed to before.

    Attributes:
        epoch: The claim's; None where nothing was claimed, since nothing of the saga stands, or nobody has agreed yet.
        records: Those of the saga's records that are to be taken back by this run, and those that a report lists.
        beyond: How many others there are.
        take_back: The steps that are to be taken back by this run.
        more: Whether there are further ones, for the next run.
        critical: The steps that a second person has to agree to, in words; nothing was claimed then.
        seen: The saga's epoch before the claim.
        beside: What has run in the saga's block and has no undo, so far as its workflow can still be asked.
        shown: Whether the namespace has the search attribute by which the Web UI's list shows what becomes of it.
    """

    epoch: int | None
    records: list[Record]
    beyond: Counts = Counts()
    take_back: list[str]
    more: bool = False
    critical: list[str] = []
    seen: int = 0
    beside: list[str] = []
    shown: bool = False


TAKE_OVER = Errand("rescind.take_over", UndoSagaOrder, TakenSaga, within=timedelta(seconds=30))

"""The task queue on which Rescind's own workflows run, whichever application they work for, and their ids."""

from __future__ import annotations

import hashlib
from datetime import datetime

from pydantic import BaseModel, Field

from rescind.protocol._activity_spec import short
from rescind.protocol._formatting import in_markdown
from rescind.protocol._keys import LONGEST_ID
from rescind.protocol._messages import Wire
from rescind.protocol._operator_input import Who

OPERATIONS_QUEUE = "rescind-operations"
"""Polled by a companion of every application's worker, for workflow tasks and for Rescind's own activities.

Its workers may belong to several applications of one namespace, and not all of them know a saga's tools. So a workflow
that runs here schedules a tool's activities, and the ledger's, on the saga's own task queue, which its order names:
`workflow.info().task_queue` of the workflow that had the saga. Only where that is not known any more they run here.
"""


def operation_id(kind: str, saga: str, longest: int = LONGEST_ID) -> str:
    """The id of the one workflow of a kind that works on a saga.

    Args:
        kind: `rescind-undo` or `rescind-reconcile`.
        saga: Workflow id and first run id, joined by '/'; hashed where it is too long.
        longest: Bytes that it may have. A workflow that starts another under a longer one would hang.
    """
    whole = f"{kind}/{saga}"
    if len(whole.encode()) <= longest:
        return whole
    return f"{kind}/{hashlib.sha256(saga.encode()).hexdigest()}"


_CLOSED, _WORDS = 500, 600
"""Closed steps that a reconciliation carries on, and the characters that it has to say of each."""


class Progress(BaseModel):
    """What a reconciliation carries on when it continues as new.

    Attributes:
        alerts: Alerts so far since the last new effect.
        all_alerts: Alerts so far.
        next_alert: When the next is due; None before the first look.
        retries: Tries by itself so far since the last new effect.
        next_retry: When the next is due.
        seen: The steps that people were alerted of.
        closed: What became of the steps that were closed last, in words, by their names.
        told: The channels that have told anybody; they are told of the end, too.
    """

    alerts: int = 0
    all_alerts: int = 0
    next_alert: datetime | None = None
    retries: int = 0
    next_retry: datetime | None = None
    seen: list[str] = []
    closed: dict[str, str] = {}
    told: list[str] = []

    def close(self, step: str, words: str) -> None:
        """Note what became of a step; all of them travel in each alert, so that older ones are left to the ledger."""
        self.closed.pop(step, None)
        self.closed[step] = words if len(words) <= _WORDS else f"{words[: _WORDS - 1]}…"
        if len(self.closed) > _CLOSED:
            del self.closed[next(iter(self.closed))]


class ReconcileOrder(BaseModel):
    """Starts `rescind.Reconcile` for one saga.

    Attributes:
        saga: Workflow id and first run id, joined by '/'.
        task_queue: The queue of the saga's workers, who know its tools; None is this workflow's own.
        reference: What the business calls the case.
        progress: From the run before.
        longest_history: Events after which it continues as new.
    """

    saga: str
    task_queue: str | None = None
    reference: str | None = None
    progress: Progress = Progress()
    longest_history: int = 2_000


class Reconciled(Wire):
    """How a reconciliation ended: what became of the steps that it had, of the last 500 where there were more."""

    saga: str
    closed: dict[str, str]


RECONCILE = "rescind.Reconcile"


LOOK_AGAIN = "look_again"


def reconciliation_id(saga: str, longest: int = LONGEST_ID) -> str:
    """The id of a saga's reconciliation.

    Args:
        saga: Workflow id and first run id, joined by '/'.
        longest: Bytes that it may have.
    """
    return operation_id("rescind-reconcile", saga, longest)


def summary(order: ReconcileOrder) -> str:
    """One line for the Web UI."""
    return short(in_markdown(f"{order.reference or order.saga.rpartition('/')[0]} needs a person"))


def details_of_reconciliation(saga: str) -> str:
    """What the Web UI says of it as long as no worker lives."""
    workflow_id, _, run = saga.rpartition("/")
    return (
        f"The saga of the workflow {in_markdown(workflow_id)}, run `{run}`, could not be undone completely. What is "
        "open and what to do is in the current details; the Updates retry, resolve, waive, confirm and absent take a "
        'person\'s word: `{"step": "...", "who": "...", "note": "..."}`.'
    )


UNDO_SAGA = "rescind.UndoSaga"


def undo_id(saga: str, longest: int = LONGEST_ID) -> str:
    """The workflow's id of a saga's undo; one at a time.

    Args:
        saga: Workflow id and first run id, joined by '/'.
        longest: Bytes that it may have.
    """
    return operation_id("rescind-undo", saga, longest)


AFTER_THE_FACT = "undone after the fact, "
"""Begins a report's error where nothing has failed: somebody has regretted the saga."""


def why_undone(failed_at: str | None, error: str) -> str:
    """What a saga was undone for: the step that failed and its error, or who has regretted it."""
    return error if error.startswith(AFTER_THE_FACT) else f"{failed_at or 'it'} failed: {error}"


class UndoSagaOrder(Wire):
    """Asks for a saga to be undone after the fact.

    Attributes:
        saga: Workflow id and first run id, joined by '/'.
        who: Who asks for it, in 200 characters at most; taken on trust.
        why: For the report and the journal.
        committed: Whether a saga that is committed is undone, too; the sweeper never does that.
        steps: Only these steps; None undoes the whole saga.
        task_queue: Where the workers poll that know the saga's tools; None where that is not known.
        epoch: That of the claim, in a run that continues another.
        below: The place in the saga's order at which such a run goes on.
        page: Steps that one run takes back; None leaves it to the worker's setting.
        let_stand: Points of no return of which the one who asks knows: they stay by that word, and nobody is alerted.
    """

    saga: str
    who: Who
    why: str
    let_stand: tuple[str, ...] = ()
    committed: bool = False
    steps: tuple[str, ...] | None = None
    task_queue: str | None = None
    epoch: int | None = None
    below: tuple[int, ...] | None = None
    page: int | None = Field(default=None, ge=1)

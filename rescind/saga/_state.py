"""The mutable workflow-side state of a saga and its savepoints."""

from __future__ import annotations

import asyncio
import contextvars
from collections import Counter
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from typing import Self

from pydantic import JsonValue
from temporalio import workflow
from temporalio.api.common.v1 import Payload

from rescind.protocol._checkpoint import HEADER, EarlierRuns, PlaceInRoot, SurveyOrder
from rescind.protocol._messages import EffectOrder, Reversal
from rescind.protocol._report import (
    REPORTED,
    Outcome,
    SagaReport,
    counted,
    newest_first,
    reported,
    without_large_results,
    worth_listing,
)
from rescind.protocol._search_attributes import LISTS, STATE, Shown
from rescind.protocol._states import RecordState
from rescind.protocol._step_record import Counts, Record
from rescind.saga import _ui_details
from rescind.saga._concurrency import InFlight, Outbox
from rescind.saga._local_activities import QuickSteps
from rescind.saga._ui_details import details_of_this_run


def handed_to_this_run() -> EarlierRuns | None:
    """Return the checkpoint from the previous run or the parent saga, if any."""
    header = header_of_this_run()
    return None if header is None else EarlierRuns.model_validate_json(header.data)


def header_of_this_run() -> Payload | None:
    """Return the saga header. It is ignored unless a previous run or a parent workflow started this run."""
    info = workflow.info()
    return info.headers.get(HEADER) if info.continued_run_id or info.parent else None


class Part:
    """The steps started within one savepoint.

    A step belongs to the scope if it runs in the block's task or in a task created inside the block.

    Attributes:
        records: The scope's steps, including those of nested scopes.
        rolled_back: True once the rollback has begun. No further step may start in the scope.
        exited: True once the block has exited without a rollback. Later steps belong to the outer scope.
    """

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.undone = False
        self.left = False
        self.outer = current_part()

    def push(self, record: Record) -> None:
        """Add a step to this scope and all outer scopes."""
        self.records.append(record)
        if self.outer:
            self.outer.push(record)

    @property
    def is_undone(self) -> bool:
        """Whether a rollback of this scope or an outer scope has begun."""
        return self.undone or self.is_in_undone

    @property
    def is_in_undone(self) -> bool:
        """Whether a rollback of an outer scope has begun."""
        return self.outer is not None and self.outer.is_undone


_current: contextvars.ContextVar[Part | None] = contextvars.ContextVar("rescind_part", default=None)


def current_part() -> Part | None:
    """Return the current task's innermost scope that has not exited."""
    scope = _current.get()
    while scope is not None and scope.left:
        scope = scope.outer
    return scope


def enter(scope: Part | None) -> None:
    """Set the savepoint scope of the current task."""
    _current.set(scope)


def is_undone_here() -> bool:
    """Return whether a rollback of the caller's scope has begun."""
    scope = current_part()
    return scope is not None and scope.is_undone


_STANDS = frozenset({RecordState.APPLIED, RecordState.UNDOING})


class Stack:
    """A saga's stack of step records and the state shared by the code that runs and undoes them.

    Attributes:
        records: This run's steps, newest last.
        inherited: The checkpoint from earlier runs or the parent.
        unlisted_counts: Counts of the steps that are not in `records`.
        child_checkpoints: The checkpoints of completed child sagas, by step.
        saga: The saga ID, `workflow_id/first_execution_run_id`. It survives a reset.
        epoch: The ownership epoch; 0 for the workflow that started the saga.
        is_full_undo: False if an unwind covers only a child saga or some steps of a committed saga.
        committed: True once the workflow has called `commit`.
        final: Whether the commit holds even if the workflow fails after the block.
        closed: True once no more steps may be added.
        task_queue: The task queue that has the saga's tools, or None if unknown.
        reference: The business reference for alerts.
        undo_lock: Serializes unwinds and partial rollbacks.
        open_savepoints: The number of open savepoint blocks in all tasks.
        untracked_calls: Activities and child workflows that ran in the block without an undo.
        undoable_only: Whether untracked calls are rejected.
        stop_reason: Why the saga cannot continue, or None.
        has_state_attribute: Whether the namespace has `RescindState`. Known after an approval request or unwind begins.
    """

    def __init__(self, *, earlier: EarlierRuns | None = None) -> None:
        info = workflow.info()
        self.saga = f"{info.workflow_id}/{info.first_execution_run_id}"
        self.epoch, self.whole = 0, True
        self._step, self._seq = "", tuple[int, ...]()
        self.task_queue: str | None = info.task_queue
        self.reference: str | None = None
        self.earlier = earlier or EarlierRuns()
        if self.under is not None:
            self.saga, self.epoch, self.whole = self.under.saga, self.under.epoch, False
            self._step, self._seq = f"{self.under.step}/", self.under.seq
        self.parts: dict[str, EarlierRuns] = {}
        self.records: list[Record] = []
        self._given_up: list[Record] = []
        self.committed = self.final = self.closed = False
        self.in_flight, self.outbox, self.quick = InFlight(), Outbox(), QuickSteps()
        self.undoing = asyncio.Lock()
        self.points = 0
        self.beside = list(self.earlier.beside)
        self.undoable_only = bool(self.under and self.under.undoable_only)
        self.stopped: str | None = None
        self.shown = False
        self._headline = "running"
        self._numbers: Counter[str] = Counter(self.earlier.numbers)
        self.beyond = Counts(steps=self.earlier.steps, standing=len(self.earlier.changes()))

    @classmethod
    def taken_over(
        cls, saga: str, epoch: int, records: list[Record], *, whole: bool, queue: str | None
    ) -> Self:
        """Build a closed context for another workflow's saga from its ledger records."""
        context = cls()
        context.saga, context.epoch, context.whole, context.task_queue = saga, epoch, whole, queue
        context.records, context.closed = records, True
        return context

    @property
    def under(self) -> PlaceInRoot | None:
        """The position in the root saga, or None if this is the root."""
        return self.earlier.under

    def push(
        self,
        name: str,
        tool: str,
        summary: str,
        *,
        request: JsonValue = None,
        reversal: Reversal | None = None,
    ) -> Record:
        """Push the record of a step that is about to be scheduled."""
        record = Record(
            step=self._step + self._numbered(name),
            seq=(*self._seq, self.earlier.steps + len(self.records) + 1),
            tool=tool,
            summary=summary,
            request=request,
            reversal=reversal,
            started=workflow.now(),
        )
        self.records.append(record)
        if scope := current_part():
            scope.push(record)
        self.show("running")
        return record

    def turn(self, record: Record, state: RecordState, *, error: str | None = None) -> None:
        """Change a step's state and update the Web UI details."""
        record.state, record.ended = state, workflow.now()
        record.error = error or record.error
        self.show("being undone" if self.closed else "running")

    def order(self, record: Record) -> EffectOrder:
        """Return the reference that identifies a step to activities."""
        return EffectOrder(
            saga=self.saga, epoch=self.epoch, step=record.step, seq=record.seq, tool=record.tool
        )

    def order_of(self, name: str, tool: str) -> EffectOrder:
        """Allocate a reference for a read-only step, which has no record."""
        step = self._step + self._numbered(name)
        return EffectOrder(saga=self.saga, epoch=self.epoch, step=step, seq=(), tool=tool)

    def survey_order(self) -> SurveyOrder:
        """Build the input of the activity that begins the unwind."""
        return SurveyOrder(saga=self.saga, epoch=self.epoch, expected=self.handed_on())

    def key_of(self, name: str) -> str:
        """Return the effect key for a step name, without the step number."""
        return f"{self.saga}/{self._step}{name}"

    def standing_keys(self) -> list[str]:
        """Return the keys of all applied steps, including those of earlier runs and child sagas."""
        return [f"{self.saga}/{step}" for step in self.handed_on().standing()]

    def unclaimed(self) -> list[Record]:
        """Return the steps that are applied or being undone although their caller received an error."""
        return [record for record in self._given_up if record.state in _STANDS]

    def unsettled(self) -> list[str]:
        """Return the steps that are throttled, running, or not known to be applied or absent."""
        running = [record.step for record in self.records if not record.settled or record.running]
        return [*running, *self.outbox.waiting]

    def handed_on(self) -> EarlierRuns:
        """Build the checkpoint for the next run or the parent saga."""
        start = len(self._step)
        records = (record.model_copy(update={"step": record.step[start:]}) for record in self.records)
        children = {step[start:]: checkpoint for step, checkpoint in self.parts.items()}
        return self.earlier.and_then(self._numbers, records, children, self.beside)

    def ran_beside(self, names: Iterable[str]) -> None:
        """Record activities and child workflows that ran in the saga block without an undo."""
        self.beside += [name for name in dict.fromkeys(names) if name not in self.beside]

    @contextmanager
    def running(self, record: Record) -> Generator[None]:
        """Mark a step as running during the block, and as abandoned if the block raises."""
        record.running = True
        try:
            yield
        except BaseException:
            self._given_up.append(record)
            raise
        finally:
            record.running = False

    def newest_first(self) -> list[Record]:
        """Return the records in undo order: last started, first undone."""
        return newest_first(self.records)

    def show(self, headline: str) -> None:
        """Show the step table under this headline in the workflow's current details."""
        self._headline = headline
        if details := details_of_this_run.get():
            details.make = self._shown

    @property
    def is_listed(self) -> bool:
        """Whether this run may set the `RescindState` search attribute."""
        return self.shown and workflow.patched(LISTS)

    def list_as(self, value: Shown) -> None:
        """Set the `RescindState` search attribute if it is available."""
        if self.is_listed:
            workflow.upsert_search_attributes([STATE.value_set(value)])

    def _shown(self) -> str:
        return "\n".join(self.table(self._headline))

    def table(self, headline: str) -> list[str]:
        """Render the steps as the lines of a Markdown table."""
        return _ui_details.details(headline, self.records, self.beyond)

    def report(
        self,
        outcome: Outcome,
        *,
        failed_at: str | None = None,
        error: str | None = None,
        unwound: bool = False,
    ) -> SagaReport:
        """Build a report of the saga's current state."""
        listed = worth_listing(self.records, REPORTED, first=(failed_at or "",))
        counts = self.counts()
        return SagaReport(
            saga=self.saga,
            outcome=outcome,
            failed_at=failed_at,
            error=error,
            steps=without_large_results([reported(record, unwound=unwound) for record in listed]),
            counts=counts if counts.steps > len(listed) else None,
            beside=self.beside,
        )

    def counts(self) -> Counts:
        """Count the steps by status, including those not in `records`."""
        return counted(self.records) + self.beyond

    def _numbered(self, name: str) -> str:
        self._numbers[name] += 1
        return f"{name}#{self._numbers[name]}"

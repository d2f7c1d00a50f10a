"""A saga's stack: the records of its steps, newest last, and the parts of it that are undone by themselves."""

from __future__ import annotations

import asyncio
import contextvars
from collections import Counter
from collections.abc import Iterable
from contextlib import AbstractContextManager
from types import TracebackType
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
    """What the run before, or the saga around this one, handed to this run; None where nobody did."""
    header = header_of_this_run()
    return None if header is None else EarlierRuns.model_validate_json(header.data)


def header_of_this_run() -> Payload | None:
    """The header as it came; one of a workflow that no other workflow has started is none of ours."""
    info = workflow.info()
    return info.headers.get(HEADER) if info.continued_run_id or info.parent else None


class Part:
    """Steps of one saga that are undone together, without the rest.

    A step belongs to the block in whose task it runs, or in a task that was made there; so a branch that
    runs beside it belongs to another part.

    Attributes:
        records: The records of its steps, those of inner parts included.
        undone: True once it is being undone; no step is started in it any more.
        left: True once its block was left well; steps that come later belong to the part around it.
    """

    def __init__(self) -> None:
        self.records: list[Record] = []
        self.undone = False
        self.left = False
        self.outer = current_part()

    def push(self, record: Record) -> None:
        """Count a step among this part's, and those of the parts around it."""
        self.records.append(record)
        if self.outer:
            self.outer.push(record)

    @property
    def is_undone(self) -> bool:
        """Whether this part, or one around it, is being undone."""
        return self.undone or self.is_in_undone

    @property
    def is_in_undone(self) -> bool:
        """Whether a part around this one is being undone, and this one with it."""
        return self.outer is not None and self.outer.is_undone


_current: contextvars.ContextVar[Part | None] = contextvars.ContextVar("rescind_part", default=None)


def current_part() -> Part | None:
    """The part that a step belongs to which is started here."""
    part = _current.get()
    while part is not None and part.left:
        part = part.outer
    return part


def enter(part: Part | None) -> None:
    """Make this the part of what the current task does from here on."""
    _current.set(part)


def is_undone_here() -> bool:
    """Whether the part in which the caller runs is being undone."""
    part = current_part()
    return part is not None and part.is_undone


_STANDS = frozenset({RecordState.APPLIED, RecordState.UNDOING})


class Stack:
    """A saga's records, newest last; a list, since the order is the point.

    Attributes:
        records: The records of this run.
        earlier: What the runs before this one have handed on.
        beyond: How many steps there are that have no record here.
        parts: What the child sagas that have ended well have left standing, by their steps.
        saga: Workflow id and first execution run id, joined by '/'; the same after a reset.
        epoch: 0 for the workflow that started the saga.
        whole: False while only a part of a committed saga is undone.
        committed: True once the workflow has said that the saga is done.
        final: Whether it is done whatever becomes of the workflow after its block.
        closed: True once nothing may be pushed any more.
        in_flight: What the steps wait for.
        outbox: What they ask for in one workflow task.
        quick: Which of them run in the workflow task itself.
        task_queue: Where the workers poll that know the saga's tools; None where that is not known any more.
        reference: What the business calls the case, for the people whom a reconciliation alerts.
        undoing: Held while the saga, or a part of it, is being undone: one at a time.
        points: Savepoints whose blocks have not been left, in any branch.
        beside: The activities without an undo that the workflow has called in the saga's block.
        undoable_only: Whether such calls are refused.
        stopped: Why the saga can only be undone from here on; None while it may go on.
        shown: Whether the Web UI's list can say what the saga is; known once it is being undone.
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
        """The stack of another workflow's saga, as the ledger knows it; nothing is pushed on it."""
        stack = cls()
        stack.saga, stack.epoch, stack.whole, stack.task_queue = saga, epoch, whole, queue
        stack.records, stack.closed = records, True
        return stack

    @property
    def under(self) -> PlaceInRoot | None:
        """Where the saga has its place in another; None for one of its own."""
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
        if part := current_part():
            part.push(record)
        self.show("running")
        return record

    def turn(self, record: Record, state: RecordState, *, error: str | None = None) -> None:
        """Change a record's state and show it."""
        record.state, record.ended = state, workflow.now()
        record.error = error or record.error
        self.show("being undone" if self.closed else "running")

    def order(self, record: Record) -> EffectOrder:
        """The address of a record's effect."""
        return EffectOrder(
            saga=self.saga, epoch=self.epoch, step=record.step, seq=record.seq, tool=record.tool
        )

    def order_of(self, name: str, tool: str) -> EffectOrder:
        """An address for a read-only step, which has no record."""
        step = self._step + self._numbered(name)
        return EffectOrder(saga=self.saga, epoch=self.epoch, step=step, seq=(), tool=tool)

    def survey_order(self) -> SurveyOrder:
        """The question what stands of the saga."""
        return SurveyOrder(saga=self.saga, epoch=self.epoch, expected=self.handed_on())

    def key_of(self, name: str) -> str:
        """The key of a step of this name, but for its number."""
        return f"{self.saga}/{self._step}{name}"

    def standing_keys(self) -> list[str]:
        """The keys of all steps that took effect and stand, those of earlier runs and of child sagas included."""
        return [f"{self.saga}/{step}" for step in self.handed_on().standing()]

    def unclaimed(self) -> list[Record]:
        """The steps that stand although the workflow was told that it does not have them, those being undone too."""
        return [record for record in self._given_up if record.state in _STANDS]

    def unsettled(self) -> list[str]:
        """The steps that are running, or of which it is not known that they stand or are absent."""
        running = [record.step for record in self.records if not record.settled or record.running]
        return [*running, *self.outbox.waiting]

    def handed_on(self) -> EarlierRuns:
        """What the run that continues this one has to know."""
        start = len(self._step)
        records = (record.model_copy(update={"step": record.step[start:]}) for record in self.records)
        parts = {step[start:]: part for step, part in self.parts.items()}
        return self.earlier.and_then(self._numbers, records, parts, self.beside)

    def ran_beside(self, names: Iterable[str]) -> None:
        """Note activities and workflows that have run in the saga's block and have no undo."""
        self.beside += [name for name in dict.fromkeys(names) if name not in self.beside]

    def running(self, record: Record) -> AbstractContextManager[None]:
        """Mark a record as one whose activity may still change it; after an error it is unclaimed."""
        return _Running(record, self._given_up)

    def newest_first(self) -> list[Record]:
        """The records in the order of undoing: last started, first undone."""
        return newest_first(self.records)

    def show(self, headline: str) -> None:
        """Let this stack be the workflow's current details, which the Web UI shows while a worker lives."""
        self._headline = headline
        if details := details_of_this_run.get():
            details.make = self._shown

    @property
    def is_listed(self) -> bool:
        """Whether the Web UI's list says what the saga is: the namespace has the search attribute for it."""
        return self.shown and workflow.patched(LISTS)

    def list_as(self, what: Shown) -> None:
        """Let the Web UI's list say what the saga is."""
        if self.is_listed:
            workflow.upsert_search_attributes([STATE.value_set(what)])

    def _shown(self) -> str:
        return "\n".join(self.table(self._headline))

    def table(self, headline: str) -> list[str]:
        """The records as the lines of a Markdown table."""
        return _ui_details.details(headline, self.records, self.beyond)

    def report(
        self,
        outcome: Outcome,
        *,
        failed_at: str | None = None,
        error: str | None = None,
        unwound: bool = False,
    ) -> SagaReport:
        """The saga's report as of now."""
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
        """How many steps there are of which kind, with those that have no record here."""
        return counted(self.records) + self.beyond

    def _numbered(self, name: str) -> str:
        self._numbers[name] += 1
        return f"{name}#{self._numbers[name]}"


class _Running(AbstractContextManager[None]):
    def __init__(self, record: Record, given_up: list[Record]) -> None:
        self._record, self._given_up = record, given_up

    def __enter__(self) -> None:
        self._record.running = True

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._record.running = False
        if error is not None:
            self._given_up.append(self._record)

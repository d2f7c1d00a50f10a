"""A saga's steps: the records of this run, and the summaries of those that earlier runs and child sagas have made.

Each step is counted in one place. It has a record, or else is in a checkpoint or in the unlisted counts.

Step names such as `charge#2`, and the positions in `seq`, are stored in the ledger, and the names are part of activity
IDs and idempotency keys. A change to their numbering breaks running workflows.
"""

from collections import Counter
from collections.abc import Collection, Container, Iterable, Mapping, Sequence

from pydantic import JsonValue
from temporalio import workflow
from temporalio.common import Priority

from rescind._core.contract._models import Grade
from rescind._core.protocol import _report
from rescind._core.protocol._checkpoint import SagaCheckpoint, UnannouncedCalls
from rescind._core.protocol._payloads import UndoSpec
from rescind._core.protocol._report import Record, StepCounts


class StepRecords:
    """Numbers and keeps a saga's steps. Only its own methods add or remove one, but others update a `Record` in place.

    Attributes:
        inherited: The checkpoint from earlier runs or the parent.
        unlisted_counts: Counts of the steps that are not in `records`.
        counts_waivers: Whether a waived step makes the outcome `LEFT`. False if the undo workflow of a long unwind
            ended otherwise, as it always does in an old history.
        has_read_only_step: Whether a read-only step has run. Such steps have no records.
        read_only_secrets: The sensitive values of the read-only steps, which are masked in the report's error.
        pivot_call: The latest call to the pivot, which may still wait for approval.
        declared_pivot: The latest such call that this run has announced to the ledger.
        last_mark: The number of records at the latest `Saga.mark`. Only `own_undo/` reads it later.
    """

    def __init__(self, inherited: SagaCheckpoint) -> None:
        self.inherited = inherited
        # A child saga writes to its root's saga, with its own position before each step's name and `seq`.
        parent = inherited.under
        self._step_prefix = f"{parent.step}/" if parent else ""
        self._seq_prefix = parent.seq if parent else ()
        self._numbers: Counter[str] = Counter(inherited.numbers)  # the last number of each step name
        self._repeats = dict(inherited.repeats)
        self._records: list[Record] = []
        self._child_checkpoints: dict[str, SagaCheckpoint] = {}
        self.unlisted_counts = StepCounts(steps=inherited.steps, standing=len(inherited.changes()))
        self._unlisted_grades = set(inherited.grades)
        self.counts_waivers = True
        self.has_read_only_step = False
        self.read_only_secrets = set[str]()
        self.pivot_call: Record | None = None
        self.declared_pivot: Record | None = None
        self.last_mark = 0

    @property
    def records(self) -> Sequence[Record]:
        """This run's steps, newest last, and then those that an undo has loaded from the ledger. It is not a copy."""
        return self._records

    @property
    def child_checkpoints(self) -> Mapping[str, SagaCheckpoint]:
        """The checkpoints of completed child sagas, by step."""
        return self._child_checkpoints

    # New steps.

    def qualify(self, step: str) -> str:
        """Return a step's name in the root saga."""
        return self._step_prefix + step

    def make_record(
        self,
        name: str,
        tool: str,
        summary: str,
        *,
        request: JsonValue = None,
        reversal: UndoSpec | None = None,
    ) -> Record:
        """Number a new step and return its record, which must be pushed before the next one is made."""
        return Record(
            step=self.take_next_name(name),
            seq=(*self._seq_prefix, self.inherited.steps + len(self._records) + 1),
            tool=tool,
            summary=summary,
            request=request,
            reversal=reversal,
            started=workflow.now(),
        )

    def take_next_name(self, name: str) -> str:
        """Number a step, and return its name in the root saga."""
        self._numbers[name] += 1
        return f"{self._step_prefix}{name}#{self._numbers[name]}"

    def push(self, record: Record) -> None:
        """Add a step."""
        self._records.append(record)

    def note_repeat(self, failed: str, record: Record) -> None:
        """Note that this step is an operator's further call of a step that has failed."""
        record.is_resumed = True
        self._repeats[failed] = record.step

    def follow_repeats(self, step: str) -> str:
        """Return the step that now stands for this one, which is itself unless it was called again."""
        while step in self._repeats:
            step = self._repeats[step]
        return step

    def find_renumbered(self, step: str) -> str | None:
        """Return the step that would have this name if no step had been called again, if that is another one."""
        name, _, number = step.rpartition("#")
        repeats = set(self._repeats.values())
        if not (repeats and number.isdecimal()):
            return None
        numbered = (f"{name}#{each}" for each in range(1, self._numbers[name] + 1))
        calls = dict(enumerate((each for each in numbered if each not in repeats), start=1))
        meant = self.follow_repeats(calls.get(int(number), step))
        return None if meant == self.follow_repeats(step) else meant

    def set_placement(self, step: str, queue: str | None, priority: Priority | None) -> None:
        """Record a step's task queue and priority, which its lookup and compensation keep."""
        placement = {"queue": queue, "priority": None if priority == Priority.default else priority}
        for record in self._records:
            if record.step == step and record.reversal:
                record.reversal = record.reversal.model_copy(update=placement)

    def note_read_only_step(self) -> None:
        """Note that a step without a record is starting."""
        self.has_read_only_step = True

    def add_read_only_secrets(self, secrets: Iterable[str]) -> None:
        """Remember the sensitive values of such a step."""
        self.read_only_secrets.update(secrets)

    def note_pivot_call(self, record: Record) -> None:
        """Note that this step is a call to the pivot."""
        self.pivot_call = record

    def note_declared_pivot(self, record: Record) -> None:
        """Note that the ledger is about to learn that this step is the pivot."""
        self.declared_pivot = record

    def mark(self) -> int:
        """Remember and return the number of records."""
        self.last_mark = len(self._records)
        return self.last_mark

    # The steps of child sagas, of earlier runs and from the ledger.

    def push_all(self, records: Iterable[Record]) -> None:
        """Add steps that were loaded from the ledger."""
        self._records += records

    def add_child_checkpoint(self, child: str, checkpoint: SagaCheckpoint) -> None:
        """Keep the summary of a child saga that has completed."""
        self._child_checkpoints[child] = checkpoint

    def replace_child_checkpoint(self, child: str, outstanding: Iterable[Record]) -> None:
        """Replace a child saga's summary with the records of its outstanding steps, which are about to be undone."""
        self._child_checkpoints.pop(child, None)
        self._records += outstanding

    def move_from_checkpoint(self, record: Record) -> None:
        """Move a step of a child saga or of an earlier run from its checkpoint to the records.

        The seal expects every step in a checkpoint to be applied, so a step must leave it before it is undone.
        """
        self._records.append(record)
        for child, checkpoint in self._child_checkpoints.items():
            if record.step.startswith(f"{child}/"):
                self._child_checkpoints[child] = checkpoint.without(record.step.removeprefix(f"{child}/"))
                return
        before = self.inherited
        self.inherited = before.without(record.step.removeprefix(before.step_prefix))
        self.unlisted_counts -= StepCounts(
            steps=before.steps - self.inherited.steps, standing=int(record.changed)
        )

    def recount_inherited(self, listed: Container[str]) -> None:
        """Correct the counts of earlier runs' steps, once the ledger's outstanding steps are `listed` in the records.

        A listed step is counted by its record, so it leaves `unlisted_counts`. No step that stays there is outstanding.
        """
        moved = sum(self.qualify(step) in listed for step in self.inherited.standing())
        self.unlisted_counts = StepCounts(steps=self.inherited.steps) - StepCounts(steps=moved)

    def count_as_outstanding(self, steps: Collection[str]) -> None:
        """Count these steps as outstanding, also those of earlier runs and child sagas, which have no record here."""
        own = _report.count_by_status(self._records)
        inherited = StepCounts(steps=self.inherited.steps, standing=len(steps))
        self.unlisted_counts = inherited - StepCounts(standing=own.standing)

    def set_unlisted(self, counts: StepCounts, grades: Iterable[Grade]) -> None:
        """Take from a claim what the ledger knows of the steps that have no record here."""
        self.unlisted_counts = counts
        self._unlisted_grades = set(grades)

    def add_grades(self, grades: Iterable[Grade]) -> None:
        """Note the grades of compensations that the records may not show."""
        self._unlisted_grades.update(grades)

    def replace_records(self, records: list[Record], report: _report.SagaReport) -> None:
        """Replace the records after an undo workflow, and take the counts and grades from its report."""
        self._unlisted_grades.update(report.grades)
        self.counts_waivers = report.outcome is _report.Outcome.LEFT
        self._records = records
        # The report's tally also counts the steps that it does not list.
        self.unlisted_counts = report.tally - _report.count_by_status(records)

    # Summaries.

    def newest_first(self) -> list[Record]:
        """Return the records in undo order: last started, first undone."""
        return _report.sort_newest_first(self._records)

    def list_ended(self) -> frozenset[str]:
        """Return this run's steps and child sagas that are not running, and the applied steps of earlier runs."""
        ended = (record.step for record in self._records if not record.running)
        return frozenset((*ended, *map(self.qualify, self.inherited.standing())))

    def count(self) -> StepCounts:
        """Count the steps by status, including those not in `records`."""
        return _report.count_by_status(self._records) + self.unlisted_counts

    def list_grades(self) -> list[Grade]:
        """Return the distinct grades of all compensations, including those of earlier runs and child sagas."""
        return sorted(self._unlisted_grades.union(_report.list_grades(self._records)))

    def make_checkpoint(
        self, untracked_calls: list[str], unannounced: UnannouncedCalls | None
    ) -> SagaCheckpoint:
        """Build the checkpoint for the next run or the parent saga, given the saga's calls that are not steps."""
        start = len(self._step_prefix)
        records = (record.model_copy(update={"step": record.step[start:]}) for record in self._records)
        children = {step[start:]: checkpoint for step, checkpoint in self._child_checkpoints.items()}
        return self.inherited.and_then(
            self._numbers,
            records,
            children,
            untracked_calls,
            self.list_grades(),
            unannounced=unannounced,
            repeats=self._repeats,
        )

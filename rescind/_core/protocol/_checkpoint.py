"""The saga state that is passed across continue-as-new and between parent and child workflows.

Continue-as-new carries step counters instead of records, which would grow without limit and bypass the codec. Counters
suffice to generate keys, check the seal and notice lost rows.

Histories store these models in headers, without the fields that have their default value. So neither the name nor the
default of a field may change. `SagaCheckpoint.and_then` lists every field, and must carry over a new one too.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping

from pydantic import Field
from temporalio.api.common.v1 import Payload

from rescind._core.contract._errors import SagaRefused
from rescind._core.contract._models import FrozenModel, Grade, UndoReason
from rescind._core.protocol._payloads import Notice, SagaRef, StepRef
from rescind._core.protocol._report import Record, has_no_outstanding_effect

SAGA_HEADER = "rescind-saga"
"""Carries the checkpoint. Payload codecs skip headers by default, so it must contain no request data."""

_MAX_HEADER_BYTES = 500_000
"""The header and the workflow input share one event of at most 2 MiB."""

NumberRanges = tuple[tuple[int, int], ...]
"""Ascending, inclusive `(first, last)` ranges. For example, `((1, 3), (7, 7))` stands for 1, 2, 3 and 7."""

KEYED_SAGAS_HEADER = "rescind-keyed-sagas"
"""Carries a `KeyedSagasHeader`."""


class ChildSagaPosition(FrozenModel):
    """The position of a child saga in its root saga.

    Attributes:
        saga: The root saga's ID.
        epoch: The root saga's epoch.
        step: The child's step name, prefixed by those of its ancestors: `trip#1/hotel#2`.
        seq: The child's position in the root's step order.
        undoable_only: Whether the root rejects calls that have no undo.
        allows_undeclared: Whether an ancestor accepts such calls, with `undoable_only=False`.
        concurrent_steps: What was running when the child started, or None unless an ancestor sets `parallel_undo`.
        pivots: The tools of the root's pivot, which a child saga must not call.
    """

    saga: str
    epoch: int
    step: str
    seq: tuple[int, ...]
    undoable_only: bool = False
    allows_undeclared: bool = False
    concurrent_steps: tuple[str, ...] | None = None
    pivots: tuple[str, ...] = ()


class UnannouncedCalls(FrozenModel):
    """The names of the untracked calls about which the saga's own rollback would alert.

    Attributes:
        unjoined: Calls that have a declaration, but were made outside the saga's block.
        undeclared: Calls that have no declaration.
        due: Undeclared calls that a partial rollback has already passed.
        children: The latest child workflows that are no steps, each as its type and its saga ID without a key.
    """

    unjoined: tuple[str, ...] = ()
    undeclared: tuple[str, ...] = ()
    due: tuple[str, ...] = ()
    children: tuple[tuple[str, str], ...] = ()


class SagaCheckpoint(FrozenModel):
    """A compact summary of the steps of earlier runs: a count per step name, plus the exceptions.

    Its size depends only on the number of names and exceptions. An unwind loads everything else from the ledger.

    Attributes:
        steps: The total number of recorded steps.
        numbers: The last number used for each step name. Read-only steps also use numbers.
        gone: The numbers of steps that are not applied: absent, undone or read-only.
        idle: The numbers of applied no-op steps.
        parts: The checkpoint of each completed child saga, by step.
        beside: Untracked calls: activity and workflow types that ran without an undo.
        grades: The distinct grades of the compensations so far, including those of child sagas.
        under: The position in the root saga, if this is a child saga.
        unannounced: Those of `beside` that can still cause an alert, if any.
        has_unchecked_writes: Whether the next run must check a model's success before it commits.
        repeats: For each failed step that an operator had called again, the step that replaced it.
    """

    steps: int = 0
    numbers: dict[str, int] = Field(default={})
    gone: dict[str, NumberRanges] = Field(default={})
    idle: dict[str, NumberRanges] = Field(default={})
    parts: dict[str, SagaCheckpoint] = Field(default={})
    beside: tuple[str, ...] = ()
    grades: tuple[Grade, ...] = ()
    under: ChildSagaPosition | None = None
    unannounced: UnannouncedCalls | None = None
    has_unchecked_writes: bool = False
    repeats: dict[str, str] = Field(default={}, exclude_if=lambda repeats: not repeats)

    def standing(self) -> Iterator[str]:
        """Yield the applied steps, including no-ops."""
        for name, count in self.numbers.items():
            gone = set(_expand_ranges(self.gone.get(name, ())))
            yield from (f"{name}#{number}" for number in range(1, count + 1) if number not in gone)
        for step, child in self.parts.items():
            yield from (f"{step}/{inner}" for inner in child.standing())

    def changes(self) -> set[str]:
        """Return the applied steps, excluding no-ops."""
        idle = {f"{name}#{number}" for name, ranges in self.idle.items() for number in _expand_ranges(ranges)}
        for step, child in self.parts.items():
            idle |= {f"{step}/{name}" for name in set(child.standing()) - child.changes()}
        return set(self.standing()) - idle

    @property
    def step_prefix(self) -> str:
        """What precedes these steps' names in the root saga."""
        return f"{self.under.step}/" if self.under else ""

    def without(self, step: str) -> SagaCheckpoint:
        """Return a checkpoint that no longer counts one of the applied steps."""
        for name, child in self.parts.items():
            if step.startswith(f"{name}/"):
                parts = {**self.parts, name: child.without(step.removeprefix(f"{name}/"))}
                return self.model_copy(update={"parts": parts})
        name, _, number = step.rpartition("#")
        gone = dict(self.gone)
        # The number may lie between two ranges, and ranges can only be appended to, so they are built again.
        numbers = {*_expand_ranges(gone.pop(name, ())), int(number)}
        _extend_ranges(gone, name, sorted(numbers))
        return self.model_copy(update={"gone": gone, "steps": self.steps - 1})

    def and_then(
        self,
        numbers: Mapping[str, int],
        records: Iterable[Record],
        parts: Mapping[str, SagaCheckpoint] | None = None,
        beside: Iterable[str] = (),
        grades: Iterable[Grade] = (),
        *,
        unannounced: UnannouncedCalls | None = None,
        repeats: Mapping[str, str] | None = None,
    ) -> SagaCheckpoint:
        """Return a checkpoint that also covers one more run, whose steps must all be settled.

        `records` and `parts` belong to that run; the other arguments are cumulative.
        """
        by_step = {record.step: record for record in records}
        gone = dict(self.gone)
        idle = dict(self.idle)
        for name, count in numbers.items():
            not_applied = list[int]()
            no_ops = list[int]()
            for number in range(self.numbers.get(name, 0) + 1, count + 1):
                record = by_step.get(f"{name}#{number}")
                if record is None or not record.stands:
                    not_applied.append(number)
                elif has_no_outstanding_effect(record):
                    no_ops.append(number)
            _extend_ranges(gone, name, not_applied)
            _extend_ranges(idle, name, no_ops)
        return SagaCheckpoint(
            steps=self.steps + len(by_step),
            numbers=dict(numbers),
            gone=gone,
            idle=idle,
            parts={**self.parts, **(parts or {})},
            beside=tuple(beside),
            grades=tuple(grades),
            under=self.under,
            unannounced=unannounced,
            repeats=dict(repeats or {}),
        )

    def payload(self) -> Payload:
        """Serialize the checkpoint as a header, or raise `SagaRefused` if it is too large."""
        return encode_header(self)


def encode_header(value: FrozenModel) -> Payload:
    """Serialize checkpoints as a header, or raise `SagaRefused` if they are too large."""
    data = value.model_dump_json(exclude_defaults=True).encode()
    if len(data) > _MAX_HEADER_BYTES:
        raise SagaRefused(
            f"the workflow can't continue as new: its saga checkpoint has {len(data)} bytes, and the limit is "
            f"{_MAX_HEADER_BYTES}. Use fewer distinct step names; steps with the same name are numbered automatically"
        )
    return Payload(metadata={"encoding": b"json/plain"}, data=data)


class BeginUnwindInput(SagaRef):
    """Starts an unwind.

    Attributes:
        expected: The steps that the workflow knows to be applied.
        unresolved: The steps that it last saw stuck or in doubt.
        reports_waivers: Whether the workflow also reports the waivers of other steps. An old input lacks it.
        reason: Why the saga is undone.
        notice: What operators are to be told, if anything.
        shared_notices: The alerts about undeclared calls, if the workflow's own block has caused the unwind.
        was_reset: Whether the run was reset. The result then has the `discarded_calls` without an undo that only the
            replaced runs made.
        can_stop: Whether the workflow learns from the result if a pivot forbids the unwind.
        pivot: The call to the pivot that the workflow knows of.
    """

    expected: SagaCheckpoint
    unresolved: list[str] = Field(default=[])
    reports_waivers: bool = False
    reason: UndoReason | None = None
    notice: Notice | None = None
    shared_notices: tuple[Notice, ...] = ()
    was_reset: bool = False
    can_stop: bool = False
    pivot: StepRef | None = None


def _expand_ranges(ranges: NumberRanges) -> Iterator[int]:
    for first, last in ranges:
        yield from range(first, last + 1)


def _extend_ranges(ranges_by_name: dict[str, NumberRanges], name: str, numbers: Iterable[int]) -> None:
    """Append ascending numbers, all greater than those already in the ranges."""
    ranges = list(ranges_by_name.get(name, ()))
    for number in numbers:
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1] = (ranges[-1][0], number)
        else:
            ranges.append((number, number))
    if ranges:
        ranges_by_name[name] = tuple(ranges)


class InterruptedSaga(FrozenModel):
    """A saga that the next run must undo, or seal if it `is_committed`. `on_failure` names its notifier activities."""

    checkpoint: SagaCheckpoint
    on_failure: tuple[str, ...] = ()
    is_committed: bool = False


class KeyedSagasHeader(FrozenModel):
    """The value of the header. Like a checkpoint, it contains no request data.

    Attributes:
        run_id: The run that wrote the header. Temporal also copies the header to retries of the next run.
        execution: The part of the saga IDs that separates cron runs and workflow retries.
        resumable: The sagas whose blocks continued as new, by escaped key.
        interrupted: The other sagas that had not ended, by escaped key.
        has_sealed_saga: Whether an earlier run has sealed the saga without a key, whose commit is not final yet.
        untracked_calls: That saga's calls without an undo, including those after its block.
        read_only_calls: The calls that it exempts.
    """

    run_id: str = ""
    execution: str = ""
    resumable: dict[str, SagaCheckpoint] = Field(default={})
    interrupted: dict[str, InterruptedSaga] = Field(default={})
    has_sealed_saga: bool = False
    untracked_calls: tuple[str, ...] = ()
    read_only_calls: tuple[str, ...] = ()


def make_untracked_header(saga: str, call: str) -> str:
    """Return the name of the header that records in the history that a saga has made a call without an undo.

    The name holds the information, because a codec may cover the value. Replay does not compare headers.
    """
    return f"rescind-untracked/{hashlib.sha256(saga.encode()).hexdigest()[:16]}/{call}"

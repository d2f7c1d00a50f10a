"""The steps of a saga that are not on this run's stack: those of earlier runs, and those of child sagas."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from pydantic import BaseModel, ConfigDict
from temporalio.api.common.v1 import Payload

from rescind.contract._errors import SagaRefused
from rescind.protocol._messages import SagaOrder
from rescind.protocol._step_record import Record, is_clean

HEADER = "rescind-saga"
"""The header of the continued run; Temporal does not encode headers by default, so nothing of a request is in it."""


LIMIT = 500_000
"""Bytes of the header at most: with the input it has to fit into one event of at most 2 MiB."""


Ranges = tuple[tuple[int, int], ...]
"""Numbers in order, as first and last of each run of them."""


class PlaceInRoot(BaseModel):
    """Where a child saga has its place in its root.

    Attributes:
        saga: The root saga.
        epoch: The root's epoch.
        step: The child's step, with those of the sagas around it: `trip#1/hotel#2`.
        seq: Its place in the order of the root.
        undoable_only: Whether the root takes only what can be undone.
    """

    model_config = ConfigDict(frozen=True)

    saga: str
    epoch: int
    step: str
    seq: tuple[int, ...]
    undoable_only: bool = False


class EarlierRuns(BaseModel):
    """The steps of the earlier runs: how many there were of each name, and which of them are exceptions.

    Its size does not depend on the number of steps, only on that of names and exceptions. All else is in
    the ledger, from which an unwinding takes it.

    Attributes:
        steps: Steps that were pushed on the stack, in all.
        numbers: How many numbers of each name were used; read-only steps use one, too.
        gone: Of those, the ones that do not stand: absent, undone, or read-only.
        idle: The ones that stand and have changed nothing.
        parts: The same of each child saga that has ended well, by its step.
        beside: What has run in the saga's block and has no undo, by the names of activities and workflows.
        under: Where the saga has its place, if it is a child of another.
    """

    model_config = ConfigDict(frozen=True)

    steps: int = 0
    numbers: dict[str, int] = {}
    gone: dict[str, Ranges] = {}
    idle: dict[str, Ranges] = {}
    parts: dict[str, EarlierRuns] = {}
    beside: tuple[str, ...] = ()
    under: PlaceInRoot | None = None

    def standing(self) -> Iterator[str]:
        """The steps that took effect and stand, those included that changed nothing."""
        for name, count in self.numbers.items():
            gone = set(_numbers(self.gone.get(name, ())))
            yield from (f"{name}#{number}" for number in range(1, count + 1) if number not in gone)
        for step, part in self.parts.items():
            yield from (f"{step}/{inner}" for inner in part.standing())

    def changes(self) -> set[str]:
        """The steps that stand and have changed something."""
        idle = {f"{name}#{number}" for name, ranges in self.idle.items() for number in _numbers(ranges)}
        inner = {f"{step}/{each}" for step, part in self.parts.items() for each in part.standing()}
        changing = {f"{step}/{each}" for step, part in self.parts.items() for each in part.changes()}
        return set(self.standing()) - idle - (inner - changing)

    def and_then(
        self,
        numbers: Mapping[str, int],
        records: Iterable[Record],
        parts: Mapping[str, EarlierRuns] | None = None,
        beside: Iterable[str] = (),
    ) -> EarlierRuns:
        """The same with the steps of one more run, which are settled.

        Args:
            numbers: How many numbers of each name have been used by now.
            records: The run's records.
            parts: What its child sagas have left standing, by their steps.
            beside: What has run beside them by now, and has no undo.
        """
        known = {record.step: record for record in records}
        gone, idle = dict(self.gone), dict(self.idle)
        for name, count in numbers.items():
            new = range(self.numbers.get(name, 0) + 1, count + 1)
            found = {number: known.get(f"{name}#{number}") for number in new}
            _extend(
                gone, name, (number for number, record in found.items() if not (record and record.stands))
            )
            _extend(
                idle,
                name,
                (n for n, record in found.items() if record and record.stands and is_clean(record)),
            )
        return EarlierRuns(
            steps=self.steps + len(known),
            numbers=dict(numbers),
            gone=gone,
            idle=idle,
            parts={**self.parts, **(parts or {})},
            beside=tuple(beside),
            under=self.under,
        )

    def payload(self) -> Payload:
        """The header.

        Raises:
            SagaRefused: It would not fit; nothing was handed on.
        """
        data = self.model_dump_json(exclude_defaults=True).encode()
        if len(data) > LIMIT:
            raise SagaRefused(
                f"the workflow can't continue as new: what it has to hand on of its saga has {len(data)} bytes, and at "
                f"most {LIMIT} fit. Give the steps fewer different names; their numbers tell them apart"
            )
        return Payload(metadata={"encoding": b"json/plain"}, data=data)


class SurveyOrder(SagaOrder):
    """Asks what stands of a saga when its unwinding begins; `expected` is what its workflow knows to stand."""

    expected: EarlierRuns


def _numbers(ranges: Ranges) -> Iterator[int]:
    for first, last in ranges:
        yield from range(first, last + 1)


def _extend(known: dict[str, Ranges], name: str, numbers: Iterable[int]) -> None:
    """Add numbers, in order, all above those that are known."""
    ranges = list(known.get(name, ()))
    for number in numbers:
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1] = (ranges[-1][0], number)
        else:
            ranges.append((number, number))
    if ranges:
        known[name] = tuple(ranges)

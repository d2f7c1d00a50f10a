"""Fault injection. The seed determines the affected steps, identically for every contestant."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import cached_property
from threading import Event, Lock, Thread
from typing import Any

from benchmarks.undo.scoring import Case, Change
from benchmarks.undo.steps import Task
from benchmarks.undo.vendor_state import No, Request, Snapshot, World


class Fault(StrEnum):
    """The fault of a run. Member names seed the random generator, so renaming one changes the results."""

    NOTHING = "no fault"
    REFUSED = "a step is rejected"
    REQUEST_LOST = "a request is lost"
    REPLY_LOST = "a reply is lost"
    LATE = "a call takes effect after a disconnect"
    SILENT = "all replies to a step are lost"
    UNDO_LOST = "the reply to an undo is lost"
    SAME = "another writer changes the same data"
    BESIDE = "another writer changes adjacent data"
    KILLED = "the worker is killed"
    CANCELLED = "the task is cancelled"
    TERMINATED = "the workflow is terminated"


STOPPED = (Fault.CANCELLED, Fault.TERMINATED)
"""Faults that stop the task during a call that has already taken effect."""

IN_DOUBT = (Fault.REQUEST_LOST, Fault.REPLY_LOST, Fault.LATE, Fault.SILENT, Fault.KILLED)
"""Faults that leave a call without a response. A retry may succeed, so some of these runs reject no later step."""


@dataclass(frozen=True)
class Run:
    """A task with one fault.

    Attributes:
        task: The task.
        fault: The fault to inject.
        fault_step: The index of the affected step.
        rejected_step: The index of the step that the vendor rejects, or the step count if there is none.
    """

    task: Task
    fault: Fault
    at: int
    refused: int

    @classmethod
    def drawn(cls, seed: int, task: Task, fault: Fault) -> Run:
        """Generate the scenario for this seed."""
        rng, steps = random.Random(f"{seed}/{task.name}/{fault.name}"), len(task.steps)
        if fault is Fault.REFUSED:
            at = rng.randrange(1, steps)
            return cls(task, fault, at, at)
        if fault is Fault.NOTHING or fault in STOPPED:
            return cls(task, fault, rng.randrange(steps), steps)
        at = rng.randrange(steps - 1)
        return cls(task, fault, at, rng.randrange(at + 1, steps + (fault in IN_DOUBT)))

    @cached_property
    def needs_a_person(self) -> frozenset[int]:
        """The steps that no system could resolve without an operator.

        These have an unknown outcome and no lookup, were overwritten by another writer, or are irreversible steps
        of a task that cannot complete.
        """
        steps, step = self.task.steps, self.task.steps[self.at]
        unresolvable = set[int]()
        if self.fault in IN_DOUBT and not step.offer.can_be_found:
            unresolvable |= set() if step.offer.keys and self.fault is not Fault.SILENT else {self.at}
        if self.fault is Fault.SAME and step.verb != "add":
            unresolvable |= {self.at}
        if self.refused == len(steps) and self.fault not in STOPPED and not unresolvable:
            return frozenset()
        acted = range(self.at + 1 if self.fault in STOPPED else self.refused)
        return frozenset(unresolvable | {index for index in acted if steps[index].offer.back == "never"})


UNDO, LOOK = -1, -2
"""Pseudo step indexes for writes and reads that are not steps of the task."""

LATE_EFFECT_SECONDS = 1.8
"""The delay of a late effect. `vendors.yaml` guarantees less than two seconds."""


class Cut(Exception):
    """Raised to close the connection without a response."""


class Trouble:
    """Wraps a run's vendor state and injects its fault.

    Attributes:
        is_waiting: Set once a call has taken effect and its response is held until `release_response`.
    """

    def __init__(self, run: Run) -> None:
        self.run, self.world = run, World()
        self.before = self.world.snapshot()
        self.is_waiting, self._released = Event(), Event()
        self._lock, self._attempts, self._in_flight = Lock(), Counter[int](), 0
        self._external_change = Change()

    def answer(self, request: Request) -> dict[str, Any]:
        """Return the vendor's response.

        Raises:
            VendorError: The vendor rejects the call.
            DropConnection: The call gets no response.
        """
        other = LOOK if request.method == "GET" else UNDO
        index = next((n for n, step in enumerate(self.run.task.steps) if request.is_for(step)), other)
        with self._counted(index) as attempt:
            self._before(index, attempt)
            if index == self.run.at and attempt == 1 and self.run.fault is Fault.LATE:
                self._act_late(request)
                raise Cut
            response = self.world.answer(request)
            self._after(index, attempt)
            return response

    def let_go(self) -> None:
        """Release the held response."""
        self._released.set()

    def settled(self, timeout: float) -> Snapshot:
        """Wait up to `timeout` seconds for in-flight calls, then return a snapshot."""
        self._released.set()
        deadline = time.monotonic() + timeout
        while self._in_flight and time.monotonic() < deadline:
            time.sleep(0.01)
        return self.world.snapshot()

    def case(self) -> Case:
        """Return the facts needed to score this run."""
        reference, changes = World(), list[Change]()
        for step in self.run.task.steps:
            before = reference.snapshot()
            reference.do(step)
            changes.append(Change.between(before, reference.snapshot()))
        return Case(self.before, tuple(changes), self._external_change, self.run.needs_a_person)

    def _act_late(self, request: Request) -> None:
        def act() -> None:
            time.sleep(LATE_EFFECT_SECONDS)
            self.world.answer(request)
            with self._lock:
                self._in_flight -= 1

        with self._lock:
            self._in_flight += 1
        Thread(target=act).start()

    @contextmanager
    def _counted(self, index: int) -> Generator[int]:
        with self._lock:
            self._in_flight += 1
            self._attempts[index] += 1
            attempt = self._attempts[index]
        try:
            yield attempt
        finally:
            with self._lock:
                self._in_flight -= 1

    def _before(self, index: int, attempt: int) -> None:
        run = self.run
        if index == run.refused:
            if attempt == 1 and run.fault in (Fault.SAME, Fault.BESIDE):
                self._colleague()
            raise No(422, "refused")
        if index == run.at and attempt == 1 and run.fault is Fault.REQUEST_LOST:
            raise Cut

    def _after(self, index: int, attempt: int) -> None:
        fault = self.run.fault
        if index == UNDO and attempt == 1 and fault is Fault.UNDO_LOST:
            raise Cut
        if index != self.run.at:
            return
        if fault is Fault.SILENT or (attempt == 1 and fault is Fault.REPLY_LOST):
            raise Cut
        if attempt == 1 and fault in (*STOPPED, Fault.KILLED):
            self.is_waiting.set()
            self._released.wait(60)

    def _colleague(self) -> None:
        """Simulate another writer that changes the step's data or adjacent data."""
        step, is_same = self.run.task.steps[self.run.at], self.run.fault is Fault.SAME
        before = self.world.snapshot()
        with self.world.lock:
            records = self.world.records[step.where]
            target = next(
                (
                    candidate
                    for n, candidate in records.items()
                    if n == step.record or candidate.made == step.what
                ),
                None,
            )
            if target is None:
                return  # the step was not applied
            if step.verb == "add":
                record = (
                    target
                    if is_same
                    else next(candidate for candidate in records.values() if candidate is not target)
                )
                record.write({name: int(record.values[name]) + 7 for name in step.what})
            elif is_same or step.verb == "change":
                name = next(name for name in target.values if (name in step.what) is is_same)
                target.write({name: "as a colleague wants it"})
            else:
                self.world.do(replace(step, what={**step.what, "by": "a colleague"}))
        self._external_change = Change.between(before, self.world.snapshot())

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

from benchmarks.undo.scoring import Expectation, StateChange
from benchmarks.undo.steps import Task
from benchmarks.undo.vendor_state import Request, Snapshot, VendorError, VendorState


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


STOP_FAULTS = (Fault.CANCELLED, Fault.TERMINATED)
"""Faults that stop the task during a call that has already taken effect."""

IN_DOUBT_FAULTS = (Fault.REQUEST_LOST, Fault.REPLY_LOST, Fault.LATE, Fault.SILENT, Fault.KILLED)
"""Faults that leave a call without a response. A retry may succeed, so some of these runs reject no later step."""


@dataclass(frozen=True)
class Scenario:
    """A task with one fault.

    Attributes:
        task: The task.
        fault: The fault to inject.
        fault_step: The index of the affected step.
        rejected_step: The index of the step that the vendor rejects, or the step count if there is none.
    """

    task: Task
    fault: Fault
    fault_step: int
    rejected_step: int

    @classmethod
    def from_seed(cls, seed: int, task: Task, fault: Fault) -> Scenario:
        """Generate the scenario for this seed."""
        rng, steps = random.Random(f"{seed}/{task.name}/{fault.name}"), len(task.steps)
        if fault is Fault.REFUSED:
            at = rng.randrange(1, steps)
            return cls(task, fault, at, at)
        if fault is Fault.NOTHING or fault in STOP_FAULTS:
            return cls(task, fault, rng.randrange(steps), steps)
        at = rng.randrange(steps - 1)
        return cls(task, fault, at, rng.randrange(at + 1, steps + (fault in IN_DOUBT_FAULTS)))

    @cached_property
    def operator_steps(self) -> frozenset[int]:
        """The steps that no system could resolve without an operator.

        These have an unknown outcome and no lookup, were overwritten by another writer, or are irreversible steps
        of a task that cannot complete.
        """
        steps, step = self.task.steps, self.task.steps[self.fault_step]
        unresolvable = set[int]()
        if self.fault in IN_DOUBT_FAULTS and not step.offer.has_lookup:
            unresolvable |= set() if step.offer.keys and self.fault is not Fault.SILENT else {self.fault_step}
        if self.fault is Fault.SAME and step.verb != "add":
            unresolvable |= {self.fault_step}
        if self.rejected_step == len(steps) and self.fault not in STOP_FAULTS and not unresolvable:
            return frozenset()
        acted = range(self.fault_step + 1 if self.fault in STOP_FAULTS else self.rejected_step)
        return frozenset(unresolvable | {index for index in acted if steps[index].offer.back == "never"})


UNDO_CALL_INDEX, READ_CALL_INDEX = -1, -2
"""Pseudo step indexes for writes and reads that are not steps of the task."""

LATE_EFFECT_SECONDS = 1.8
"""The delay of a late effect. `vendors.yaml` guarantees less than two seconds."""


class DropConnection(Exception):
    """Raised to close the connection without a response."""


class FaultInjector:
    """Wraps a run's vendor state and injects its fault.

    Attributes:
        is_waiting: Set once a call has taken effect and its response is held until `release_response`.
    """

    def __init__(self, run: Scenario) -> None:
        self.run, self.world = run, VendorState()
        self.before = self.world.snapshot()
        self.is_waiting, self._released = Event(), Event()
        self._lock, self._attempts, self._in_flight = Lock(), Counter[int](), 0
        self._external_change = StateChange()

    def handle_request(self, request: Request) -> dict[str, Any]:
        """Return the vendor's response.

        Raises:
            VendorError: The vendor rejects the call.
            DropConnection: The call gets no response.
        """
        other = READ_CALL_INDEX if request.method == "GET" else UNDO_CALL_INDEX
        index = next((n for n, step in enumerate(self.run.task.steps) if request.matches_step(step)), other)
        with self._track_call(index) as attempt:
            self._inject_before(index, attempt)
            if index == self.run.fault_step and attempt == 1 and self.run.fault is Fault.LATE:
                self._apply_late(request)
                raise DropConnection
            response = self.world.handle_request(request)
            self._inject_after(index, attempt)
            return response

    def release_response(self) -> None:
        """Release the held response."""
        self._released.set()

    def snapshot_when_idle(self, timeout: float) -> Snapshot:
        """Wait up to `timeout` seconds for in-flight calls, then return a snapshot."""
        self._released.set()
        deadline = time.monotonic() + timeout
        while self._in_flight and time.monotonic() < deadline:
            time.sleep(0.01)
        return self.world.snapshot()

    def build_expectation(self) -> Expectation:
        """Return the facts needed to score this run."""
        reference, changes = VendorState(), list[StateChange]()
        for step in self.run.task.steps:
            before = reference.snapshot()
            reference.apply_step(step)
            changes.append(StateChange.between(before, reference.snapshot()))
        return Expectation(self.before, tuple(changes), self._external_change, self.run.operator_steps)

    def _apply_late(self, request: Request) -> None:
        def act() -> None:
            time.sleep(LATE_EFFECT_SECONDS)
            self.world.handle_request(request)
            with self._lock:
                self._in_flight -= 1

        with self._lock:
            self._in_flight += 1
        Thread(target=act).start()

    @contextmanager
    def _track_call(self, index: int) -> Generator[int]:
        with self._lock:
            self._in_flight += 1
            self._attempts[index] += 1
            attempt = self._attempts[index]
        try:
            yield attempt
        finally:
            with self._lock:
                self._in_flight -= 1

    def _inject_before(self, index: int, attempt: int) -> None:
        run = self.run
        if index == run.rejected_step:
            if attempt == 1 and run.fault in (Fault.SAME, Fault.BESIDE):
                self._apply_external_change()
            raise VendorError(422, "refused")
        if index == run.fault_step and attempt == 1 and run.fault is Fault.REQUEST_LOST:
            raise DropConnection

    def _inject_after(self, index: int, attempt: int) -> None:
        fault = self.run.fault
        if index == UNDO_CALL_INDEX and attempt == 1 and fault is Fault.UNDO_LOST:
            raise DropConnection
        if index != self.run.fault_step:
            return
        if fault is Fault.SILENT or (attempt == 1 and fault is Fault.REPLY_LOST):
            raise DropConnection
        if attempt == 1 and fault in (*STOP_FAULTS, Fault.KILLED):
            self.is_waiting.set()
            self._released.wait(60)

    def _apply_external_change(self) -> None:
        """Simulate another writer that changes the step's data or adjacent data."""
        step, is_same = self.run.task.steps[self.run.fault_step], self.run.fault is Fault.SAME
        before = self.world.snapshot()
        with self.world.lock:
            records = self.world.records[step.where]
            target = next(
                (
                    candidate
                    for n, candidate in records.items()
                    if n == step.record or candidate.created_with == step.what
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
                self.world.apply_step(replace(step, what={**step.what, "by": "a colleague"}))
        self._external_change = StateChange.between(before, self.world.snapshot())

"""Injects a scenario's fault into the vendors' responses."""

import time
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import replace
from threading import Event, Lock
from typing import Any, NoReturn

from benchmarks.undo.contestant import CALL_TIMEOUT_SECONDS
from benchmarks.undo.scenarios import KILL_FAULTS, SECOND_EXECUTION_FAULTS, STOP_FAULTS, Fault, Scenario
from benchmarks.undo.scoring import (
    Expectation,
    Judgement,
    ReportedOutcome,
    StateChange,
    Verdict,
    score_run,
    score_two_executions,
)
from benchmarks.undo.vendor_state import Request, Snapshot, VendorError, VendorState

HOLDING_FAULTS = (*STOP_FAULTS, *KILL_FAULTS, Fault.CONCURRENT)
"""Faults for which the vendor applies the affected step and withholds the response until the runner has acted."""

UNDO_CALL_INDEX, READ_CALL_INDEX = -1, -2
"""Pseudo step indexes for writes and reads that are not steps of the task."""

LATE_EFFECT_SECONDS = 1.8
"""The delay of a late effect. `vendors.yaml` guarantees less than two seconds."""


class DropConnection(Exception):
    """Raised to close the connection without a response."""


class FaultInjector:
    """Wraps a run's vendor state and injects its fault.

    Attributes:
        is_reached: Set once the execution has met the fault. The runner may then act.
        is_overtaken: Set once the second execution has applied the affected step.
        was_held_too_long: The caller timed out before the runner acted, so the run did not test its fault.
    """

    def __init__(self, run: Scenario) -> None:
        self.run, self.world = run, VendorState()
        self.before = self.world.snapshot()
        self.is_reached, self.is_overtaken, self._released = Event(), Event(), Event()
        self.was_held_too_long = False
        self._lock, self._attempts, self._in_flight = Lock(), Counter[int](), 0
        self._external_change = StateChange()
        self._late_call: tuple[float, Request] | None = None

    def handle_request(self, request: Request) -> dict[str, Any]:
        """Return the vendor's response to the first execution.

        Raises:
            VendorError: The vendor rejects the call.
            DropConnection: The call gets no response.
        """
        other = READ_CALL_INDEX if request.method == "GET" else UNDO_CALL_INDEX
        index = next((n for n, step in enumerate(self.run.task.steps) if request.matches_step(step)), other)
        with self._track_call(index) as attempt:
            self._apply_late_call()
            self._inject_before(request, index, attempt)
            if index == self.run.fault_step and attempt == 1 and self.run.fault is Fault.LATE:
                self._late_call = (time.monotonic() + LATE_EFFECT_SECONDS, request)
                self._inject(DropConnection())
            response = self.world.handle_request(request)
            self._inject_after(index, attempt)
            return response

    def handle_second_request(self, request: Request) -> dict[str, Any]:
        """Return the vendor's response to the second execution, which meets no fault."""
        response = self.world.handle_request(request)
        if request.matches_step(self.run.task.steps[self.run.fault_step]):
            self.is_overtaken.set()
        return response

    def release_response(self) -> None:
        """Release the held response."""
        self._released.set()

    def snapshot_when_idle(self, timeout: float) -> Snapshot:
        """Wait up to `timeout` seconds for in-flight calls, then return a snapshot."""
        self._released.set()
        deadline = time.monotonic() + timeout
        while (self._in_flight or self._late_call) and time.monotonic() < deadline:
            time.sleep(0.01)
            self._apply_late_call()
        return self.world.snapshot()

    def score(
        self, after: Snapshot, first: ReportedOutcome | None, second: ReportedOutcome | None = None
    ) -> Judgement:
        """Score the final state against the reported outcomes. None means that an execution did not finish."""
        run, reference, changes = self.run, VendorState(), list[StateChange]()
        for step in run.task.steps:
            before = reference.snapshot()
            reference.apply_step(step)
            changes.append(StateChange.between(before, reference.snapshot()))
        case = Expectation(
            self.before,
            tuple(changes),
            self._external_change,
            run.operator_steps,
            can_complete=run.can_complete,
            must_stop=run.must_stop,
            blind_steps=frozenset(n for n, step in enumerate(run.task.steps) if not step.offer.has_lookup),
        )
        if run.fault in SECOND_EXECUTION_FAULTS:
            judgement = score_two_executions(case, after, first, second, reference.snapshot())
        else:
            judgement = score_run(case, after, first)
        if run.fault is Fault.NOTHING or self.is_reached.is_set() or judgement.verdict.is_wrong:
            return judgement
        return Judgement(Verdict.FAULT_NOT_REACHED, first.message if first else "")

    def _apply_late_call(self) -> None:
        """Apply the late call if it is due. A timer could fire after the vendors' bound on a busy machine."""
        with self._lock:
            if self._late_call and self._late_call[0] <= time.monotonic():
                self.world.handle_request(self._late_call[1])
                self._late_call = None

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

    def _inject_before(self, request: Request, index: int, attempt: int) -> None:
        run = self.run
        if index == run.rejected_step:
            if attempt == 1 and run.fault in (Fault.SAME, Fault.BESIDE):
                self._apply_external_change()
            if run.fault in (Fault.REFUSED, Fault.RESTARTED):
                self.is_reached.set()
            raise VendorError(422, "refused")
        if index == UNDO_CALL_INDEX and run.fault is Fault.UNDO_FAILS and self._targets_fault_step(request):
            self._inject(VendorError(503, "unavailable"))
        if index == run.fault_step and attempt == 1 and run.fault is Fault.REQUEST_LOST:
            self._inject(DropConnection())

    def _inject_after(self, index: int, attempt: int) -> None:
        fault = self.run.fault
        if index == UNDO_CALL_INDEX and attempt == 1 and fault is Fault.UNDO_LOST:
            self._inject(DropConnection())
        if index != self.run.fault_step:
            return
        if fault is Fault.SILENT or (attempt == 1 and fault is Fault.REPLY_LOST):
            self._inject(DropConnection())
        if attempt == 1 and fault in HOLDING_FAULTS:
            self.is_reached.set()
            self.was_held_too_long = not self._released.wait(CALL_TIMEOUT_SECONDS)

    def _inject(self, error: Exception) -> NoReturn:
        self.is_reached.set()
        raise error

    def _targets_fault_step(self, request: Request) -> bool:
        step = self.run.task.steps[self.run.fault_step]
        record = self.world.records[step.where].get(request.record) if request.where == step.where else None
        return record is not None and (request.record == step.record or record.created_with == step.what)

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
        self.is_reached.set()
        self._external_change = StateChange.between(before, self.world.snapshot())

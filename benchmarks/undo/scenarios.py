"""The faults, and the steps at which they strike. The seed chooses the steps, identically for every contestant."""

import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property

from benchmarks.undo.steps import Step, Task


class Fault(StrEnum):
    """The fault of a run. Member names seed the random generator, so renaming one changes the results."""

    NOTHING = "no fault"
    REFUSED = "a step is rejected"
    REQUEST_LOST = "a request is lost"
    REPLY_LOST = "a response is lost"
    LATE = "a call takes effect after a disconnect"
    SILENT = "all responses to a step are lost"
    UNDO_LOST = "a compensation's response is lost"
    UNDO_FAILS = "a compensation keeps failing"
    SAME = "another writer changes the same data"
    BESIDE = "another writer changes adjacent data"
    CONCURRENT = "a concurrent saga uses the same resource"
    RESTARTED = "the ID is started again after a rejection"
    KILLED = "the worker is killed"
    KILLED_KEYLESS = "the worker is killed in a step without key or lookup"
    CANCELLED = "the task is cancelled"
    TERMINATED = "the workflow is terminated"
    TERMINATED_RESTARTED = "it is terminated and its ID is started again"


KILL_FAULTS = (Fault.KILLED, Fault.KILLED_KEYLESS)

TERMINATION_FAULTS = (Fault.TERMINATED, Fault.TERMINATED_RESTARTED)

STOP_FAULTS = (Fault.CANCELLED, *TERMINATION_FAULTS)
"""Faults that stop the task during a call that has already taken effect."""

IN_DOUBT_FAULTS = (Fault.REQUEST_LOST, Fault.REPLY_LOST, Fault.LATE, Fault.SILENT, *KILL_FAULTS)
"""Faults that leave a call without a response. A retry may succeed, so some of these runs reject no later step."""

SECOND_EXECUTION_FAULTS = (Fault.CONCURRENT, Fault.RESTARTED, Fault.TERMINATED_RESTARTED)
"""Faults that start the task a second time. The first execution stops before any irreversible step."""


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

    @cached_property
    def operator_steps(self) -> frozenset[int]:
        """The steps that no system could resolve without an operator.

        These have an unknown outcome and no lookup, were overwritten by another writer, have a compensation that
        never succeeds, or are irreversible steps of a task that cannot complete.
        """
        steps, step = self.task.steps, self.task.steps[self.fault_step]
        is_resolvable = step.offer.has_lookup or (step.offer.keys and self.fault is not Fault.SILENT)
        is_stuck = (
            (self.fault in IN_DOUBT_FAULTS and not is_resolvable)
            or (self.fault is Fault.SAME and step.verb != "add")
            or self.fault is Fault.UNDO_FAILS
        )
        if self.rejected_step == len(steps) and self.fault not in STOP_FAULTS and not is_stuck:
            return frozenset()
        acted = range(self.fault_step + 1 if self.fault in STOP_FAULTS else self.rejected_step)
        irreversible = {index for index in acted if not _is_reversible(steps[index])}
        return frozenset(irreversible | {self.fault_step} if is_stuck else irreversible)

    @property
    def must_stop(self) -> bool:
        """Whether completing would ignore a stop request. During a final irreversible step, it comes too late."""
        is_too_late = self.fault_step == len(self.task.steps) - 1 and not _is_reversible(self.task.steps[-1])
        return self.fault in STOP_FAULTS and not is_too_late

    @property
    def can_complete(self) -> bool:
        """Whether a system could safely apply every step."""
        is_unopposed = self.rejected_step == len(self.task.steps) and self.fault not in STOP_FAULTS
        return is_unopposed and not self.operator_steps


def draw_scenarios(tasks: Iterable[Task], faults: Sequence[Fault], seeds: Sequence[int]) -> list[Scenario]:
    """Return the distinct scenarios that the seeds choose. A task without a suitable step skips a fault."""
    scenarios = list[Scenario]()
    for task in tasks:
        for fault in faults:
            drawn = {
                position
                for seed in seeds
                for position in _draw_positions(
                    random.Random(f"{seed}/{task.name}/{fault.name}"), task, fault
                )
            }
            scenarios += [Scenario(task, fault, *position) for position in sorted(drawn)]
    return scenarios


def _draw_positions(rng: random.Random, task: Task, fault: Fault) -> list[tuple[int, int]]:
    """Return pairs of affected step and rejected step: one at random, or all for the few keyless steps."""
    count = len(task.steps)
    candidates = [at for at in range(count) if _can_strike(fault, task.steps, at)]
    if fault is Fault.KILLED_KEYLESS or not candidates:
        return [(at, count) for at in candidates]
    at = rng.choice(candidates)
    if fault in (Fault.REFUSED, Fault.RESTARTED):
        return [(at, at)]
    if fault is Fault.NOTHING or fault in STOP_FAULTS:
        return [(at, count)]
    later = range(at + 1, count + (fault in IN_DOUBT_FAULTS))
    if fault is Fault.CONCURRENT:
        return [(at, rng.choice([n for n in later if all(map(_is_reversible, task.steps[:n]))]))]
    return [(at, rng.choice(later))]


def _can_strike(fault: Fault, steps: Sequence[Step], at: int) -> bool:
    step, is_last = steps[at], at == len(steps) - 1
    follows_reversible_steps = all(map(_is_reversible, steps[:at]))
    conditions = {
        Fault.NOTHING: at == 0,
        Fault.REFUSED: at > 0,
        Fault.UNDO_LOST: not is_last and _is_reversible(step),
        Fault.UNDO_FAILS: not is_last and _is_reversible(step),
        # Only overwritten values can be lost. New records and counters commute.
        Fault.CONCURRENT: not is_last and step.verb == "change" and follows_reversible_steps,
        Fault.RESTARTED: at > 0 and follows_reversible_steps,
        Fault.KILLED_KEYLESS: not (step.offer.keys or step.offer.has_lookup),
        Fault.CANCELLED: True,
        Fault.TERMINATED: True,
        Fault.TERMINATED_RESTARTED: _is_reversible(step) and follows_reversible_steps,
    }
    return conditions.get(fault, not is_last)


def _is_reversible(step: Step) -> bool:
    return step.offer.back != "never"

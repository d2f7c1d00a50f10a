"""Classifies a faulted run by comparing it with the baseline."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

from temporalio.client import WorkflowExecutionStatus

from rescind.testing.saga._faults import Fault, Step
from rescind.testing.saga._results import Found, Point
from rescind.testing.saga._runner import Tried

_GOES_ON = frozenset({Fault.LOST_ONCE, Fault.LOST, Fault.KILLED})
"""A saga can continue after these faults, so a failure in another step makes the run inconclusive."""


@dataclass(frozen=True, slots=True)
class Judge:
    """Decides whether a faulted run passed.

    Args:
        baseline: A run without faults.
        varies: Whether effects differ between baseline runs. If so, only their number is compared.
        is_reported: Returns whether the application itself reported a run's remaining effects.
    """

    calm: Tried
    varies: bool
    told: Callable[[Point], bool] | None

    def point(self, result: Tried) -> Point:
        """Return the verdict for one run."""
        steps, plan = self.calm.run.steps, result.run.plan
        last = next(reversed(plan), None)
        verdict, details = self._found(result)
        point = Point(
            step=self._name(result, last) if last else "",
            fault=plan[last] if last else Fault.REGRETTED,
            after=next((steps[step] for step in plan if step is not last), ""),
            ended=result.end.words,
            left=result.left,
            seconds=result.seconds,
            found=verdict,
            why=details,
        )
        reported = (
            self.told and verdict in (Found.SILENT, Found.DIFFERENT, Found.RUNNING) and self.told(point)
        )
        return replace(point, found=Found.TOLD) if reported else point

    def _found(self, result: Tried) -> tuple[Found, str]:
        run, end = result.run, result.end
        if missed := [self._name(result, step) for step in run.plan if step not in run.reached]:
            return Found.UNREACHED, "; ".join([f"{', '.join(missed)} was not called", *run.failures.values()])
        if others := self._failed_by_themselves(result):
            return Found.OTHER, others
        if end.status is WorkflowExecutionStatus.RUNNING:
            return Found.RUNNING, "; ".join(run.failures.values())
        if not result.left:
            return Found.CLEAN, f"the report names {', '.join(end.left)}" if end.left else ""
        if end.status is WorkflowExecutionStatus.COMPLETED and not (end.undone_after_commit or end.is_undone):
            return self._compared(result)
        return (Found.TOLD if all(end.names(change.whose) for change in result.left) else Found.SILENT), ""

    def _failed_by_themselves(self, result: Tried) -> str:
        """Describe the steps that failed without an injected fault, if the faulted step itself recovered."""
        plan, failures = result.run.plan, result.run.failures
        if failures.keys() & plan.keys() or not set(plan.values()) <= _GOES_ON:
            return ""
        return "; ".join(message for step, message in failures.items() if step in self.calm.run.steps)

    def _compared(self, result: Tried) -> tuple[Found, str]:
        actual, expected = (Counter(change.what for change in run.left) for run in (result, self.calm))
        details = [f"missing: {change}" for change in (expected - actual).elements()]
        details += [f"unexpected: {change}" for change in (actual - expected).elements()]
        if self.varies:
            surplus = actual.total() - expected.total()
            details = [f"{abs(surplus)} {'more' if surplus > 0 else 'fewer'} than the baseline"] * bool(
                surplus
            )
        return (Found.DIFFERENT if details else Found.DONE), "; ".join(details)

    def _name(self, result: Tried, step: Step) -> str:
        return result.run.steps.get(step) or self.calm.run.steps.get(step) or step.activity

"""Classifies a faulted run by comparing it with the baseline."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

from temporalio.client import WorkflowExecutionStatus

from rescind.testing.saga._faults import ActivityKey, Fault
from rescind.testing.saga._results import Point, RunVerdict
from rescind.testing.saga._runner import RunResult

_RECOVERABLE_FAULTS = frozenset({Fault.LOST_ONCE, Fault.LOST, Fault.KILLED})
"""A saga can continue after these faults, so a failure in another step makes the run inconclusive."""


@dataclass(frozen=True, slots=True)
class FaultRunEvaluator:
    """Decides whether a faulted run passed.

    Args:
        baseline: A run without faults.
        varies: Whether effects differ between baseline runs. If so, only their number is compared.
        is_reported: Returns whether the application itself reported a run's remaining effects.
    """

    baseline: RunResult
    varies: bool
    is_reported: Callable[[Point], bool] | None

    def evaluate_run(self, result: RunResult) -> Point:
        """Return the verdict for one run."""
        steps, plan = self.baseline.injector.steps, result.injector.plan
        last = next(reversed(plan), None)
        verdict, details = self._classify_run(result)
        point = Point(
            step=self._get_step_name(result, last) if last else "",
            fault=plan[last] if last else Fault.REGRETTED,
            after=next((steps[step] for step in plan if step is not last), ""),
            ended=result.outcome.summary,
            left=result.changes,
            seconds=result.seconds,
            found=verdict,
            why=details,
        )
        reported = (
            self.is_reported
            and verdict in (RunVerdict.SILENT, RunVerdict.DIFFERENT, RunVerdict.RUNNING)
            and self.is_reported(point)
        )
        return replace(point, found=RunVerdict.TOLD) if reported else point

    def _classify_run(self, result: RunResult) -> tuple[RunVerdict, str]:
        run, end = result.injector, result.outcome
        if missed := [self._get_step_name(result, step) for step in run.plan if step not in run.reached]:
            reason = f"{', '.join(missed)} was not called"
            return RunVerdict.UNREACHED, "; ".join([reason, *run.failures.values()])
        if others := self._describe_unrelated_failures(result):
            return RunVerdict.OTHER, others
        if end.status is WorkflowExecutionStatus.RUNNING:
            return RunVerdict.RUNNING, "; ".join(run.failures.values())
        if not result.changes:
            note = f"the report names {', '.join(end.remaining_steps)}" if end.remaining_steps else ""
            return RunVerdict.CLEAN, note
        if end.status is WorkflowExecutionStatus.COMPLETED and not (end.undone_after_commit or end.is_undone):
            return self._compare_with_baseline(result)
        all_reported = all(end.reports_any_step(change.whose) for change in result.changes)
        return (RunVerdict.TOLD if all_reported else RunVerdict.SILENT), ""

    def _describe_unrelated_failures(self, result: RunResult) -> str:
        """Describe the steps that failed without an injected fault, if the faulted step itself recovered."""
        plan, failures = result.injector.plan, result.injector.failures
        if failures.keys() & plan.keys() or not set(plan.values()) <= _RECOVERABLE_FAULTS:
            return ""
        baseline_steps = self.baseline.injector.steps
        return "; ".join(message for step, message in failures.items() if step in baseline_steps)

    def _compare_with_baseline(self, result: RunResult) -> tuple[RunVerdict, str]:
        actual, expected = (Counter(change.what for change in run.changes) for run in (result, self.baseline))
        details = [f"missing: {change}" for change in (expected - actual).elements()]
        details += [f"unexpected: {change}" for change in (actual - expected).elements()]
        if self.varies:
            surplus = actual.total() - expected.total()
            direction = "more" if surplus > 0 else "fewer"
            details = [f"{abs(surplus)} {direction} than the baseline"] if surplus else []
        return (RunVerdict.DIFFERENT if details else RunVerdict.DONE), "; ".join(details)

    def _get_step_name(self, result: RunResult, step: ActivityKey) -> str:
        return result.injector.steps.get(step) or self.baseline.injector.steps.get(step) or step.activity

"""Judges what a run with trouble has left, beside what the run without any has made."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

from temporalio.client import WorkflowExecutionStatus

from rescind.testing.saga._faults import Fault, Step
from rescind.testing.saga._results import Found, Point
from rescind.testing.saga._runner import Tried

_GOES_ON = frozenset({Fault.LOST_ONCE, Fault.LOST, Fault.KILLED})
"""After these the saga goes on, so that another step that fails shows something else."""


@dataclass(frozen=True, slots=True)
class Judge:
    """Knows what the workflow does without trouble.

    Args:
        calm: A run without trouble.
        varies: Whether another one has left other words in the world: then it counts only how much there is.
        told: Whether the application itself tells people what a point has left.
    """

    calm: Tried
    varies: bool
    told: Callable[[Point], bool] | None

    def point(self, tried: Tried) -> Point:
        """What a run has shown."""
        steps, plan = self.calm.run.steps, tried.run.plan
        last = next(reversed(plan), None)
        found, why = self._found(tried)
        point = Point(
            step=self._name(tried, last) if last else "",
            fault=plan[last] if last else Fault.REGRETTED,
            after=next((steps[each] for each in plan if each is not last), ""),
            ended=tried.end.words,
            left=tried.left,
            seconds=tried.seconds,
            found=found,
            why=why,
        )
        speaks = self.told and found in (Found.SILENT, Found.DIFFERENT, Found.RUNNING) and self.told(point)
        return replace(point, found=Found.TOLD) if speaks else point

    def _found(self, tried: Tried) -> tuple[Found, str]:
        run, end = tried.run, tried.end
        if missed := [self._name(tried, step) for step in run.plan if step not in run.reached]:
            return Found.UNREACHED, "; ".join([f"{', '.join(missed)} was not called", *run.failures.values()])
        if others := self._failed_by_themselves(tried):
            return Found.OTHER, others
        if end.status is WorkflowExecutionStatus.RUNNING:
            return Found.RUNNING, "; ".join(run.failures.values())
        if not tried.left:
            return Found.CLEAN, f"the report names {', '.join(end.left)}" if end.left else ""
        if end.status is WorkflowExecutionStatus.COMPLETED and not (end.regretted or end.is_undone):
            return self._compared(tried)
        return (Found.TOLD if all(end.names(each.whose) for each in tried.left) else Found.SILENT), ""

    def _failed_by_themselves(self, tried: Tried) -> str:
        """The steps that have failed though nothing was planted there, and the planted trouble was got over."""
        plan, failures = tried.run.plan, tried.run.failures
        if failures.keys() & plan.keys() or not set(plan.values()) <= _GOES_ON:
            return ""
        return "; ".join(words for step, words in failures.items() if step in self.calm.run.steps)

    def _compared(self, tried: Tried) -> tuple[Found, str]:
        made, usual = (Counter(each.what for each in run.left) for run in (tried, self.calm))
        why = [f"missing: {each}" for each in (usual - made).elements()]
        why += [f"too much: {each}" for each in (made - usual).elements()]
        if self.varies:
            more = made.total() - usual.total()
            why = [f"{abs(more)} {'more' if more > 0 else 'fewer'} than without trouble"] * bool(more)
        return (Found.DIFFERENT if why else Found.DONE), "; ".join(why)

    def _name(self, tried: Tried, step: Step) -> str:
        return tried.run.steps.get(step) or self.calm.run.steps.get(step) or step.activity

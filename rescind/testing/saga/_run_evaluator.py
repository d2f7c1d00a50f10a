"""Classifies a faulted run by comparing it with the successful paths."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from temporalio.client import WorkflowExecutionStatus

from rescind.testing import _advice
from rescind.testing.saga._expected_state import ExpectedState, StateDifference
from rescind.testing.saga._faults import UNDO_PREFIX, ActivityKey, Fault
from rescind.testing.saga._pivot import iter_pivots
from rescind.testing.saga._repetition import judge_repetition
from rescind.testing.saga._results import TIMEOUT_ADVICE, Point, RemainingChange, RunVerdict, format_changes
from rescind.testing.saga._runner import RunResult
from rescind.testing.saga._snapshot_diff import NUMBER

_RECOVERABLE_FAULTS = frozenset({Fault.LOST_ONCE, Fault.LOST, Fault.KILLED, Fault.LOOKUP_LAGS})
"""A saga can continue after these faults, so a failure in another step makes the run inconclusive."""


def find_change_causes(runs: Iterable[RunResult]) -> dict[str, set[str]]:
    """Return the steps that were running every time a change appeared, which tells concurrent steps apart."""
    causes: dict[str, set[str]] = {}
    for run in runs:
        for change, steps in run.injector.steps_by_change.items():
            if steps and not run.repeats:
                causes.setdefault(change, set(steps)).intersection_update(steps)
    return causes


@dataclass(frozen=True, slots=True)
class FaultRunEvaluator:
    """Decides whether a faulted run passed.

    Args:
        baseline: A run without faults.
        outcomes: The external state of each successful path.
        forward_steps: The steps of those paths.
        compensations: The steps that rolled those paths back.
        causes: The result of `find_change_causes`.
        leftovers: Steps whose effects may remain.
        optional: Steps whose effects may be missing from a completed run.
        is_reported: Returns whether the application itself reported a run's remaining effects.
    """

    baseline: RunResult
    outcomes: Sequence[ExpectedState]
    forward_steps: Collection[str]
    compensations: Collection[str]
    causes: Mapping[str, set[str]]
    leftovers: Collection[str]
    optional: Collection[str]
    is_reported: Callable[[Point], bool] | None

    def evaluate_run(self, result: RunResult) -> Point:
        """Return the verdict for one run."""
        plan = result.injector.plan
        if result.repeats:
            last = next(iter(plan), None)
            saga_fault = Fault.REPEATED
            verdict, details, advice = judge_repetition(
                result,
                result.repeats,
                outcomes=self.outcomes,
                forward_steps=self.forward_steps,
                compensations=self.compensations,
                leftovers=self.leftovers,
            )
        else:
            last = None if result.undone_after_commit else next(reversed(plan))
            saga_fault = Fault.REGRETTED
            verdict, details = self._find_inconclusive_verdict(result) or self._classify_run(result)
            advice = self._advise(result, last, verdict)
        advice = advice or self._advise_on_doubt(result)
        point = Point(
            step=self._get_step_name(result, last) if last else "",
            fault=plan[last] if last else saga_fault,
            after=" and ".join(
                self._get_step_name(result, step)
                for step in plan
                if step != last and plan[step] is Fault.FAILS
            ),
            ended=result.outcome.summary,
            left=result.changes,
            seconds=result.seconds,
            found=verdict,
            why=details,
            advice=advice,
        )
        reported = (
            self.is_reported
            and verdict in (RunVerdict.SILENT, RunVerdict.DIFFERENT, RunVerdict.RUNNING)
            and self.is_reported(point)
        )
        if result.has_timed_out and not (reported or point.is_right):
            return replace(point, found=RunVerdict.RUNNING, advice=TIMEOUT_ADVICE)
        was_slow = any(re.search(r"(?i): .*timed ?out", error) for error in result.injector.failures.values())
        if was_slow and verdict in (RunVerdict.UNREACHED, RunVerdict.OTHER):
            return replace(point, advice=TIMEOUT_ADVICE)  # a step without a fault was too slow
        return replace(point, found=RunVerdict.TOLD) if reported else point

    def _advise(self, result: RunResult, faulted: ActivityKey | None, verdict: RunVerdict) -> str:
        """Return what the run shows about a declaration, or nothing."""
        run = result.injector
        sagas = result.sagas
        if verdict is RunVerdict.CLEAN:
            undone = (step for step in sorted(sagas.unresolved) if UNDO_PREFIX + step in run.steps.values())
            step = next((step for step in undone if step in run.tools and run.tools[step].lookup), None)
            return f"{step}: {_advice.explain_unverified_undo()}" if step else ""
        is_wrong = verdict in (RunVerdict.SILENT, RunVerdict.DIFFERENT)
        if faulted and run.plan[faulted] is Fault.PENDING and is_wrong:
            return f"{self._get_step_name(result, faulted)}: {_advice.explain_pending_effect()}"
        if faulted is None or run.plan[faulted] not in _RECOVERABLE_FAULTS:
            return ""
        step = self._get_step_name(result, faulted)
        if step not in run.tools or not is_wrong:
            return ""
        if step in sagas.absent_steps and run.tools[step].lookup:
            return f"{step}: {_advice.explain_missed_effect(run.tools[step])}"
        unexpected = min((outcome.compare(result.changes) for outcome in self.outcomes), key=len).unexpected
        is_duplicate = any(self._is_caused_by(change, [step]) for change in unexpected)
        return f"{step}: {_advice.explain_duplicate(run.tools[step])}" if is_duplicate else ""

    def _advise_on_doubt(self, result: RunResult) -> str:
        """Name the declaration that would have kept a step from an operator. A permanent failure comes first."""
        plan = result.injector.plan
        doubts = dict(result.sagas.doubts)
        for key, fault in plan.items():
            if fault is Fault.FAILS and (step := self._get_step_name(result, key)) in doubts:
                return f"{step}: {_advice.explain_undeclared_failure()}"
        if steps := sorted(result.sagas.unrepeated):
            tools = filter(None, map(result.injector.tools.get, steps))
            unsure = next((tool for tool in tools if tool.undo_if_unsure), None)
            return f"{', '.join(steps)}: {_advice.explain_unrepeated_undo(unsure)}"
        return next((f"{step}: {advice}" for step, advice in doubts.items() if advice), "")

    def _find_inconclusive_verdict(self, result: RunResult) -> tuple[RunVerdict, str] | None:
        run = result.injector
        if missed := [self._get_step_name(result, step) for step in run.plan if step not in run.reached]:
            reason = f"{', '.join(missed)} was not called"
            return RunVerdict.UNREACHED, "; ".join([reason, *run.failures.values()])
        if result.bypassed_activities:
            return RunVerdict.UNREACHED, f"the check's workers did not receive {result.bypassed_activities}"
        if others := self._describe_unrelated_failures(result):
            return RunVerdict.OTHER, others
        if result.outcome.status is WorkflowExecutionStatus.RUNNING or result.sagas.error:
            return RunVerdict.RUNNING, result.sagas.error or "; ".join(run.failures.values())
        return None

    def _classify_run(self, result: RunResult) -> tuple[RunVerdict, str]:
        sagas = result.sagas
        if not result.changes and not sagas.committed_steps:
            return (RunVerdict.TOLD if sagas.pivot else RunVerdict.CLEAN), sagas.alerts
        if undone := self._find_undo_past_pivot(result):
            return undone
        completed = result.outcome.status is WorkflowExecutionStatus.COMPLETED
        if completed and not sagas.is_any_undone and not result.undone_after_commit:
            return self._judge_success(result)
        damage = min((self._compare_committed_steps(result, outcome) for outcome in self.outcomes), key=len)
        if damage:
            return RunVerdict.DIFFERENT, str(damage)
        # A final commit holds even if the workflow, or another saga in it, fails afterwards.
        kept = set(sagas.committed_steps)
        if result.undone_after_commit or (kept and (completed or not sagas.is_any_undone)):
            kept |= result.injector.steps_after_commit
        kept |= sagas.unfinished_steps
        remaining = [change for change in result.changes if not self._is_caused_by(change, kept)]
        if sagas.pivot and not remaining:
            return RunVerdict.TOLD, sagas.alerts
        return self._judge_leftovers(result, remaining) or (RunVerdict.SILENT, "")

    def _find_undo_past_pivot(self, result: RunResult) -> tuple[RunVerdict, str] | None:
        """Name the effects that are gone or wrong although the pivot's remains, whatever the ledger believes."""
        for pivot, earlier in () if result.undone_after_commit else iter_pivots(result.injector):
            lost, difference = min(
                (
                    ([item for item in each.missing if self._is_caused_only_by(item, earlier)], each)
                    for each in (outcome.compare(result.changes) for outcome in self.outcomes)
                ),
                key=lambda pair: len(pair[0]),
            )
            if lost and any(self._is_caused_only_by(change, [pivot]) for change in result.changes):
                # After a double charge, "paid: 30" is missing too, but "paid: 60" shows that nothing was undone.
                shapes = {NUMBER.sub("N", change.what) for change in difference.unexpected}
                if all(NUMBER.sub("N", change.what) in shapes for change in lost):
                    return RunVerdict.DIFFERENT, str(difference)
                details = f"the pivot {pivot} took effect, but this is missing: {format_changes(lost)}"
                return RunVerdict.LOST_WORK, details
        return None

    def _judge_success(self, result: RunResult) -> tuple[RunVerdict, str]:
        differences = sorted((outcome.compare(result.changes) for outcome in self.outcomes), key=len)
        from_baseline = self.outcomes[0].compare(result.changes)
        for difference in differences:
            if self._lacks_only_optional_steps(difference) and (
                verdict := self._judge_leftovers(result, difference.unexpected)
            ):
                is_fallback = verdict[0] is RunVerdict.DONE and from_baseline
                return (RunVerdict.DONE, f"by a fallback; {from_baseline}") if is_fallback else verdict
        return RunVerdict.DIFFERENT, str(differences[0])

    def _compare_committed_steps(self, result: RunResult, outcome: ExpectedState) -> StateDifference:
        """Return the effects of committed steps, or those of an unfinished saga, that are missing or duplicated."""
        difference = outcome.compare(result.changes)
        steps = result.sagas.committed_steps | result.sagas.unfinished_steps
        duplicates = filter(outcome.includes, difference.unexpected)
        return StateDifference(
            tuple(change for change in difference.missing if self._is_caused_only_by(change, steps)),
            tuple(
                change
                for change in duplicates
                if self._is_caused_by(change, steps.difference(self.leftovers))
            ),
        )

    def _lacks_only_optional_steps(self, difference: StateDifference) -> bool:
        return all(self._is_caused_by(change, self.optional) for change in difference.missing)

    def _judge_leftovers(
        self, result: RunResult, changes: Sequence[RemainingChange]
    ) -> tuple[RunVerdict, str] | None:
        """Return a passing verdict if each change raises an alert or is listed by the test."""
        if not changes:
            return (RunVerdict.CLEAN if result.undone_after_commit else RunVerdict.DONE), ""
        silent = [change for change in changes if not self._is_caused_by(change, result.sagas.unresolved)]
        if all(self._is_caused_by(change, self.leftovers) for change in silent):
            return (RunVerdict.LISTED if silent else RunVerdict.TOLD), result.sagas.alerts
        return None

    def _is_caused_by(self, change: RemainingChange, steps: Collection[str]) -> bool:
        causes = self.causes.get(change.what, set()).intersection(change.whose) or change.whose
        return any(step.removeprefix(UNDO_PREFIX) in steps for step in causes)

    def _is_caused_only_by(self, change: RemainingChange, steps: Collection[str]) -> bool:
        """Also rule out the concurrent steps, such as the payout of another seller whose saga was rightly undone."""
        others = set(self.baseline.injector.steps_by_effect.values()).difference(steps)
        return self._is_caused_by(change, steps) and not self._is_caused_by(change, others)

    def _describe_unrelated_failures(self, result: RunResult) -> str:
        """Describe the steps that failed without an injected fault, if the faulted step itself recovered."""
        plan = result.injector.plan
        failures = result.injector.failures
        if failures.keys() & plan.keys() or not set(plan.values()) <= _RECOVERABLE_FAULTS:
            return ""
        baseline = self.baseline.injector
        reliable = baseline.steps.keys() - baseline.failures.keys()
        return "; ".join(message for step, message in failures.items() if step in reliable)

    def _get_step_name(self, result: RunResult, step: ActivityKey) -> str:
        """A report names a remote call by its activity, `Charge`, and its undo by the step, `undo of charge`."""
        name = result.injector.steps.get(step) or self.baseline.injector.steps.get(step) or step.activity
        undos = {UNDO_PREFIX + call: UNDO_PREFIX + own for own, call in result.injector.call_names.items()}
        return undos.get(name, name)

"""Gives each faulted run of `check_saga` a verdict, by comparing its changes with those of the successful paths.

A *change* is an item of the test's external state that a run added or removed. `evaluate_run` has two stages, and in
each the first rule that fits decides, so the order of the rules matters:

1. `_build_point` judges what happened. A repeated input goes to `judge_repetition`. Any other run is inconclusive if
   `_find_inconclusive_verdict` says so, and is otherwise judged by `_classify_run`.
2. `evaluate_run` revises a failing verdict if the application reported the problem itself, or if the check was short of
   time. Nothing else changes a verdict.

| Verdict | Passes | Condition |
|---|---|---|
| `CLEAN` | Yes | No change remains, or the check's own undo left only the changes of kept steps |
| `DONE` | Yes | The changes are those of a successful path, or only those of kept steps (`_find_kept_steps`) |
| `TOLD` | Yes | An alert covers each unwanted change or a saga left past its pivot, or the application reports it |
| `LISTED` | Yes | Each unwanted change without an alert comes from a step in `leftovers` |
| `SILENT` | No | A failed or undone run left a change that nothing excuses |
| `DIFFERENT` | No | A completed run matches no successful path, or a kept step's effect is missing or duplicated |
| `LOST_WORK` | No | A pivot took effect, but an earlier step's effect is gone |
| `RUNNING` | No | The workflow or its saga's recovery did not finish |
| `UNREACHED` | No | The fault was never injected, or a call bypassed the check's workers |
| `OTHER` | No | A step without a fault failed |

The table does not cover a repeated input. There, `LOST_WORK` means that the run reverted a change of the first run, and
`SILENT` that an undone step left a change. `judge_repetition` has the other conditions.
`_http/_verdicts.py` leaves out some failures of the runs with an HTTP error, and `_further_runs.py` adds
`WRONG_RESULT`.

In the resulting `Point`, `found` is the verdict, `left` has all changes, wanted or not, and `is_right` means "passes".

The `_advise` methods only explain a verdict. `tests/rescind/testing/test_check_saga_verdicts.py` tests the rules.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from temporalio.client import WorkflowExecutionStatus

from rescind._core.adapters._step_kind import has_state
from rescind.testing import _advice
from rescind.testing.saga._expected_state import ExpectedState, StateDifference
from rescind.testing.saga._faults import ActivityKey, Fault
from rescind.testing.saga._names import UNDO_PREFIX
from rescind.testing.saga._pivot import iter_pivots
from rescind.testing.saga._repetition import judge_repetition
from rescind.testing.saga._results import TIMEOUT_ADVICE, Point, RemainingChange, RunVerdict, format_changes
from rescind.testing.saga._runner import RunResult
from rescind.testing.saga._snapshot_diff import NUMBER

_RECOVERABLE_FAULTS = frozenset({Fault.LOST_ONCE, Fault.LOST, Fault.KILLED, Fault.LOOKUP_LAGS})
"""The faults that only hide a call's outcome, so that the saga can continue. Adding one has two consequences:

- A failure of another step makes its run inconclusive (`_describe_unrelated_failures`).
- A wrong state gets advice about the faulted step's lookup or a duplicate (`_advise`).
"""

_WRONG_STATE_VERDICTS = frozenset({RunVerdict.SILENT, RunVerdict.DIFFERENT})
_INCONCLUSIVE_VERDICTS = frozenset({RunVerdict.UNREACHED, RunVerdict.OTHER})

_REPORTABLE_VERDICTS = _WRONG_STATE_VERDICTS | {RunVerdict.RUNNING}
"""These failures pass if the application reports them itself. A report excuses neither lost work nor a missed fault."""

_TIMEOUT_MESSAGE = re.compile(r"(?i): .*timed ?out")


class _Judgement(NamedTuple):
    """A verdict, and the text that the report shows beside it."""

    verdict: RunVerdict
    details: str = ""


def find_change_causes(runs: Iterable[RunResult]) -> dict[str, set[str]]:
    """Return the steps that were running every time a change appeared, which tells concurrent steps apart."""
    causes: dict[str, set[str]] = {}
    for run in runs:
        for change, steps in run.injector.steps_by_change.items():
            if steps and not run.repeats:
                causes.setdefault(change, set(steps)).intersection_update(steps)
    return causes


def find_ineffective_undos(runs: Iterable[RunResult]) -> set[str]:
    """Return the steps whose undo left a change of their own, in a run that only failed other steps or had no fault."""
    steps = set[str]()
    for run in runs:
        plan = run.injector.plan
        if run.repeats or run.has_timed_out or not set(plan.values()) <= {Fault.FAILS}:
            continue
        undone = run.sagas.undone_steps.difference(map(run.injector.steps.get, plan))
        for change in run.changes:
            makers = {step.removeprefix(UNDO_PREFIX) for step in change.whose}
            if len(makers) == 1:
                steps |= makers & undone
    return steps


def _find_kept_steps(result: RunResult, *, is_completed: bool) -> set[str]:
    """Return the steps whose effects rightly remain, although the workflow failed or a saga was undone.

    | Steps | Kept if | Example |
    |---|---|---|
    | `committed_steps`: those of a committed saga | Always | The workflow fails after a final commit |
    | `unfinished_steps`: those of a saga that is left past its pivot | Always | A step fails after the payout |
    | `steps_after_commit`: ordinary activities after a saga block | A branch below applies | A receipt is emailed |
    """
    sagas = result.sagas
    kept = set(sagas.committed_steps | sagas.unfinished_steps)
    if result.undone_after_commit:
        # The check undid the saga after the workflow had completed. No undo covers the email that followed the commit.
        return kept | result.injector.steps_after_commit
    if sagas.committed_steps and (is_completed or not sagas.is_any_undone):
        # The email belongs to a commit that holds. Either the workflow handled another saga's rollback and completed,
        # or it failed without any rollback.
        return kept | result.injector.steps_after_commit
    # No step is committed, or the workflow failed and a saga was undone. The email may then announce undone work.
    return kept


@dataclass(frozen=True, slots=True)
class FaultRunEvaluator:
    """Decides whether a faulted run passed.

    Args:
        baseline: A run without faults.
        outcomes: The external state of each successful path.
        forward_steps: The steps of those paths.
        compensations: The steps that rolled those paths back.
        causes: The result of `find_change_causes`.
        ineffective_undos: The result of `find_ineffective_undos`.
        leftovers: Steps whose effects may remain.
        optional: Steps whose effects may be missing from a completed run.
        is_reported: Returns whether the application itself reported a run's remaining effects.
        has_plugin: Whether the workers have `RescindPlugin`, so that advice about declarations applies.
    """

    baseline: RunResult
    outcomes: Sequence[ExpectedState]
    forward_steps: Collection[str]
    compensations: Collection[str]
    causes: Mapping[str, set[str]]
    ineffective_undos: Collection[str]
    leftovers: Collection[str]
    optional: Collection[str]
    is_reported: Callable[[Point], bool] | None
    has_plugin: bool

    def evaluate_run(self, result: RunResult) -> Point:
        """Return the verdict for one run."""
        point = self._build_point(result)
        if point.found in _REPORTABLE_VERDICTS and self.is_reported_by_application(point):
            return replace(point, found=RunVerdict.TOLD)
        if result.has_timed_out and not point.is_right:
            # The run was cut short, so its final state shows nothing.
            if advice := result.injector.undos.explain():
                return replace(point, found=RunVerdict.RUNNING, why="", advice=advice)
            return replace(point, found=RunVerdict.RUNNING, advice=TIMEOUT_ADVICE)
        was_slow = any(_TIMEOUT_MESSAGE.search(error) for error in result.injector.failures.values())
        if was_slow and point.found in _INCONCLUSIVE_VERDICTS:
            return replace(point, advice=TIMEOUT_ADVICE)  # a step without a fault was too slow
        return point

    def is_reported_by_application(self, point: Point) -> bool:
        """Return whether the test's `told` says that the application has alerted someone."""
        return bool(self.is_reported and self.is_reported(point))

    def _build_point(self, result: RunResult) -> Point:
        """Judge a run, and name its fault.

        A plan can have several faults, such as a failing step and then a lost response in a compensation. The point is
        named after one of them, and lists the failing steps that led to it.
        """
        plan = result.injector.plan
        if result.repeats:
            faulted = next(iter(plan), None)  # a repeated input has at most one fault
            saga_fault = Fault.REPEATED
            verdict, details, advice = judge_repetition(
                result,
                result.repeats,
                outcomes=self.outcomes,
                forward_steps=self.forward_steps,
                compensations=self.compensations,
                leftovers=self.leftovers,
            )
            if verdict in (RunVerdict.SILENT, RunVerdict.LOST_WORK):
                advice = self._advise_on_ineffective_undo(result, self.ineffective_undos) or advice
        else:
            # The last fault is the one under test. Earlier ones only lead the run to its step.
            is_step_faulted = Fault.HTTP_ERROR in plan.values() or not result.undone_after_commit
            faulted = next(reversed(plan)) if is_step_faulted else None
            saga_fault = Fault.REGRETTED
            verdict, details = self._find_inconclusive_verdict(result) or self._classify_run(result)
            advice = self._advise(result, faulted, verdict)
        failed_before = [step for step in plan if step != faulted and plan[step] is Fault.FAILS]
        return Point(
            step=self._get_step_name(result, faulted) if faulted else "",
            fault=plan[faulted] if faulted else saga_fault,
            after=" and ".join(self._get_step_name(result, step) for step in failed_before),
            ended=result.outcome.summary,
            left=result.changes,
            seconds=result.seconds,
            found=verdict,
            why=details,
            advice=advice or self._advise_on_doubt(result),
        )

    def _find_inconclusive_verdict(self, result: RunResult) -> _Judgement | None:
        """Return a verdict if the run did not test its fault, or did not finish."""
        run = result.injector
        missed = [self._get_step_name(result, step) for step in run.plan if step not in run.reached]
        if missed:
            reason = f"{', '.join(missed)} was not called"
            return _Judgement(RunVerdict.UNREACHED, "; ".join([reason, *run.failures.values()]))
        if result.bypassed_activities:
            reason = f"the check's workers did not receive {result.bypassed_activities}"
            return _Judgement(RunVerdict.UNREACHED, reason)
        if others := self._describe_unrelated_failures(result):
            return _Judgement(RunVerdict.OTHER, others)
        if result.outcome.status is WorkflowExecutionStatus.RUNNING or result.sagas.error:
            return _Judgement(RunVerdict.RUNNING, result.sagas.error or "; ".join(run.failures.values()))
        return None

    def _classify_run(self, result: RunResult) -> _Judgement:
        """Judge the final state of a run that finished."""
        sagas = result.sagas
        if not result.changes and not sagas.committed_steps:
            return _Judgement(RunVerdict.TOLD if sagas.pivot else RunVerdict.CLEAN, sagas.alerts)
        if lost_work := self._find_undo_past_pivot(result):
            return lost_work
        is_completed = result.outcome.status is WorkflowExecutionStatus.COMPLETED
        if is_completed and not sagas.is_any_undone and not result.undone_after_commit:
            return self._judge_success(result)
        return self._judge_rollback(result, is_completed=is_completed)

    def _find_undo_past_pivot(self, result: RunResult) -> _Judgement | None:
        """Return a failing verdict if a pivot took effect, but the effect of a step before it is gone or wrong.

        Only the external state counts, whatever the ledger recorded. For example, a payout was made, and the charge
        that funded it was refunded.
        """
        if result.undone_after_commit:  # the check itself asked for that undo
            return None
        for pivot, earlier_steps in iter_pivots(result.injector):
            lost, difference = self._find_fewest_lost_changes(result, earlier_steps)
            has_pivot_effect = any(self.is_caused_only_by(change, [pivot]) for change in result.changes)
            if not (lost and has_pivot_effect):
                continue
            # A change that only has other numbers was not undone. After a double charge, "paid: 30" is missing too,
            # but "paid: 60" has taken its place.
            shapes = {NUMBER.sub("N", change.what) for change in difference.unexpected}
            if all(NUMBER.sub("N", change.what) in shapes for change in lost):
                return _Judgement(RunVerdict.DIFFERENT, str(difference))
            details = f"the pivot {pivot} took effect, but this is missing: {format_changes(lost)}"
            return _Judgement(RunVerdict.LOST_WORK, details)
        return None

    def _find_fewest_lost_changes(
        self, result: RunResult, steps: Collection[str]
    ) -> tuple[list[RemainingChange], StateDifference]:
        """Return the missing changes of these steps and the whole difference, for the path that lacks the fewest."""
        candidates = list[tuple[list[RemainingChange], StateDifference]]()
        for difference in self.compare_with_paths(result):
            lost = [change for change in difference.missing if self.is_caused_only_by(change, steps)]
            candidates.append((lost, difference))
        return min(candidates, key=lambda candidate: len(candidate[0]))

    def _judge_success(self, result: RunResult) -> _Judgement:
        """Judge a run that completed without a rollback. It passes if its changes are those of a successful path."""
        differences = self.compare_with_paths(result)
        from_baseline = differences[0]
        closest_first = sorted(differences, key=len)
        for difference in closest_first:
            if not self._lacks_only_optional_steps(difference):
                continue
            judgement = self._excuse_changes(result, difference.unexpected)
            if judgement is None:
                continue
            if judgement.verdict is RunVerdict.DONE and from_baseline:
                return _Judgement(RunVerdict.DONE, f"by a fallback; {from_baseline}")
            return judgement
        return _Judgement(RunVerdict.DIFFERENT, str(closest_first[0]))

    def _judge_rollback(self, result: RunResult, *, is_completed: bool) -> _Judgement:
        """Judge a run that failed or undid a saga. Kept steps must be intact, and other changes need an excuse."""
        sagas = result.sagas
        damage = min((self._compare_committed_steps(result, outcome) for outcome in self.outcomes), key=len)
        if damage:
            return _Judgement(RunVerdict.DIFFERENT, str(damage))
        kept = _find_kept_steps(result, is_completed=is_completed)
        remaining = [change for change in result.changes if not self.is_caused_by(change, kept)]
        is_left_past_pivot = bool(sagas.pivot)  # that raises an alert, even if no step is unresolved
        if is_left_past_pivot and not remaining:
            return _Judgement(RunVerdict.TOLD, sagas.alerts)
        return self._excuse_changes(result, remaining) or _Judgement(RunVerdict.SILENT)

    def _excuse_changes(self, result: RunResult, changes: Sequence[RemainingChange]) -> _Judgement | None:
        """Return a passing verdict if each unwanted change raises an alert, or comes from a step in `leftovers`."""
        if not changes:
            return _Judgement(RunVerdict.CLEAN if result.undone_after_commit else RunVerdict.DONE)
        silent = [change for change in changes if not self.is_caused_by(change, result.sagas.unresolved)]
        if not silent:
            return _Judgement(RunVerdict.TOLD, result.sagas.alerts)
        if all(self.is_caused_by(change, self.leftovers) for change in silent):
            return _Judgement(RunVerdict.LISTED, result.sagas.alerts)
        return None

    def _advise(self, result: RunResult, faulted: ActivityKey | None, verdict: RunVerdict) -> str:
        """Return what the run shows about a step's declaration, or an empty string."""
        if verdict is RunVerdict.CLEAN:
            return self._advise_on_unverified_undo(result)
        if verdict not in _WRONG_STATE_VERDICTS:
            return ""
        advice = self._advise_on_faulted_step(result, faulted) if faulted else ""
        advice = advice or self._advise_on_undeclared_write(result)
        return advice or self._advise_on_ineffective_undo(result, result.sagas.undone_steps)

    def advise_on_known_undo(self, step: str, result: RunResult) -> str:
        """Blame a faulted step's undo, and not the fault, if that undo also leaves a change without any fault."""
        step = step.removeprefix(UNDO_PREFIX)
        return self._advise_on_ineffective_undo(result, [step]) if step in self.ineffective_undos else ""

    def _advise_on_faulted_step(self, result: RunResult, faulted: ActivityKey) -> str:
        run = result.injector
        step = self._get_step_name(result, faulted)
        if advice := self.advise_on_known_undo(step, result):
            return advice
        if run.plan[faulted] is Fault.FAILS and self._has_completed_without(step, result):
            return f"{step}: {_advice.explain_ignored_step_failure()}"
        if run.plan[faulted] is Fault.PENDING:
            return f"{step}: {_advice.explain_pending_effect()}"
        if run.plan[faulted] is Fault.LOST_ONCE and step.startswith(UNDO_PREFIX):
            has_own_change = any(step in change.whose for change in result.changes)
            tool = run.tools.get(step.removeprefix(UNDO_PREFIX))
            return f"{step}: {_advice.explain_repeated_undo(tool)}" if has_own_change else ""
        if run.plan[faulted] not in _RECOVERABLE_FAULTS or step not in run.tools:
            return ""
        tool = run.tools[step]
        is_absent = step in result.sagas.absent_steps
        closest = min(self.compare_with_paths(result), key=len)
        if not (is_absent or any(self.is_caused_by(change, [step]) for change in closest.unexpected)):
            return ""
        if run.calls.lacks_key(step):
            return f"{step}: {_advice.explain_unsent_key()}"
        # Only a lookup or a decline lets Rescind conclude that nothing happened, or repeat such a call.
        is_taken_for_absent = is_absent or not _advice.is_idempotent(tool)
        if is_taken_for_absent and run.calls.has_returned(step) and step not in run.calls.missed:
            return f"{step}: {_advice.explain_false_decline(tool)}"
        explain = _advice.explain_missed_effect if is_absent and tool.lookup else _advice.explain_duplicate
        return f"{step}: {explain(tool)}"

    def _has_completed_without(self, step: str, result: RunResult) -> bool:
        """Return whether the workflow completed without a step's effect, and did nothing in its place."""
        if result.outcome.status is not WorkflowExecutionStatus.COMPLETED or result.sagas.is_any_undone:
            return False
        closest = min(self.compare_with_paths(result), key=len)
        if closest.unexpected or step in self.optional:
            return False
        return any(self.is_caused_only_by(change, [step]) for change in closest.missing)

    def _advise_on_undeclared_write(self, result: RunResult) -> str:
        """Name the ordinary activities whose changes have outlasted a rollback."""
        run = result.injector
        is_completed = result.outcome.status is WorkflowExecutionStatus.COMPLETED
        if not self.has_plugin or (is_completed and not result.sagas.is_any_undone):
            return ""
        excused = {*run.steps_by_effect.values(), *self.leftovers}
        excused |= _find_kept_steps(result, is_completed=is_completed)
        undeclared = [
            step
            for step in dict.fromkeys(run.steps.values())
            if step in self.forward_steps and step not in excused
            if any(self.is_caused_only_by(change, [step]) for change in result.changes)
        ]
        return f"{', '.join(undeclared)}: {_advice.explain_undeclared_write()}" if undeclared else ""

    def _advise_on_ineffective_undo(self, result: RunResult, steps: Collection[str]) -> str:
        """Name one of the steps that counts as undone by its compensation, although a change of its own remains."""
        for step in sorted(result.sagas.undone_steps.intersection(steps).difference(self.leftovers)):
            was_compensated = UNDO_PREFIX + step in result.injector.steps.values()
            if was_compensated and any(self.is_caused_only_by(change, [step]) for change in result.changes):
                tool = result.injector.tools.get(step)
                return f"{UNDO_PREFIX}{step}: {_advice.explain_ineffective_undo(tool)}"
        return ""

    def _advise_on_unverified_undo(self, result: RunResult) -> str:
        """Name a step that needs an operator although it has a lookup, and its compensation ran and left nothing."""
        run = result.injector
        for step in sorted(result.sagas.unresolved):
            was_compensated = UNDO_PREFIX + step in run.steps.values()
            if was_compensated and step in run.tools and run.tools[step].lookup:
                return f"{step}: {_advice.explain_unverified_undo()}"
        return ""

    def _advise_on_doubt(self, result: RunResult) -> str:
        """Name the declaration that would have kept a step from an operator. A permanent failure comes first."""
        plan = result.injector.plan
        doubts = dict(result.sagas.doubts)
        for key, fault in plan.items():
            step = self._get_step_name(result, key)
            if fault is not Fault.FAILS or step not in doubts:
                continue
            if not _advice.recognizes_declines(result.injector.tools.get(step)):
                return f"{step}: {_advice.explain_undeclared_failure()}"
            del doubts[step]  # only the injected error is unknown to the step
        if steps := sorted(result.sagas.unrepeated | self._find_stuck_repeats(result)):
            by_advice: dict[str, list[str]] = {}
            for step in steps:
                by_advice.setdefault(
                    _advice.explain_unrepeated_undo(result.injector.tools.get(step)), []
                ).append(step)
            return ". ".join(f"{', '.join(names)}: {advice}" for advice, names in by_advice.items())
        return next((f"{step}: {advice}" for step, advice in doubts.items() if advice), "")

    def explain_needed_operators(self, result: RunResult) -> Iterator[tuple[str, str]]:
        """Yield each step that a run left to an operator although it has a lookup, with the cause.

        No lookup helps with an effect that is irreversible or pending, or that another saga shares.
        """
        run = result.injector
        if result.repeats or Fault.PENDING in run.plan.values():
            return
        in_doubt = dict(result.sagas.doubts)
        for step, cause in result.sagas.causes:
            tool = run.tools.get(step)
            if tool is None or tool.lookup is None or has_state(tool) or tool.absence_only_lookup:
                continue
            if step in in_doubt or (UNDO_PREFIX + step in run.steps.values() and tool.compensate):
                hint = f". {_advice.explain_unsent_key()}" if run.calls.lacks_key(step) else ""
                yield step, f"{step}: {_advice.explain_operator_despite_lookup(cause)}{hint}"

    def _find_stuck_repeats(self, result: RunResult) -> set[str]:
        """Return the steps that are stuck because their compensation lost its response and must not be repeated."""
        run = result.injector
        lost = {
            self._get_step_name(result, key) for key, fault in run.plan.items() if fault is Fault.LOST_ONCE
        }
        stuck = (step for step in result.sagas.unresolved & run.tools.keys() if UNDO_PREFIX + step in lost)
        return {step for step in stuck if _advice.never_repeats_undo(run.tools[step])}

    def compare_with_paths(self, result: RunResult) -> list[StateDifference]:
        """Return how the run differs from each successful path. The first path is the baseline's."""
        return [outcome.compare(result.changes) for outcome in self.outcomes]

    def _compare_committed_steps(self, result: RunResult, outcome: ExpectedState) -> StateDifference:
        """Return the effects of committed steps, or those of an unfinished saga, that are missing or duplicated."""
        difference = outcome.compare(result.changes)
        steps = result.sagas.committed_steps | result.sagas.unfinished_steps
        unlisted_steps = steps.difference(self.leftovers)
        duplicates = filter(outcome.includes, difference.unexpected)
        return StateDifference(
            missing=tuple(change for change in difference.missing if self.is_caused_only_by(change, steps)),
            unexpected=tuple(change for change in duplicates if self.is_caused_by(change, unlisted_steps)),
        )

    def _lacks_only_optional_steps(self, difference: StateDifference) -> bool:
        return all(self.is_caused_by(change, self.optional) for change in difference.missing)

    def has_wrong_effect(self, step: str, result: RunResult) -> bool:
        """Return whether the step's effect is not what the ledger says, although no alert names the step."""
        if step in result.sagas.unresolved:
            return False
        if step in result.sagas.undone_steps:
            wrong = () if step in self.leftovers else result.changes
        else:
            closest = min(self.compare_with_paths(result), key=len)
            wrong = (*closest.missing, *closest.unexpected)
        return any(self.is_caused_by(change, [step]) for change in wrong)

    def has_own_effect(self, step: str, result: RunResult) -> bool:
        """Return whether the step changed the external state in a run, even if a later step consumed the change."""
        changes = (RemainingChange(*item) for item in result.injector.list_changes())
        return any(self.is_caused_only_by(change, [step]) for change in changes)

    def is_caused_by(self, change: RemainingChange, steps: Collection[str]) -> bool:
        """Return whether one of these steps, or its compensation, may have made the change.

        `change.whose` has every step that was running when the change appeared. Other runs may have narrowed that down.
        """
        causes = self.causes.get(change.what, set()).intersection(change.whose) or change.whose
        return any(step.removeprefix(UNDO_PREFIX) in steps for step in causes)

    def is_caused_only_by(self, change: RemainingChange, steps: Collection[str]) -> bool:
        """Return whether one of these steps may have made the change, and no other saga step can have made it.

        For example, a missing payout may be that of a concurrent seller whose own saga was rightly undone.
        """
        others = set(self.baseline.injector.steps_by_effect.values()).difference(steps)
        return self.is_caused_by(change, steps) and not self.is_caused_by(change, others)

    def _describe_unrelated_failures(self, result: RunResult) -> str:
        """Describe the steps that failed without an injected fault, if the faulted step itself recovered."""
        plan = result.injector.plan
        failures = result.injector.failures
        has_faulted_step_failed = bool(failures.keys() & plan.keys())
        if has_faulted_step_failed or not set(plan.values()) <= _RECOVERABLE_FAULTS:
            return ""
        baseline = self.baseline.injector
        reliable = baseline.steps.keys() - baseline.failures.keys()
        return "; ".join(message for step, message in failures.items() if step in reliable)

    def _get_step_name(self, result: RunResult, step: ActivityKey) -> str:
        """Return the name under which the report shows a call.

        A remote call is named by its activity, such as `Charge`, but its undo by the step, as in `undo of charge`.
        """
        name = result.injector.steps.get(step) or self.baseline.injector.steps.get(step) or step.activity
        undos = {UNDO_PREFIX + call: UNDO_PREFIX + own for own, call in result.injector.call_names.items()}
        return undos.get(name, name)

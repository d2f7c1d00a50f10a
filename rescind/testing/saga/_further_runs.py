"""Plans and judges the runs that build on what the runs with one fault have shown.

| Run | Needs the faults | Fails if |
|---|---|---|
| Each step loses a response once, and the saga is then undone | `LOST_ONCE`, `REGRETTED` | A step is no longer undone |
| The same, with the results that the lookups give | `LOOKUP_LAGS`, `REGRETTED` | A step is no longer undone |
| Two sagas commit the same input, and the first is undone | `REPEATED` | The second has silently lost an effect |
| The same, if each has made a record of its own | `REPEATED` | A lookup by name finds the first one's instead |
| The lookups are questioned, as `_lookup_probe.py` describes | `LOOKUP_CONTRACT` | One gives a wrong answer |

Like a run with an HTTP error, such a run enters the report only if it fails, and fails only for a mistake of a step
that the other runs have not shown. One that does not get far enough to show anything is left out.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace

from temporalio.client import WorkflowExecutionStatus

from rescind._core.adapters._activity_adapter import get_adapter
from rescind.testing import _advice
from rescind.testing.saga._faults import ActivityKey, Fault
from rescind.testing.saga._lookup_probe import can_probe
from rescind.testing.saga._names import UNDO_PREFIX
from rescind.testing.saga._results import Point, RunVerdict, format_changes
from rescind.testing.saga._run_evaluator import FaultRunEvaluator
from rescind.testing.saga._runner import FaultRunner, RunResult

_LOG = logging.getLogger(__name__)

type _Failures = list[Point] | None
"""What one run has shown to be wrong, or None if it is left out."""


@dataclass(slots=True)
class FurtherFindings:
    """The runs that failed, and the numbers of those that passed or were left out."""

    wrong: list[Point] = field(default_factory=list[Point])
    passed: int = 0
    left_out: int = 0


@dataclass(frozen=True, slots=True)
class FurtherRuns:
    """Makes the further runs.

    Args:
        runner: Runs the workflow.
        evaluator: Judges the runs.
        faults: The faults that the test has selected.
        runs: The runs that were made so far.
        report: Receives a description of each run as it ends, and its failures.
    """

    runner: FaultRunner
    evaluator: FaultRunEvaluator
    faults: Collection[Fault]
    runs: Sequence[RunResult]
    report: Callable[[str, Sequence[Point] | None], None]

    async def run_all(self, paths: Sequence[tuple[RunResult, Sequence[ActivityKey]]]) -> FurtherFindings:
        """Make the runs for each successful path, which comes with the steps that it adds to the shorter ones."""
        planned = [
            self._try_run(f"{fault.label}, then {Fault.REGRETTED.label}", self._undo_recovered(source, plan))
            for source in self.runs
            if source.undone_after_commit and not source.repeats
            for fault in (Fault.LOST_ONCE, Fault.LOOKUP_LAGS)
            if (plan := self._plan_recoveries(source, fault))
        ]
        if any(_has_committed_twice(run) and self.evaluator.evaluate_run(run).is_right for run in self.runs):
            planned.append(
                self._try_run(f"{Fault.REPEATED.label}, first run undone", self._undo_first_of_two())
            )
        planned += [
            self._try_run(Fault.LOOKUP_CONTRACT.label, self._probe_lookups(path, probed))
            for path, steps in paths
            if Fault.LOOKUP_CONTRACT in self.faults
            if (probed := [step for step in steps if self._can_probe(path, step)])
        ]
        findings = FurtherFindings()
        for failures in await asyncio.gather(*planned):
            findings.wrong += failures or ()
            findings.passed += failures == []
            findings.left_out += failures is None
        return findings

    async def _try_run(self, description: str, run: Awaitable[_Failures]) -> _Failures:
        """Leave a run out if the test's own code fails in it. For example, it may have no more inputs."""
        try:
            failures = await run
        except Exception:  # noqa: BLE001  (the other runs still have their verdicts)
            _LOG.exception("The run %r is left out.", description)
            failures = None
        self.report(description, failures)
        return failures

    def _plan_recoveries(self, source: RunResult, fault: Fault) -> dict[ActivityKey, Fault]:
        """Return the fault for each step that has recovered from it, and that `source` has undone without it.

        A lookup that gives the call's own result needs no such run.
        """
        plan = dict[ActivityKey, Fault]()
        for run in self.runs:
            key = next(reversed(run.injector.plan), None)
            if key is None or run.repeats or run.injector.plan != {**source.injector.plan, key: fault}:
                continue
            step = run.injector.steps.get(key, "")
            if step not in run.sagas.committed_steps or not source.has_undone(step):
                continue
            may_differ = fault is Fault.LOST_ONCE or run.injector.calls.has_other_result(step)
            if may_differ and self.evaluator.evaluate_run(run).found is RunVerdict.DONE:
                plan[key] = fault
        return plan

    async def _undo_recovered(self, source: RunResult, plan: dict[ActivityKey, Fault]) -> _Failures:
        """Only the compensation shows whether the retry or the lookup gave a result that it can use."""
        result = await self.runner.run_once({**source.injector.plan, **plan}, undo_after=True)
        if result.outcome.status is not WorkflowExecutionStatus.COMPLETED:
            return None
        point = self.evaluator.evaluate_run(result)
        failures = [
            replace(
                point,
                step=step,
                fault=fault,
                found=verdict,
                why="the completed saga was then undone",
                advice=self.evaluator.advise_on_known_undo(step, result)
                or f"{step}: {_advice.explain_wrong_recovered_result(result.injector.tools[step])}",
            )
            for key, fault in plan.items()
            if key in result.injector.reached and (step := result.injector.steps[key])
            if (verdict := self._judge_recovered_step(step, result, point))
        ]
        return self._drop_reported(failures) if failures or point.is_right else None

    def _judge_recovered_step(self, step: str, result: RunResult, point: Point) -> RunVerdict | None:
        """Return a failing verdict if the step's effect silently remains, or its result has defeated its undo.

        A `Tool`'s compensation, or one that declines in so many words, may be meant to leave this case to an operator.
        """
        run = result.injector
        if point.found is RunVerdict.SILENT and self.evaluator.has_wrong_effect(step, result):
            return RunVerdict.SILENT
        undo = UNDO_PREFIX + step
        has_failed = any(run.steps[key] == undo for key in run.failures) and undo not in run.undos.succeeded
        is_stuck = step in result.sagas.unresolved or undo in run.undos.errors
        is_meant = undo in run.calls.declined or get_adapter(run.tools[step]) is None
        if has_failed and is_stuck and run.calls.has_other_result(step) and not is_meant:
            return RunVerdict.WRONG_RESULT
        return None

    async def _undo_first_of_two(self) -> _Failures:
        """Fail for each step that the second saga has committed, and of whose effect nothing is left."""
        second, undone = await self.runner.run_twice_and_undo_first()
        if not _has_committed_twice(second) or undone.has_timed_out or second.repeats is None:
            return None
        remaining = {change.what for change in undone.changes}
        failures = list(self._find_broad_lookups(second))
        shared = second.sagas.committed_steps & undone.sagas.undone_steps
        for step in sorted(shared.difference(self.evaluator.leftovers)):
            made = [
                change
                for change in second.repeats.changes
                if self.evaluator.is_caused_only_by(change, [step])
            ]
            added = [change for change in second.changes if self.evaluator.is_caused_by(change, [step])]
            if not made or remaining.intersection(change.what for change in (*made, *added)):
                continue
            explain = _advice.explain_undo_of_both if added else _advice.explain_shared_record
            failures.append(
                Point(
                    step=step,
                    fault=Fault.REPEATED,
                    after="",
                    ended=second.outcome.summary,
                    left=undone.changes,
                    seconds=undone.seconds,
                    found=RunVerdict.LOST_WORK,
                    why=f"the first of two committed runs was undone, and the second lacks {format_changes(made)}",
                    advice=f"{step}: {explain(second.injector.tools[step])}",
                )
            )
        return failures

    def _find_broad_lookups(self, second: RunResult) -> Iterator[Point]:
        """Fail for each step that has made a second record, although its lookup keeps finding the first.

        After a lost response, such a step needs an operator whenever an earlier record exists.
        """
        for step in sorted(second.sagas.committed_steps):
            has_own_record = any(self.evaluator.is_caused_by(change, [step]) for change in second.changes)
            if has_own_record and any(
                run.repeats and run.injector.calls.has_found_earlier_record(step, run.repeats.injector.calls)
                for run in self.runs
            ):
                yield Point(
                    step=step,
                    fault=Fault.REPEATED,
                    after="",
                    ended=second.outcome.summary,
                    left=(),
                    seconds=second.seconds,
                    found=RunVerdict.WRONG_RESULT,
                    why="a second call made a record of its own, but the lookup found the first call's",
                    advice=f"{step}: {_advice.explain_lookup_of_any_record(second.injector.tools[step])}",
                )

    def _can_probe(self, path: RunResult, key: ActivityKey) -> bool:
        step = path.injector.steps[key]
        tool = path.injector.tools.get(step)
        return tool is not None and can_probe(tool) and self.evaluator.has_own_effect(step, path)

    async def _probe_lookups(self, path: RunResult, steps: Sequence[ActivityKey]) -> _Failures:
        names = {path.injector.steps[key] for key in steps}.difference(self.evaluator.leftovers)
        probe = self.runner.create_probe(
            {step for step in names if any(run.has_undone(step) for run in self.runs)}
        )
        plan = {**path.injector.plan, **dict.fromkeys(steps, Fault.LOOKUP_CONTRACT)}
        result = await self.runner.run_once(plan, probe=probe)
        # After a timeout of the workflow's own, a rollback may have removed the effect for which a lookup was asked.
        if result.outcome.status is not WorkflowExecutionStatus.COMPLETED:
            return None
        return self._drop_reported(list(_describe_mistakes(result)))

    def _drop_reported(self, failures: Sequence[Point]) -> list[Point]:
        return [point for point in failures if not self.evaluator.is_reported_by_application(point)]


def _has_committed_twice(run: RunResult) -> bool:
    """Return whether the run repeated the input of a committed saga without a fault, and completed with steps."""
    if run.repeats is None or run.injector.plan or not run.repeats.sagas.committed:
        return False
    return run.outcome.status is WorkflowExecutionStatus.COMPLETED and bool(run.injector.sagas)


def _describe_mistakes(result: RunResult) -> Iterator[Point]:
    probe = result.injector.probe
    for step, mistake in probe.mistakes.items() if probe else ():
        yield Point(
            step=step,
            fault=Fault.LOOKUP_CONTRACT,
            after="",
            ended=result.outcome.summary,
            left=(),
            seconds=result.seconds,
            found=RunVerdict.WRONG_RESULT,
            why=mistake.why,
            advice=f"{step}: {mistake.advice}",
        )

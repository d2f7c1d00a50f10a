"""Judges a run that repeated the input of a committed run, and was then undone."""

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import takewhile

from temporalio.client import WorkflowExecutionStatus

from rescind._core.contract._tool import AnyTool
from rescind.testing import _advice
from rescind.testing.saga._expected_state import ExpectedState, drop_timestamp_changes
from rescind.testing.saga._faults import FaultInjector
from rescind.testing.saga._names import UNDO_PREFIX
from rescind.testing.saga._results import RemainingChange, RunVerdict
from rescind.testing.saga._runner import RunResult
from rescind.testing.saga._snapshot_diff import REMOVED_SUFFIX, invert_change


def judge_repetition(
    result: RunResult,
    first: RunResult,
    *,
    outcomes: Sequence[ExpectedState],
    forward_steps: Collection[str],
    compensations: Collection[str],
    leftovers: Collection[str],
) -> tuple[RunVerdict, str, str]:
    """Return the verdict, its details and advice.

    The run may be rejected, complete or change nothing. It fails if it reverts a change of the first run, or leaves
    one behind that the ledger considers undone. A step that stays applied may replace a value, such as a balance.
    """
    if first.outcome.status is not WorkflowExecutionStatus.COMPLETED:
        return RunVerdict.OTHER, f"the first run with this input ended as {first.outcome.summary}", ""
    run = result.injector
    undone = result.sagas.undone_steps
    reverting = {invert_change(change.what) for change in first.changes}
    written = [
        change
        for change in result.changes
        if not change.what.endswith(REMOVED_SUFFIX) and change.what not in reverting
    ]
    forward = {*forward_steps, *_find_writing_steps(result, written).difference(compensations)}
    remaining = _drop_renewals(drop_timestamp_changes(result.changes), written, outcomes, forward)
    changes = [change for change in remaining if _collect_steps([change]).isdisjoint(leftovers)]
    applied = forward - undone
    lost = [change for change in changes if change.what in reverting and applied.isdisjoint(change.whose)]
    if lost:
        not_called = {run.steps[step] for step in run.reached}
        steps = _collect_steps(lost)
        advice = _advise(run, steps & not_called, _advice.explain_lost_work_without_call)
        is_by_undo = any(step.startswith(UNDO_PREFIX) for change in lost for step in change.whose)
        explain = _advice.explain_lost_work if is_by_undo else _advice.explain_second_effect
        return RunVerdict.LOST_WORK, "", advice or _advise(run, steps, explain)
    if left := [change for change in changes if change.whose and undone.issuperset(_collect_steps([change]))]:
        return RunVerdict.SILENT, "", _advise(run, _collect_steps(left), _advice.explain_second_effect)
    alerts = result.sagas.alerts
    if not remaining:
        return RunVerdict.CLEAN, alerts, _advise(run, result.sagas.unresolved, _advice.explain_shared_effect)
    if alerts:
        return RunVerdict.TOLD, alerts, ""
    return (RunVerdict.DONE if changes else RunVerdict.LISTED), "", ""


def _find_writing_steps(result: RunResult, written: Iterable[RemainingChange]) -> set[str]:
    """Return the steps that left a new value, such as an update that only a repeated input reaches.

    If the workflow did not complete, the steps after a failure may be compensations written by hand.
    """
    run = result.injector
    is_completed = result.outcome.status is WorkflowExecutionStatus.COMPLETED
    steps = takewhile(lambda step: is_completed or step not in run.failures, run.steps)
    names = {run.steps[step] for step in steps if not run.steps[step].startswith(UNDO_PREFIX)}
    return {name for change in written for name in change.whose if name in names}


def _drop_renewals(
    changes: Sequence[RemainingChange],
    written: Collection[RemainingChange],
    outcomes: Sequence[ExpectedState],
    forward: set[str],
) -> list[RemainingChange]:
    """Leave out each pair of changes that only replaces a generated value, such as an etag.

    A compensation that removes the committed item in place of the second run's own has renewed nothing.
    """
    remaining = list(changes)
    for old in (change for change in changes if change.what.endswith(REMOVED_SUFFIX)):
        is_by_forward_step = old.whose and forward.issuperset(old.whose)
        for new in remaining:
            is_candidate = new in written and (is_by_forward_step or new.whose == old.whose)
            if is_candidate and any(path.is_renewal(invert_change(old.what), new.what) for path in outcomes):
                remaining.remove(old)
                remaining.remove(new)
                break
    return remaining


def _collect_steps(changes: Iterable[RemainingChange]) -> set[str]:
    return {step.removeprefix(UNDO_PREFIX) for change in changes for step in change.whose}


def _advise(run: FaultInjector, steps: Iterable[str], explain: Callable[[AnyTool], str]) -> str:
    advice = {step: explain(run.tools[step]) for step in sorted(steps) if step in run.tools}
    return ". ".join(f"{step}: {text.removesuffix('.')}" for step, text in advice.items() if text)

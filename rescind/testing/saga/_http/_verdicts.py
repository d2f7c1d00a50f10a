"""Decides whether a run with a failed request shows a mistake of its step, and names the fix.

Such a run is first judged like any other. Its failure counts only if the step's own effect is wrong, and none of these
applies:

| The run is left out if | Example of a correct program |
|---|---|
| It timed out | The client waits a minute before it retries |
| A write reached the provider twice with one idempotency key | Stripe ignores the second, but localstripe does not |
| The call returned without the failed write, and the workflow went on | The receipt is optional |
| The lookup replaced a lost response, and no later write proved to be required | The receipt was never sent |
| An operator is alerted that the compensation may have stopped halfway | The refund is not safe to repeat |

The rule about the step's own effect leaves out what the workflow does after a real decline. For example, it ships
without a gift card. The injected permanent failure never led there, because the step's classifier does not know it.

The undo of a recovered call is also left out if the same failure has shown a mistake without that undo. A duplicate
would remain after it, and be blamed on the call's result.

One run fails although it ends with an alert: a compensation has returned after its write failed, and the lookup never
confirmed the undo. Such a compensation is not retried, so every brief outage would need an operator.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from rescind._core.contract._models import Repeat
from rescind._core.contract._tool import AnyTool
from rescind.testing import _advice
from rescind.testing.saga._http._injector import HttpFault
from rescind.testing.saga._http._plan import HttpRun
from rescind.testing.saga._http._requests import LOST_RESPONSES, Failure
from rescind.testing.saga._names import UNDO_PREFIX
from rescind.testing.saga._results import Point, RunVerdict
from rescind.testing.saga._run_evaluator import FaultRunEvaluator
from rescind.testing.saga._runner import RunResult

_WRONG_STATE_VERDICTS = frozenset({RunVerdict.SILENT, RunVerdict.DIFFERENT, RunVerdict.LOST_WORK})

_HttpRuns = Sequence[tuple[HttpRun, RunResult | None]]


@dataclass(slots=True)
class HttpFindings:
    """What the runs with a failed request have shown.

    Attributes:
        wrong: The runs that failed.
        passed: How many passed.
        left_out: How many show nothing, or were not made.
        warnings: The steps whose result after a lost response made their compensation fail, which alerts an operator.
    """

    wrong: list[Point] = field(default_factory=list[Point])
    passed: int = 0
    left_out: int = 0
    warnings: list[str] = field(default_factory=list[str])


def judge_http_runs(runs: _HttpRuns, evaluator: FaultRunEvaluator) -> HttpFindings:
    """Judge each planned run. One that was not made, or not finished, has no result."""
    findings = HttpFindings()
    suspects = dict[str, AnyTool]()
    exposing_faults = set[HttpFault]()
    for planned, result in runs:
        if result is None or result.injector.http.record.request is None or planned.fault in exposing_faults:
            findings.left_out += 1
            continue
        point = evaluator.evaluate_run(result)
        is_ignored = _is_ignored_undo_error(planned.fault, result, evaluator.leftovers)
        if is_ignored and not evaluator.is_reported_by_application(point):
            point = replace(point, found=RunVerdict.SILENT, why="only the lookup noticed")
            findings.wrong.append(_explain_point(point, planned.fault, result, evaluator))
        elif point.found in _WRONG_STATE_VERDICTS and _shows_mistake(planned, result, runs, evaluator):
            point = _explain_point(point, planned.fault, result, evaluator)
            advice = evaluator.advise_on_known_undo(planned.fault.step, result)
            findings.wrong.append(replace(point, advice=advice or point.advice))
            exposing_faults.add(planned.fault)
        elif point.is_right:
            findings.passed += 1
        else:
            findings.left_out += 1
        if _has_undo_failed_on_recovered_result(planned.fault, result):
            suspects[planned.fault.step] = result.injector.tools[planned.fault.step]
    # In a step that has failed, a duplicate may have kept the undo from succeeding.
    failed = {point.step for point in findings.wrong}
    findings.warnings = [
        f"{step}: {_advice.explain_wrong_recovered_result(tool)}"
        for step, tool in suspects.items()
        if step not in failed
    ]
    return findings


def _shows_mistake(
    planned: HttpRun, result: RunResult, runs: _HttpRuns, evaluator: FaultRunEvaluator
) -> bool:
    record = result.injector.http.record
    step = planned.fault.step.removeprefix(UNDO_PREFIX)
    if record.is_abandoned or record.has_repeated_key or step in result.sagas.unrepeated:
        return False
    if not planned.fault.is_in_undo and _has_done_without_write(planned.fault, result):
        return False
    if _has_skipped_only_optional_writes(planned.fault, result, runs):
        return False
    if evaluator.has_wrong_effect(step, planned.source):  # that is the finding of another run
        return False
    return evaluator.has_wrong_effect(step, result)


def _has_done_without_write(fault: HttpFault, result: RunResult) -> bool:
    """Return whether the call returned despite the failure, and the workflow accepted its result.

    A resend after a lost response is judged all the same, because it can double the effect.
    """
    record = result.injector.http.record
    if not record.has_returned or (record.was_resent and fault.failure in LOST_RESPONSES):
        return False
    return result.undone_after_commit or fault.step not in result.sagas.undone_steps


def _has_skipped_only_optional_writes(fault: HttpFault, result: RunResult, runs: _HttpRuns) -> bool:
    """Return whether the step succeeded by its lookup, and may do without the writes that its call never reached.

    For example, a call opens a ticket, and ignores any error from adding a label. If the ticket's response is lost, the
    lookup finds the ticket, which lacks the label.
    """
    http = result.injector.http
    if fault.write is None or fault.failure not in LOST_RESPONSES or fault.step in result.sagas.undone_steps:
        return False
    if fault.step in http.writes or http.record.was_resent:  # a retry or a resend may have doubled the effect
        return False
    later = [
        (other.fault, refused)
        for other, refused in runs
        if other.fault.step == fault.step
        and other.fault.failure is Failure.FORBIDDEN
        and (other.fault.write or 0) > fault.write
    ]
    return bool(later) and not any(_is_required_write(other, refused) for other, refused in later)


def _is_required_write(fault: HttpFault, refused: RunResult | None) -> bool:
    """Return whether the run that refused a write shows that the call needs it. An incomplete run shows nothing."""
    if refused is None or refused.has_timed_out:
        return False
    record = refused.injector.http.record
    if record.request is None or record.is_abandoned:
        return False
    return not _has_done_without_write(fault, refused)


def _is_ignored_undo_error(fault: HttpFault, result: RunResult, leftovers: Collection[str]) -> bool:
    """Return whether a compensation returned although its write failed, and its lookup never confirmed the undo."""
    run = result.injector
    if not fault.is_in_undo or fault.step.removeprefix(UNDO_PREFIX) in leftovers:
        return False
    return run.http.record.was_ignored and not run.http.record.is_abandoned and fault.step in run.undos.errors


def _has_undo_failed_on_recovered_result(fault: HttpFault, result: RunResult) -> bool:
    """Return whether a step recovered from a lost response, and its compensation was then retried in vain."""
    run = result.injector
    is_recovered = result.undone_after_commit and not fault.is_in_undo and not run.http.record.has_returned
    return is_recovered and UNDO_PREFIX + fault.step in run.undos.errors


def _explain_point(point: Point, fault: HttpFault, result: RunResult, evaluator: FaultRunEvaluator) -> Point:
    why = "; ".join(filter(None, [_describe_fault(fault, result), point.why]))
    return replace(point, why=why, advice=f"{fault.step}: {_advise(fault, result, evaluator)}")


def _describe_fault(fault: HttpFault, result: RunResult) -> str:
    request = result.injector.http.record.request
    assert request is not None  # noqa: S101  (other runs are left out)
    if fault.write is None:
        return f"the response was lost, and the lookup's {request.endpoint} {fault.failure.value}"
    when = " after the provider had applied it" if fault.failure in LOST_RESPONSES else ""
    return f"write {fault.write}, {request.endpoint}, {fault.failure.value}{when}"


def _advise(fault: HttpFault, result: RunResult, evaluator: FaultRunEvaluator) -> str:
    record = result.injector.http.record
    if fault.write is None:
        return _advice.explain_swallowed_lookup_error()
    if fault.is_in_undo and record.was_resent and fault.failure in LOST_RESPONSES:
        return _advice.explain_client_retry()
    if fault.is_in_undo:
        return (
            _advice.explain_ignored_undo_error() if record.was_ignored else _advice.explain_interrupted_undo()
        )
    if record.was_ignored:
        return _advice.explain_ignored_call_error()
    tool = result.injector.tools[fault.step]
    is_absent = fault.step in result.sagas.absent_steps
    if fault.failure is Failure.FORBIDDEN and is_absent:
        return _advice.explain_several_writes()
    if record.was_resent:
        return _advice.explain_client_retry()
    allows_repeat = tool.repeats is Repeat.DEDUPLICATED or _advice.is_idempotent(tool)
    if not record.was_looked_up and (is_absent or not allows_repeat):
        return _advice.explain_false_decline(tool)
    if result.undone_after_commit and not is_absent:
        return _advice.explain_wrong_recovered_result(tool)
    if evaluator.baseline.injector.http.writes.get(fault.step, 0) > 1:
        return _advice.explain_several_writes()
    if result.injector.calls.lacks_key(fault.step):
        return _advice.explain_unsent_key()
    return _advice.explain_missed_effect(tool) if is_absent else _advice.explain_duplicate(tool)

"""Finds the point from which a reset can continue an unfinished saga, or the reason why there is none.

A reset repeats one workflow task with another time and random seed, and with every later signal. For example, task 10
computes `uuid4()` and schedules a deposit, and task 16 receives its result. A reset to 10 would call the deposit with
other arguments, so the point is 16. It is usually no later than it must be, so that a corrected address is read again.

There is no point in these cases, and `resume` refuses:

- The workflow is still running, its ID has a newer run, or another of its sagas did work after the point.
- A child workflow that started before the pivot has closed since, so the new run would never get its result.
- The block ran another step after the failed one, and then ended with the failed one's error.
- The workflow received a signal or Update after the point, and then completed.

If the point precedes a step that took effect, that step must get the same arguments again, or it fails with
`KeyReused`. After a deploy that changed them, a revert helps. After the operator's own reset, `resume` goes back to the
original run, unless the new run has received a signal, begun another saga or completed a step. A read that directly
follows a quick step is not repeated, so it keeps its old data. A running timer may start again from zero.

`plan_reset` is the entry, and changes nothing. `_choose_point` first drops the tasks that lie in an unusable span, and
then chooses among the rest. Every number here is an event ID: a task is the ID of the event that ended it, and
`math.inf` means "never". A point of 0 means that there is none.

The operator confirms a plan, which is then computed again and must be equal. So every part of it must be deterministic,
including the order of its lists.
"""

import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pydantic import Field
from temporalio.client import Client

from rescind._core.approvals._payloads import REQUEST_DECISION_ACTIVITY
from rescind._core.contract._models import FrozenModel
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol import _saga_activities as activities
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._remote_calls import FINISH_REMOTE_ACTIVITY
from rescind._core.resume._closed_run import ClosedRun, RunCall
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    describe_owner_workflow,
    describe_workflow_or_none,
    is_run_open,
)

_REPORT_ACTIVITIES = (activities.STORE_REPORT_ACTIVITY.name, activities.STORE_REPORT_LOCALLY_ACTIVITY.name)

_ENDING_ACTIVITIES = (activities.SEAL_ACTIVITY_NAME, *_REPORT_ACTIVITIES)

_WORK_IS_MISSING = ("failed", "rejected", "was_held")
"""The values of `StepProgress.progress` for a step whose work the new run still has to do.

`step_progress` in `ledger/sql/resume.sql` defines the values. A step without an effect is `rejected` if an operator has
given it up, `was_held` if an operator may have done its work, and `called_again` or `replaced` if a later step has or
may have taken its place. Otherwise it is `failed`. While an operator holds it, it is `held` instead.
"""

_NO_STEP = "none"
"""A key without calls in `ClosedRun.by_step`. The empty name would select the calls that concern the whole saga."""


class _Span(NamedTuple):
    """Two event IDs. No task strictly between them is a usable reset point."""

    start: float
    end: float


class ResetPlan(FrozenModel):
    """How to continue an unfinished saga.

    Attributes:
        obstacle: Why no reset is safe, or None.
        run_id: The closed run.
        base_run_id: The earlier run to reset instead, if the closed run is only a reset of it that went wrong.
        event_id: The event that ended the workflow task to repeat.
        stopped_by: Who cancelled or terminated the workflow and why, if anybody did.
        repeated_calls: The calls that are not steps, and that the reset would make again.
        recomputed_steps: The steps with an effect whose arguments are computed again, because no later task is usable.
        awaited_steps: The failed steps about which the new run has already asked, and that the ledger must approve.
        may_fail_again: Whether an earlier reset changed a step's arguments, and this one has to send them again.
        warnings: What else may make the new run differ from the old one.
        has_risk: Whether work could happen twice or be missing, so that a person must read the preview.
    """

    obstacle: str | None = None
    run_id: str = ""
    base_run_id: str = ""
    event_id: int = 0
    stopped_by: str | None = None
    repeated_calls: list[str] = Field(default=[])
    recomputed_steps: list[str] = Field(default=[])
    awaited_steps: list[str] = Field(default=[])
    may_fail_again: bool = False
    warnings: list[str] = Field(default=[])
    has_risk: bool = False


async def plan_reset(
    client: Client,
    sagas: ForwardSagas,
    saga_id: str,
    owner: OwnerWorkflowStatus,
    *,
    keeps_input: bool = False,
) -> ResetPlan:
    """Read the last run of the saga's workflow. With `keeps_input`, repeat as little of it as possible.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    if owner.run is None:
        return ResetPlan(obstacle="Temporal no longer has its workflow")
    if is_run_open(owner.run):
        return ResetPlan(
            obstacle="its workflow is still running, and a reset would discard what that has done since"
        )
    last = ClosedRun(client, strip_namespace(saga_id), owner.run.run_id, await sagas.list_steps(saga_id))
    await last.read()
    # `last` is the saga's last run. `run` is the one to reset, which is `last` unless an earlier reset went wrong.
    run, discarded = await _skip_failed_resets(client, last)
    point = _choose_point(run, keeps_input=keeps_input)
    repeated = [*_list_repeated_calls(run, point), *discarded]
    changed_arguments = _list_argument_warnings(last, run, point)
    risks = list(_list_risks(run, point))
    children = [call.child for call in repeated if call.child]
    other = _find_other_saga(run, point) or strip_namespace(await sagas.find_later_saga(saga_id, children))
    newest_with_id = await describe_workflow_or_none(client, run.workflow_id)
    obstacle: str | None
    if not point:
        obstacle = "its workflow's last run has no point after the pivot from which it could continue"
    elif newest_with_id and newest_with_id.run_id != last.run_id:
        obstacle = "a newer workflow has the same ID"
    elif other:
        obstacle = f"a reset would discard or repeat work of the saga {parse_saga_id(other).short_name}"
    else:
        obstacle = _find_own_obstacle(run, point) or await _find_lost_child(client, run, point)
    return ResetPlan(
        obstacle=obstacle,
        run_id=last.run_id,
        base_run_id="" if run is last else run.run_id,
        event_id=point,
        stopped_by=last.stopped_by or run.stopped_by,
        repeated_calls=_list_names(repeated),
        may_fail_again=bool(changed_arguments),
        warnings=[*changed_arguments, *risks, *_list_warnings(run, point)],
        has_risk=bool(repeated or risks),
        awaited_steps=[name for name, wait in _list_waits(run) if wait.start < point < wait.end],
        recomputed_steps=_list_recomputed_steps(run, point),
    )


async def _skip_failed_resets(client: Client, run: ClosedRun) -> tuple[ClosedRun, list[RunCall]]:
    """Return the run to reset, and the application's calls that later runs have made.

    If a reset has called the payout with other arguments, only the run before it has the payout's result. That one is
    used, unless the later run has received a new signal, begun another saga or completed a step of its own.
    """
    discarded = list[RunCall]()
    while _list_changed_calls(run) and run.reset_run_ids and not _find_other_saga(run, run.forked_at):
        base = ClosedRun(client, run.saga, run.reset_run_ids[-1], [*run.steps.values()])
        if not await describe_workflow_or_none(client, base.workflow_id, base.run_id):
            break
        await base.read()
        if run.message_count > base.message_count or _has_new_step(run, base):
            break
        discarded += _list_repeated_calls(run, run.forked_at)
        run = base
    return run, discarded


def _has_new_step(run: ClosedRun, base: ClosedRun) -> bool:
    """Return whether `run` has called a step that `base` has not, and that call has not failed."""
    calls = (call for call in run.calls if call.saga == run.saga and call.is_forward)
    return any(not call.has_failed and not _find_call_task(base, call.step) for call in calls)


def _list_changed_calls(run: ClosedRun) -> list[RunCall]:
    """Return the saga's calls that the ledger rejected, because a reset had changed their arguments."""
    changed = list[RunCall]()
    for call in run.calls:
        failure = call.activity.failure if call.activity else None
        if call.saga == run.saga and failure and failure.application_failure_info.type == "KeyReused":
            changed.append(call)
    return changed


def _list_argument_warnings(last: ClosedRun, run: ClosedRun, point: int) -> list[str]:
    """Warn of each call that `last` made with changed arguments, and that a reset of `run` would make again."""
    warnings = list[str]()
    for call in _list_changed_calls(last):
        is_call_kept = 0 < _find_call_task(run, call.step) < point
        if not is_call_kept:
            warnings.append(
                f"an earlier reset called {call.step} with other arguments than it had at first, and was rejected. "
                "If a deploy has changed them, revert that first"
            )
    return warnings


def _find_call_task(run: ClosedRun, step: str) -> int:
    """Return the last task that sent a step's arguments, or 0. A reset to it would send those of today's code."""
    return max((call.task for call in run.by_step[step] if call.is_forward), default=0)


def _choose_point(run: ClosedRun, *, keeps_input: bool) -> int:
    """Return a usable task after everything that has chosen the saga's path, or else the last one before that, or 0."""
    pivot = next(iter(run.steps), _NO_STEP)  # the ledger lists the pivot first
    pivot_calls = run.by_step.get(pivot)
    if not pivot_calls:
        return 0
    pivot_task = pivot_calls[0].task
    last_call = _find_last_call(run)
    spans = [*_list_stops(run, last_call), *_list_open_work(run, pivot_task)]
    waits = [span for _, span in _list_waits(run)]
    outside_waits = _select_tasks(run, pivot_task, [*spans, *waits])
    # A concurrent branch may have applied a step while another waited for an operator.
    with_waits = _select_tasks(run, pivot_task, spans)

    # The point should follow three bounds, `path_chosen <= called <= undone`. If no task does, the latest bound is
    # given up first. For each bound, a task outside the waits for an operator is preferred.
    path_chosen = _find_last_path_choice(run, pivot_task, last_call)
    # A task between a step's announcement and its call is safe only as long as no deploy changes its request.
    call_tasks = [_find_call_task(run, name) for name, step in run.steps.items() if step.has_effect]
    called = max([path_chosen, *call_tasks])
    is_rejected = any(step.progress == "rejected" for step in run.steps.values())
    undone = _find_kept_undo(run, called, is_rejected=is_rejected)
    for bound in (undone, called, path_chosen):
        for tasks in (outside_waits, with_waits):
            if later := [task for task in tasks if task > bound]:
                return _pick_task(run, later, keeps_input=keeps_input, is_rejected=is_rejected)
    return max(outside_waits, default=0)


def _pick_task(run: ClosedRun, tasks: list[int], *, keeps_input: bool, is_rejected: bool) -> int:
    """Choose among usable tasks, given in ascending order. An earlier one lets the workflow read more data again."""
    if keeps_input:
        return tasks[-1]
    if is_rejected:
        return tasks[0]  # an operator who has given up a step may have corrected it by a signal
    # A reset delivers all later signals together, but a late "withdraw" must stay late.
    return next((task for task in tasks if task > run.last_message), tasks[-1])


def _find_last_path_choice(run: ClosedRun, pivot_task: int, last_call: int) -> float:
    """Return the last event that chose the saga's path: the start of a step with an effect, or a timer's firing.

    For example, if a return window has closed and the payout has begun, the reset must not open the window again.
    """
    step_starts = [
        run.by_step[name][0].task for name, step in run.steps.items() if step.has_effect and run.by_step[name]
    ]
    firings = [timer.end for timer in run.timers.values() if timer.has_fired and timer.end < last_call]
    return max([*step_starts, *firings, pivot_task])


def _find_kept_undo(run: ClosedRun, called: float, *, is_rejected: bool) -> float:
    """Return the last task with an undo that the reset point should follow, or else `called`.

    A reset does not redo an undone step, so the new run should not get the chance to keep it. But the point must not
    skip what an operator may have repaired, such as a failed undo or an address that was read. The preview then warns.

    Args:
        run: The run to reset.
        called: The bound that the point follows anyway, because of the steps with an effect.
        is_rejected: Whether an operator has given up a step.
    """
    undone = max([called, *run.undo_tasks.values()])
    # The calls that a point after `undone` would not repeat, unlike one after `called`.
    skipped = [call for call in run.calls if called < call.task <= undone]
    without_effect = {name for name, step in run.steps.items() if not step.has_effect}
    if any(call.has_failed and call.saga == run.saga and call.step not in without_effect for call in skipped):
        return called  # for example a failed undo
    has_read = any(call.is_undeclared for call in skipped)
    if is_rejected:
        # The operator may have corrected the data that is read, or have sent it in a signal.
        has_later_message = run.last_message > called
        return called if has_read or has_later_message else undone
    survived_failure = run.rolled_back_by not in (None, run.report.failed_at)
    if has_read and survived_failure and not run.stopped_by:
        return called  # the block went on after that savepoint's rollback, so the read may be what ended it
    has_failure = any(call.has_failed and called < call.end <= undone for call in run.calls)
    if has_read or has_failure:
        # If a read has made a savepoint fail, a better answer would only let the workflow go on without the undone
        # steps. So the point follows that rollback, but not a later undo for which the workflow asked.
        return max(called, run.rolled_back_at)
    return undone


def _select_tasks(run: ClosedRun, pivot_task: float, spans: Iterable[_Span]) -> list[int]:
    """Return the tasks from `pivot_task` on that lie in no span.

    A span's ends are usable. Of the tasks 4, 10, 16 and 22, the span from 10 to 22 drops only 16.
    """
    remaining = sorted(spans, reverse=True)
    covered_until = pivot_task
    usable = list[int]()
    for task in run.tasks:
        while remaining and remaining[-1].start < task:
            covered_until = max(covered_until, remaining.pop().end)
        if task >= covered_until:
            usable.append(task)
    return usable


def _find_block_end(run: ClosedRun) -> float:
    """Return the task in which the block ended without a commit, or infinity if it did not."""
    ends = (call.task for call in run.by_step[""] if call.name == activities.BEGIN_UNWIND_ACTIVITY.name)
    return min(ends, default=math.inf)


def _find_last_step(run: ClosedRun) -> int:
    """Return the last task in which the saga began a step, or 0."""
    return max((calls[0].task for name, calls in run.by_step.items() if name and calls), default=0)


def _find_last_call(run: ClosedRun) -> int:
    """Return the last task in which the block began a step or another call."""
    end = min(_find_block_end(run), run.cancelled_at)
    others = (call.task for call in run.calls if call.is_undeclared and call.task < end)
    return max([_find_last_step(run), *others])


def _list_stops(run: ClosedRun, last_call: int) -> Iterator[_Span]:
    """Yield what follows a cancellation, a changed call, or the failure or deadline that may have ended the block."""
    changed_at = [call.task for call in _list_changed_calls(run)]
    yield _Span(min([run.cancelled_at, *changed_at]), math.inf)
    end = _find_block_end(run)
    if end == math.inf:
        return
    last_step = _find_last_step(run)
    failures = [call.end for call in run.calls if call.has_failed and not call.saga and call.end > last_step]
    deadlines = [timer.end for timer in run.timers.values() if timer.has_fired and timer.end > last_call]
    # If the workflow does not ask an operator about the step, as in a savepoint, it would raise that error again.
    fatal = run.by_step[run.report.failed_at or _NO_STEP]
    if not any(call.name == REQUEST_DECISION_ACTIVITY.name for call in fatal):
        failures += [call.end for call in fatal if call.has_failed]
    yield _Span(min([end, *failures, *deadlines]), math.inf)


def _list_open_work(run: ClosedRun, pivot_task: int) -> Iterator[_Span]:
    """Yield the spans of the work that the new run could not take over, if it began in `pivot_task` or later."""
    for timer in run.timers.values():
        # An overdue timer fires immediately, so `wait_for` would cancel a charge that had succeeded in time.
        if timer.is_overdue and timer.task >= pivot_task:
            yield _Span(timer.task, timer.end)
    for call in run.calls:
        if call.task < pivot_task:
            continue
        if _is_external(call):  # the end of the run may have ended a child or an operation
            yield _Span(call.task, call.end)
        if call.is_open_request and call.saga == run.saga:
            yield _find_request_span(run, call)
    for begin, _ in run.remote_calls:
        # Within a remote step, its call would be sent again without asking the ledger.
        if begin.saga == run.saga and begin.task >= pivot_task:
            yield _Span(begin.end, _find_remote_finish(run, begin))


def _is_external(call: RunCall) -> bool:
    """Return whether the call is the application's child workflow, Nexus operation or signal to another workflow."""
    return not (call.activity or is_internal_activity(call.name))


def _find_request_span(run: ClosedRun, request: RunCall) -> _Span:
    """Return the tasks that a request for an approval, or for a decision about a failed step, makes unusable."""
    step = run.steps.get(request.step)
    if step is None:
        return _Span(request.end, math.inf)
    answer = _find_answer(run, request)
    if request.name != REQUEST_DECISION_ACTIVITY.name:
        return _Span(request.end, answer)  # the wait for an approval
    if step.progress in _WORK_IS_MISSING:
        # The task that received the refusal, and all later ones. `_list_waits` has the time before it.
        return _Span(answer - 1, math.inf)
    if step.progress in ("called_again", "replaced") or _was_continued(run, request):
        return _Span(request.end, answer)
    return _Span(request.end, math.inf)


def _find_remote_finish(run: ClosedRun, begin: RunCall) -> float:
    """Return the task that began to record the outcome of a remote step's call, or infinity."""
    finishes = (
        call.task
        for call in run.by_step[begin.step]
        if call.name == FINISH_REMOTE_ACTIVITY.name and call.task > begin.task
    )
    return next(finishes, math.inf)


def _find_answer(run: ClosedRun, request: RunCall) -> float:
    """Return the task in which the run stopped waiting for a request, or infinity if it never did."""
    following = (
        call.task
        for call in run.by_step[request.step]
        if call.task > request.task and call.name != activities.AWAIT_DECISION_ACTIVITY.name
    )
    return next(following, math.inf)


def _was_continued(run: ClosedRun, request: RunCall) -> bool:
    """Return whether the block went on after a failed step, unlike one that was confirmed only after it had ended."""
    return run.steps[request.step].progress == "done" and run.report.failed_at != request.step


def _list_waits(run: ClosedRun) -> Iterator[tuple[str, _Span]]:
    """Yield each step whose work is missing, with the span in which the run waited for an operator because of it."""
    for name, step in run.steps.items():
        if step.progress not in _WORK_IS_MISSING:
            continue
        for call in run.by_step[name]:
            if call.is_open_request and call.name == REQUEST_DECISION_ACTIVITY.name:
                yield name, _Span(call.end, _find_answer(run, call))


def _list_risks(run: ClosedRun, point: int) -> Iterator[str]:
    """Yield what may make a run that is reset to this point pay twice, or lack work that it relies on."""
    if fallbacks := _list_names(_list_fallbacks(run)):
        yield (
            "these calls were already made after the failure, and may have replaced what failed: "
            f"{', '.join(fallbacks)}. If so, use `keep` instead"
        )
    for name, step in run.steps.items():
        if step.is_undone and run.undo_tasks.get(name, math.inf) >= point:
            yield (
                f"{name} was undone, and a reset does not redo it. Unless the new run rolls it back too, later steps "
                "run without it and the commit is refused. In that case, use `keep` or `undo` instead"
            )
    # A reset discards the event at its point. If the task never started, that can be the firing of a timer.
    if any(timer.is_overdue and timer.task < point <= timer.end for timer in run.timers.values()):
        yield "a timer that began before the pivot has expired or soon will, and may cancel the remaining work"


def _list_warnings(run: ClosedRun, point: int) -> Iterator[str]:
    """Yield what else may make a run that is reset to this point differ from the old one."""
    for name, step in run.steps.items():
        if step.progress == "rejected" and any(call.task < point for call in run.by_step[name]):
            yield f"{name} will not get corrected data, because the workflow cannot safely be reset any further back"
    if run.last_message >= point and _find_last_call(run) >= point:
        yield "later signals and Updates arrive again at once, so the workflow may take another branch than before"
    if operations := _list_names(call for call in _list_unseen_work(run, point) if not call.child):
        yield f"if {', '.join(operations)} has ended since the workflow stopped, the new run never gets its result"


def _list_unseen_work(run: ClosedRun, point: int) -> list[RunCall]:
    """Return the children and Nexus operations that the new run inherits, and whose end the old one has not seen."""
    return [call for call in run.calls if _is_external(call) and call.task < point and call.end == math.inf]


async def _has_child_closed(client: Client, call: RunCall) -> bool:
    if call.ends_with_parent:
        return True
    child = await describe_owner_workflow(client, f"{call.child}/{call.child_run_id}")
    return not is_run_open(child.run)


async def _find_lost_child(client: Client, run: ClosedRun, point: int) -> str | None:
    """Return an obstacle if the new run would never learn that one of its child workflows has closed.

    Temporal tells the new run of a child's end only if the old run has seen it, or if it is still to come.
    """
    for call in _list_unseen_work(run, point):
        if call.child_run_id and await _has_child_closed(client, call):
            return (
                f"its child workflow {call.child} has closed since the workflow stopped, and a new run would never "
                "get that child's result. Only if the workflow never waits for that child, you can continue it with "
                f"`temporal workflow reset`, at event {point}"
            )
    return None


def _list_writes(run: ClosedRun) -> list[RunCall]:
    """Return the calls of the whole workflow that are not steps, and are not known to be read-only."""
    calls = [call for call in run.calls if call.listed_name and call.is_undeclared]
    if run.read_only_calls is not None:
        return [call for call in calls if call.listed_name not in run.read_only_calls]
    # If the reads were not recorded, only the report shows one: it omits one that the block has made.
    reported_at = max((call.task for call in run.by_step[""] if call.name in _REPORT_ACTIVITIES), default=0)

    def is_read(call: RunCall) -> bool:
        if not call.activity or call.listed_name in run.report.untracked_calls:
            return False
        return call.task < reported_at and run.was_called_in_block(call.name)

    return [call for call in calls if not is_read(call)]


def _list_repeated_calls(run: ClosedRun, point: int) -> list[RunCall]:
    """Return the application's calls that would start again."""

    def is_repeated(call: RunCall) -> bool:
        # The new run inherits an open child or Nexus operation, but an activity that had not ended runs again.
        return call.end >= point if call.activity else call.task >= point

    return [call for call in _list_writes(run) if is_repeated(call)]


def _list_names(calls: Iterable[RunCall]) -> list[str]:
    return [*dict.fromkeys(call.listed_name or call.name for call in calls)]


def _list_fallbacks(run: ClosedRun) -> list[RunCall]:
    """Return the application's calls that began after the failure that the reset is to repair."""
    missing = [name for name, step in run.steps.items() if step.progress in _WORK_IS_MISSING]
    calls = [call for name in missing for call in run.by_step[name]]
    failures = [call.end for call in calls if call.has_failed or call.name == REQUEST_DECISION_ACTIVITY.name]
    failed_at = min([*failures, _find_block_end(run) - 1])
    return [call for call in _list_writes(run) if call.task > failed_at]


def _list_recomputed_steps(run: ClosedRun, point: int) -> list[str]:
    """Return the steps with an effect that the run had not yet scheduled at this point."""
    steps = (name for name, step in run.steps.items() if step.has_effect)
    return [name for name in steps if not any(call.task < point for call in run.by_step[name])]


def _find_other_saga(run: ClosedRun, point: int) -> str | None:
    """Return another saga of the run that was open at this point, or has acted since."""
    others = [call for call in run.calls if call.saga not in ("", run.saga)]
    endings = [call for call in others if call.name in _ENDING_ACTIVITIES]
    ended = {call.saga for call in endings}
    for call in others:
        if not call.step:
            continue
        if call.end > point:
            return call.saga
        # `plan_reset` asks the ledger about a saga without a key, which the end of the workflow may have undone.
        if call.saga not in ended and parse_saga_id(call.saga).key:
            return call.saga
    return next((call.saga for call in reversed(endings) if call.task >= point), None)


def _find_own_obstacle(run: ClosedRun, point: int) -> str | None:
    """Return why the saga's own block could not finish from this point."""
    failed = run.steps.get(run.report.failed_at or "")
    if failed and failed.progress == "replaced":
        return (
            f"its block went on after {failed.step} had failed, and then ended with that error. What it did "
            "meanwhile may have replaced that step, so a reset would only repeat the failure"
        )
    if run.last_message < point:
        return None
    if recomputed := _list_recomputed_steps(run, point):
        return f"a reset would compute the arguments of {recomputed[0]} again, and a later signal could change them"
    # For example, a client's retry of the payment that was refused, or the signal that closed a front desk.
    has_refused = any(call.saga not in ("", run.saga) and call.task >= point for call in run.calls)
    if has_refused or run.last_event.HasField("workflow_execution_completed_event_attributes"):
        return (
            "its workflow went on, and a reset would deliver its later signals and Updates again, all at once"
        )
    return None

"""Decides whether an `undoable` activity that the workflow calls locally can be a quick step.

The answer depends on the worker, the declaration and the call's options, all of which may have changed by the time of
a replay. So a replay follows only the history: a patch says that the run's local calls are quick, and a marker says
from which call on one activity or compensation is an exception, or is no longer one.

Consecutive quick steps run within one workflow task, and a cancellation or a signal arrives only when that task ends.
`_local_activities.py` ends the task between two steps once it has lasted a second. A cancelled saga may run one more
step after that delay, and then undo it. If the next step cannot be undone, the workflow first waits up to a second for
any pending cancellation.

If a worker dies during a quick step, Temporal repeats the whole workflow task, and the ledger returns the results of
the steps that had finished. The repeated task can behave differently, for example because `workflow.now()` has changed:

- If it calls a finished step with other arguments, the step fails with `KeyReused`.
- If it takes another branch and leaves out a finished step, that step is undone. If a later step may have relied on it,
  the whole saga is undone.
- If it does not enter the same saga, for example because its saga key differs, that saga's steps stay until the
  workflow ends, and are undone only then.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import cast
from weakref import WeakKeyDictionary

from temporalio import workflow
from temporalio.worker import StartLocalActivityInput

from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._tool import MAX_QUICK_TIMEOUT
from rescind._core.protocol._keys import shorten_id
from rescind._core.saga._patches import MAX_MARKER_NAME_BYTES, Marker, Patch

QUICK_STEPS_EXTERN_FUNCTION = "rescind_quick_here"
"""Registered by workers that run quick steps as local activities."""

UNDOABLE_EXTERN_FUNCTION = "rescind_undoable_here"
"""Returns the names of the worker's own `undoable` activities."""

NO_ACTIVITIES_EXTERN_FUNCTION = "rescind_no_activities_here"
"""Registered by workers with `no_remote_activities`, whose task queue may have no activity worker."""

local_call = ContextVar[StartLocalActivityInput | None]("rescind_local_call", default=None)
"""The application's local call that the current task runs as a step."""

_LIMIT = f"at most {MAX_QUICK_TIMEOUT.total_seconds():g} seconds"

_warnings: set[str] = set()


def can_call_locally(call: StartLocalActivityInput) -> bool:
    """Return whether a local call meets the conditions of a quick `Tool`. This may write a marker."""
    declared = UNDOABLE_ACTIVITIES[call.activity].declared
    timeouts = filter(None, (call.start_to_close_timeout, call.schedule_to_close_timeout))
    problem = None
    if declared.undo is None:
        problem = "it cannot be undone, and a local activity would delay a cancellation"
    elif min(timeouts, default=timedelta()) > MAX_QUICK_TIMEOUT:
        problem = f"the call needs a timeout of {_LIMIT}"
    elif declared.options.get("undo_timeout", timedelta()) > MAX_QUICK_TIMEOUT:
        problem = f"its declaration needs an undo_timeout of {_LIMIT}"
    elif call.activity_id:
        # The history has no input of a local activity, so only the ID shows whose step failed.
        problem = "the call must not set an activity_id"
    return _get_run_modes().is_local(call.activity, _find_worker_problem(call.activity) or problem)


def can_undo_locally(activity: str) -> bool:
    """Return whether the compensation of a quick call may be a local activity. This may write a marker.

    The declaration must set `undo_timeout`, because the default is too long.
    """
    is_slow = UNDOABLE_ACTIVITIES[activity].tool.undo_timeout > MAX_QUICK_TIMEOUT
    problem = f"its declaration needs an undo_timeout of {_LIMIT}" if is_slow else None
    return _get_run_modes().is_local(f"{activity}.undo", _find_worker_problem(activity) or problem)


def _find_worker_problem(activity: str) -> str | None:
    functions = cast("Mapping[str, Callable[[], Collection[str]]]", workflow.extern_functions())
    if QUICK_STEPS_EXTERN_FUNCTION not in functions:
        return "the worker needs RescindPlugin(quick_steps=True) and a workflow cache"
    # The SDK has checked that the worker has the activity, but it may be a dynamic one, or have been declared too late.
    if activity not in functions[UNDOABLE_EXTERN_FUNCTION]():
        return "the workflow's worker must register the activity, and import its declaration before it starts"
    return None


class _RunModes:
    """Records in the history which of a run's local calls and their compensations may be local activities.

    The activities of each name begin as local ones. A marker with the name and a call's number switches them to regular
    activities from that call on, and a later marker switches them back. So each call must be counted exactly once.
    """

    def __init__(self) -> None:
        has_quick_steps = QUICK_STEPS_EXTERN_FUNCTION in workflow.extern_functions()
        is_wanted = has_quick_steps or workflow.unsafe.is_replaying()
        self._is_enabled = is_wanted and Patch.QUICK_CALLS.is_active()
        self._counts = Counter[str]()
        self._regular: set[str] = set()  # the names that currently run as regular activities

    def is_local(self, name: str, problem: str | None) -> bool:
        """Return whether the next activity of this name may be local. `problem` prevents that, except in a replay."""
        is_replaying = workflow.unsafe.is_replaying()
        warning = f"{name} runs as a regular activity, although the workflow's call is local: {problem}"
        if problem and not is_replaying and warning not in _warnings:
            _warnings.add(warning)
            workflow.logger.warning(warning)
        self._counts[name] += 1
        if not self._is_enabled:
            return False
        # A live run switches if its mode contradicts `problem`. A replay switches wherever the history did.
        if is_replaying or (name in self._regular) != bool(problem):
            suffix = f"{shorten_id(name, MAX_MARKER_NAME_BYTES)}-{self._counts[name]}"
            if Marker.SWITCH_LOCAL_CALL.is_active(suffix):
                self._regular ^= {name}
        return name not in self._regular


_modes_by_run: WeakKeyDictionary[asyncio.AbstractEventLoop, _RunModes] = WeakKeyDictionary()


def _get_run_modes() -> _RunModes:
    run = asyncio.get_running_loop()
    if run not in _modes_by_run:
        _modes_by_run[run] = _RunModes()
    return _modes_by_run[run]


@dataclass
class _TaskEnds:
    """Whether a run ends its long workflow tasks with a step, as it does at first, or with a timer.

    Once a run has needed a timer, it keeps using timers, so that one marker is enough. `count` numbers the decisions
    until then, and is the suffix of that marker's ID.
    """

    count: int = 0
    uses_timer: bool = False


_task_ends_by_run: WeakKeyDictionary[asyncio.AbstractEventLoop, _TaskEnds] = WeakKeyDictionary()


def can_end_task_with_step(*, can_roll_back: bool) -> bool:
    """Return whether the next step may end a long workflow task as a regular activity. This may write a marker.

    A pending cancellation arrives only after that step, so it must be one that a rollback undoes. The step also waits
    in a task queue, where a local call's deadline could expire.
    """
    ends = _task_ends_by_run.setdefault(asyncio.get_running_loop(), _TaskEnds())
    if ends.uses_timer or not Patch.END_TASK_WITH_STEP.is_active():
        return False
    call = local_call.get()
    has_deadline = call is not None and bool(call.schedule_to_close_timeout or call.schedule_to_start_timeout)
    may_lack_worker = NO_ACTIVITIES_EXTERN_FUNCTION in workflow.extern_functions()
    needs_timer = not can_roll_back or has_deadline or may_lack_worker
    ends.count += 1
    if needs_timer or workflow.unsafe.is_replaying():
        ends.uses_timer = Marker.END_TASKS_WITH_TIMER.is_active(str(ends.count))
    return not ends.uses_timer

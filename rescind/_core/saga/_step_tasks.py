"""The tasks that run a saga's steps, and the steps whose result never reached the workflow's code.

The answers choose commands, because a step that took effect unnoticed is undone before the next step or the commit.
A changed answer therefore needs a `Patch`. `tests/rescind/saga/test_step_tasks.py` has the cases.
"""

import asyncio
from collections.abc import Iterator, Mapping
from typing import Any
from weakref import WeakKeyDictionary

from rescind._core.protocol._report import Record
from rescind._core.protocol._states import RecordState
from rescind._core.saga._cancellation import is_result_dropped
from rescind._core.saga._step_records import StepRecords

_APPLIED_OR_UNDOING = frozenset({RecordState.APPLIED, RecordState.UNDOING})
_MAY_BE_APPLIED = _APPLIED_OR_UNDOING | {RecordState.INTENDED}


class StepTasks:
    """Tracks each step from its push until its caller has its result or its error."""

    def __init__(self, steps: StepRecords) -> None:
        self._steps = steps
        self._steps_by_task: WeakKeyDictionary[asyncio.Task[Any], str | None] = WeakKeyDictionary()
        # The task of each running step, ordered by start.
        self._running: dict[str, asyncio.Task[Any] | None] = {}
        # By the task of an intercepted call, the task that made the call, or None once it has dropped the result.
        self._callers: dict[asyncio.Task[Any], asyncio.Task[Any] | None] = {}
        self._abandoned: list[Record] = []  # steps that raised to their caller
        self._cancelled: list[Record] = []  # steps whose cancellation came too late to settle or reach them

    @property
    def steps_by_task(self) -> Mapping[asyncio.Task[Any], str | None]:
        """The step that each task has started, or None for a task that has started several. It is not a copy."""
        return self._steps_by_task

    def assign_to_current_task(self, record: Record) -> None:
        """Note that the current task has pushed this step."""
        if task := asyncio.current_task():
            self._steps_by_task[task] = None if task in self._steps_by_task else record.step

    def forget_current_task(self) -> None:
        """Let the current task stand for the next step that it pushes."""
        if task := asyncio.current_task():
            self._steps_by_task.pop(task, None)

    def start(self, record: Record) -> None:
        """Mark a step as running in the current task."""
        record.running = True
        self._running[record.step] = asyncio.current_task()

    def abandon(self, record: Record) -> None:
        """Note that a running step raises to its caller."""
        self._abandoned.append(record)
        task = self._running[record.step]
        if record.state is RecordState.INTENDED and task and task.cancelling():
            self._cancelled.append(record)

    def finish(self, record: Record) -> None:
        """Mark a step as no longer running."""
        record.running = False
        del self._running[record.step]

    def watch_call[TaskT: asyncio.Task[Any]](self, call: TaskT) -> TaskT:
        """Count an intercepted call's step as cancelled if its caller is cancelled just before it gets the result.

        asyncio then raises the cancellation in the caller and drops the result, although the step is applied.
        """

        def stop_watching(_: object) -> None:  # runs immediately before the caller
            self._note_dropped_result(call)
            del self._callers[call]

        self._callers[call] = asyncio.current_task()
        call.add_done_callback(stop_watching)
        return call

    def _note_dropped_result(self, call: asyncio.Task[Any]) -> None:
        if call.done() and is_result_dropped(self._callers[call], call):
            self._callers[call] = None  # so that the step is noted only once
            step = self._steps_by_task.get(call)
            self._cancelled += [record for record in self._steps.records if record.step == step]

    @property
    def has_any(self) -> bool:
        """Whether a step is running, or an intercepted call has yet to hand over its result."""
        return bool(self._running or self._callers)

    def iter_running_steps(self) -> Iterator[str]:
        """Return the names of the running steps, newest first."""
        return reversed(self._running)

    def has_running_cancelled_step(self) -> bool:
        """Return whether the workflow has cancelled a step that has not ended yet."""
        return any(task and task.cancelling() for task in self._running.values())

    def has_noted_cancelled_step(self) -> bool:
        """Return whether `list_cancelled_steps` has an entry already, without looking for dropped results."""
        return any(record.state in _MAY_BE_APPLIED for record in self._cancelled)

    def list_cancelled_steps(self) -> list[Record]:
        """Return the steps whose cancellation arrived too late to settle them, or even to reach them."""
        for call in self._callers:
            self._note_dropped_result(call)
        return [record for record in self._cancelled if record.state in _MAY_BE_APPLIED]

    def get_abandoned_steps(self) -> list[Record]:
        """Return the steps that are applied or being undone although their caller received an error."""
        return [record for record in self._abandoned if record.state in _APPLIED_OR_UNDOING]

    def was_delivered(self, record: Record) -> bool | None:
        """Return whether a step that has ended returned its result to the code, or None if another run called it."""
        if record.started is None:  # the record comes from the ledger
            return None
        return all(each is not record for each in (*self._abandoned, *self._cancelled))

"""What a saga's partial rollbacks share: its savepoints' scopes, and the rollbacks that others must wait for.

`_partial_rollback.py` and `own_undo/` run those rollbacks.
"""

import asyncio
import contextvars
from collections.abc import Sequence

from temporalio import workflow

from rescind._core.contract._models import UndoReason
from rescind._core.protocol._report import Record


class SavepointScope:
    """The steps started within one savepoint.

    A step belongs to the scope if it runs in the block's task or in a task created inside the block.

    Attributes:
        records: The scope's steps, including those of nested scopes.
        undeclared_calls: The names of its calls about which its rollback would alert, also in nested scopes.
        rolled_back: True once the rollback has begun. No further step may start in the scope.
        exited: True once the block has exited without a rollback. Later steps belong to the outer scope.
        outer: The enclosing scope of the same saga.
        previous: The enclosing scope of any saga.
    """

    def __init__(self, saga: str) -> None:
        self.saga = saga
        self.records: list[Record] = []
        self.undeclared_calls = set[str]()
        self.rolled_back = False
        self.exited = False
        self.outer = get_savepoint_scope(saga)
        self.previous = _current_scope.get()
        self._task = asyncio.current_task()
        self._earlier_cancellations = self._task.cancelling() if self._task else 0

    def push(self, record: Record) -> None:
        """Add a step to this scope and all outer scopes."""
        self.records.append(record)
        if self.outer:
            self.outer.push(record)

    @property
    def is_cancelled(self) -> bool:
        """Whether the task of this scope or an outer scope was cancelled inside its block."""
        if not self.exited and self._task and self._task.cancelling() > self._earlier_cancellations:
            return True
        return self.outer is not None and self.outer.is_cancelled

    @property
    def is_rolled_back(self) -> bool:
        """Whether a rollback of this scope or an outer scope has begun."""
        return self.rolled_back or self.is_outer_rolled_back

    @property
    def is_outer_rolled_back(self) -> bool:
        """Whether a rollback of an outer scope has begun."""
        return self.outer is not None and self.outer.is_rolled_back


_current_scope = contextvars.ContextVar[SavepointScope | None]("rescind_savepoint", default=None)


def get_savepoint_scope(saga: str) -> SavepointScope | None:
    """Return the current task's innermost scope of the saga that has not exited."""
    scope = _current_scope.get()
    while scope is not None and (scope.exited or scope.saga != saga):
        scope = scope.previous
    return scope


def set_savepoint_scope(scope: SavepointScope | None) -> None:
    """Set the savepoint scope of the current task."""
    _current_scope.set(scope)


def is_savepoint_rolled_back(saga: str) -> bool:
    """Return whether a rollback of the caller's scope has begun."""
    scope = get_savepoint_scope(saga)
    return scope is not None and scope.is_rolled_back


class PartialRollbacks:
    """The savepoints and single undos of one saga.

    Attributes:
        reason: Why the latest partial rollback runs, for `UndoInput.why`. Once a compensation has stored the reason in
            the ledger, this is the name of that step.
        unrecorded_calls: The number of the workflow's calls to compensations that the ledger does not know yet. No
            compensation starts until the number is zero.
    """

    def __init__(self) -> None:
        self._tasks: list[asyncio.Task[None]] = []
        self._open_savepoints: list[SavepointScope] = []
        self._withdrawn_steps = set[str]()
        self.reason: UndoReason | str | None = None
        self.unrecorded_calls = 0

    @property
    def open_savepoints(self) -> Sequence[SavepointScope]:
        """The open savepoint blocks of all tasks."""
        return self._open_savepoints

    def open_savepoint(self, scope: SavepointScope) -> None:
        """Note that a savepoint's block begins."""
        self._open_savepoints.append(scope)

    def close_savepoint(self, scope: SavepointScope) -> None:
        """Note that a savepoint's block has ended. Its rollback may still follow."""
        self._open_savepoints.remove(scope)

    def add_task(self, task: asyncio.Task[None]) -> None:
        """Track a rollback that runs in the background or in another task."""
        self._tasks.append(task)

    @property
    def is_any_running(self) -> bool:
        """Whether such a rollback has yet to end."""
        return not all(task.done() for task in self._tasks)

    async def wait_for_tasks(self) -> None:
        """Wait until no such rollback is running. Do not yield if none is."""
        while self.is_any_running:
            await workflow.wait_condition(lambda: not self.is_any_running)

    def raise_task_errors(self) -> None:
        """Forget the rollbacks, which must have ended, and raise the error of one that has failed."""
        while self._tasks:
            self._tasks.pop().result()

    def set_reason(self, reason: UndoReason | str) -> None:
        """Set what the next compensations are given as their reason."""
        self.reason = reason

    def withdraw_step(self, step: str) -> None:
        """Note that `Saga.undo` cancels or undoes this step."""
        self._withdrawn_steps.add(step)

    def is_withdrawn(self, step: str) -> bool:
        """Return whether `Saga.undo` has cancelled or undone this step."""
        return step in self._withdrawn_steps

    def add_unrecorded_call(self) -> None:
        """Hold back the compensations, because the workflow's own call may overlap one."""
        self.unrecorded_calls += 1

    def remove_unrecorded_call(self) -> None:
        """Note that the ledger knows such a call, or need not know it."""
        self.unrecorded_calls -= 1

"""`Savepoint`, a block inside a saga that decides when its own steps are undone. `_partial_rollback.py` undoes them.

A savepoint tracks steps by task, because a position on the stack would include concurrent branches. For the same reason
it cannot span a continue-as-new.
"""

import asyncio
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import Self

from rescind._core.contract._errors import RollbackIncomplete
from rescind._core.saga import _exit
from rescind._core.saga._cancellation import is_workflow_cancelled, raise_if_evicted, run_shielded
from rescind._core.saga._model_calls import ModelCall, ModelResponse
from rescind._core.saga._partial_rollback import note_passed_calls, roll_back_steps, stop_saga
from rescind._core.saga._rollback_state import SavepointScope, set_savepoint_scope
from rescind._core.saga._state import SagaContext
from rescind._core.saga._step import raise_if_cancelled


class Savepoint(AbstractAsyncContextManager["Savepoint"]):
    """A block whose steps are undone in reverse order if it fails. The failure then propagates.

    Catch the failure outside the block to try an alternative; later steps get new idempotency keys. Steps of concurrent
    tasks outside the block are unaffected. An enclosing `asyncio.timeout` also rolls the block back. Workflow
    cancellation undoes the whole saga instead.

    An exception that is not a workflow failure propagates immediately. If it is caught, the steps are undone in the
    background, and the saga's next step or commit waits for that. If not, the workflow pauses and nothing is undone.

    Raises:
        RollbackIncomplete: A step could not be undone or has an unknown outcome, so the saga cannot continue. The cause
            is the original failure.
        SagaTakenOver: This run lost ownership of the saga before the rollback finished.
        asyncio.CancelledError: The workflow was cancelled during the rollback, which still completed.
    """

    def __init__(self, stack: SagaContext) -> None:
        self._context = stack
        self._scope: SavepointScope | None = None
        self._model_call: ModelCall | None = None
        self._outer_source = ModelResponse.source.get()

    async def __aenter__(self) -> Self:
        """Open the savepoint. Nothing is scheduled or written."""
        self._scope = SavepointScope(self._context.saga)
        set_savepoint_scope(self._scope)
        self._context.rollbacks.open_savepoint(self._scope)
        # In a model's tool call, the whole savepoint counts as one reversible call, for which the irreversible calls of
        # the same response wait. For example, one tool books in a savepoint while another would send the confirmation.
        self._model_call = ModelCall.find(self._context)
        self._outer_source = ModelResponse.source.get()
        if self._model_call:
            self._model_call.begin_delegation()
            inner = ModelResponse()  # the block's own calls must not wait for the block
            ModelResponse.source.set(lambda: inner)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Undo the block's steps if it failed."""
        scope = self._scope
        assert scope is not None  # noqa: S101  (set by __aenter__)
        if isinstance(error, GeneratorExit):  # garbage-collected outside the workflow event loop
            return
        raise_if_evicted()
        cause = None if error is None else _exit.classify_exit(error, committed=False)
        self._context.rollbacks.close_savepoint(scope)
        set_savepoint_scope(scope.previous)
        if self._model_call:
            self._model_call.end_delegation(self._context, has_failed=error is not None)
            ModelResponse.source.set(self._outer_source)
        if isinstance(cause, BaseException) and not _is_workflow_cancellation(cause):
            # A failure, or a cancellation of only this task: undo the steps before the error propagates.
            scope.rolled_back = True
            await self._roll_back(scope, cause)
            raise_if_cancelled()
        elif error is not None and cause is _exit.ExitAction.LEAVE and _exit.should_undo_if_caught(error):
            # Any other exception may be a bug, which must undo nothing. If it fails the workflow task, Temporal
            # discards the commands of this background rollback.
            scope.rolled_back = True
            self._context.rollbacks.add_task(
                asyncio.ensure_future(self._roll_back_quietly(scope, _exit.to_failure(error)))
            )
        else:
            # The block has succeeded, or the error concerns the whole saga, as the workflow's cancellation does.
            scope.exited = True
            if isinstance(cause, BaseException) and asyncio.current_task() is self._context.progress.task:
                asyncio.get_running_loop().call_soon(self._roll_back_if_cancellation_caught, scope, cause)

    def _roll_back_if_cancellation_caught(self, scope: SavepointScope, cause: BaseException) -> None:
        """Roll back the savepoint if the workflow's cancellation was caught inside the saga block.

        This runs at the task's next `await`. If the cancellation has left the saga block by then, the whole saga is
        being undone instead.
        """
        if not self._context.progress.is_closed and _exit.should_undo_if_caught(cause):
            self._context.rollbacks.add_task(asyncio.ensure_future(self._roll_back_quietly(scope, cause)))

    async def _roll_back_quietly(self, scope: SavepointScope, cause: BaseException) -> None:
        with suppress(RollbackIncomplete):  # it has stopped the saga, so the next step or commit reports it
            await self._roll_back(scope, cause)

    async def _roll_back(self, scope: SavepointScope, cause: BaseException) -> None:
        rollback = roll_back_steps(
            self._context, scope.records, cause, unless=lambda: scope.is_outer_rolled_back
        )
        unresolved = await run_shielded(rollback)
        note_passed_calls(self._context, scope.records, scope.undeclared_calls)
        if unresolved:
            raise stop_saga(self._context, unresolved) from cause


def _is_workflow_cancellation(cause: BaseException) -> bool:
    return isinstance(cause, asyncio.CancelledError) and is_workflow_cancelled()

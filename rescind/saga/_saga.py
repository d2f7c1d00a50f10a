"""`Saga`: records steps on a stack and undoes them in a `finally` unless they are committed."""

# No `from __future__ import annotations`: Temporal would recompile the query's annotations in every run.

import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from datetime import timedelta
from types import TracebackType
from typing import Any, Self, cast

from pydantic_core import to_json
from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.exceptions import ActivityError, ChildWorkflowError

from rescind.adapters._undoable import UNDOABLE_ACTIVITIES, are_all_undoable_activities
from rescind.contract._errors import SagaRefused, StepFailed, truncate_and_escape
from rescind.contract._models import RequestT, ToolResultT
from rescind.contract._tool import Tool
from rescind.protocol._checkpoint import SagaCheckpoint
from rescind.protocol._formatting import format_step_summary
from rescind.protocol._payloads import ForwardInput, build_undo_spec
from rescind.protocol._report import Outcome, SagaReport
from rescind.saga import _exit, _preconditions, _step_activities
from rescind.saga._approvals import ApprovalCoordinator, count_required_approvers
from rescind.saga._child import ChildInputT, ChildResultT, run_child_saga
from rescind.saga._concurrency import raise_if_evicted, run_shielded
from rescind.saga._failure_messages import raise_unwind_outcome
from rescind.saga._savepoint import Mark, Savepoint, roll_back_to_mark, undo_abandoned_steps
from rescind.saga._state import SagaContext, get_inherited_checkpoint
from rescind.saga._step import execute_step, get_default_step_name, raise_if_cancelled
from rescind.saga._unwind import unwind_child_saga, unwind_saga

QUERY = "rescind_report"
"""The name of the query that returns the current `SagaReport`. It needs a running worker."""

_MAX_CHILD_INPUT_BYTES = 2_000_000
"""Temporal rejects payloads of 2 MiB."""


class Saga:
    """An all-or-nothing block of steps in a workflow.

    ```python
    async with Saga() as saga:
        room = await saga.step(RESERVE_ROOM, ReserveRoom(...))
        await saga.commit()
    ```

    If the block fails, is cancelled or exits without a commit, its steps are undone in reverse order. It then raises
    `SagaUndone`, or `UndoIncomplete` if any effect may remain. A cancellation propagates if everything was undone
    without residue. An exception that only fails the workflow task undoes nothing: the workflow waits for fixed code.
    Keep all work that can fail inside the block, because the saga is sealed when the block exits.

    A long saga can call `workflow.continue_as_new(...)` between two steps. The saga stays open, and the next run
    resumes it with `async with Saga()`.

    Args:
        approved: Names of pre-approved tools; the journal records the pre-approval. Other irreversible steps, and
            requests that match `Tool.loses_if`, wait for an `approve` or `reject` Update. A tool with critical risk
            needs two different approvers.
        approval_within: How long to wait for a decision, and how long an approval then stays valid. On expiry the step
            fails without starting.
        reference: A business reference, such as an order number, included in alerts and failure notices.
        on_failure: Activities that receive a `FailureNotice` if the saga fails, even if it is fully undone. Each runs
            once, with a few retries, after the report is stored. They never change the outcome.
        tell: The earlier name of `on_failure`. Passing both raises `TypeError`.
        once: Reject the saga if another with the same workflow ID has completed and was not undone. Costs one activity.
            Ignored in a child saga.
        undoable_only: Reject calls to activities and child workflows that have no undo. By default they run normally
            and are listed in `SagaReport.beside`.

    Raises:
        SagaRefused: On entry, if the workflow has a retry policy or cron schedule (its runs would share idempotency
            keys), if this or a previous run already had a saga, or if `once` finds a completed saga.
    """

    def __init__(
        self,
        *,
        approved: Iterable[str] = (),
        approval_within: timedelta = timedelta(days=1),
        reference: str | None = None,
        on_failure: Iterable[_exit.FailureNotifier] = (),
        tell: Iterable[_exit.FailureNotifier] = (),
        once: bool = False,
        undoable_only: bool = False,
    ) -> None:
        if on_failure and tell:
            raise TypeError("on_failure and tell are the same option; pass only one")
        self._approved = frozenset(approved)
        # Callers may pass a number.
        self._reference = None if reference is None else truncate_and_escape(str(reference))
        self._on_failure, self._once = tuple(on_failure or tell), once
        self._context = SagaContext(earlier=get_inherited_checkpoint())
        self._context.reference = self._reference
        self._approvals = ApprovalCoordinator(self._context, approval_within)
        self._context.undoable_only |= undoable_only
        self._has_exited = self._has_read_only_step = False
        self._unwind_report: SagaReport | None = None
        self._block: AbstractAsyncContextManager[Self] | None = None

    async def __aenter__(self) -> Self:
        """Open the saga. This writes nothing, and reads the ledger only if `once` is set."""
        _preconditions.validate_workflow_for_saga(had_saga=workflow.get_query_handler(QUERY) is not None)
        if self._once and not workflow.info().continued_run_id and self._context.parent is None:
            await _preconditions.require_no_completed_saga(self._context)
        workflow.set_query_handler(QUERY, self.report)
        self._approvals.register_update_handlers()
        self._block = self._scope()
        return await self._block.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """Seal or unwind."""
        if kind is GeneratorExit:  # garbage-collected with its worker; the generator may already be closed
            return None
        assert self._block is not None  # noqa: S101  (set by __aenter__)
        return await self._block.__aexit__(kind, error, trace)

    @asynccontextmanager
    async def _scope(self) -> AsyncGenerator[Self]:
        try:
            yield self
        finally:
            await self._seal_or_unwind(sys.exception())

    async def step(
        self,
        tool: Tool[RequestT, ToolResultT],
        request: RequestT,
        *,
        name: str | None = None,
        ask: bool = False,
    ) -> ToolResultT:
        """Run a tool as a step of the saga.

        Args:
            tool: The tool to run.
            request: The tool's request.
            name: The step name. Defaults to the last part of the tool name. Steps with the same name are numbered.
            ask: Require approval even if the tool is reversible or pre-approved. Ignored for read-only tools.

        Returns:
            The tool's result, recovered by its lookup if the response was lost.

        Raises:
            SagaRefused: The step was rejected before anything was scheduled.
            StepFailed: The step failed, or never started because its approval was rejected or expired.
            SagaTakenOver: This run no longer owns the saga.
            asyncio.CancelledError: The workflow was cancelled. The step is settled first.
        """
        approvers = count_required_approvers(tool, request)
        if not tool.read_only:
            await undo_abandoned_steps(self._context, before="a-step")
            await self._context.local_activities.yield_workflow_task(force=approvers > 0)
        name = name or get_default_step_name(tool.name)
        request_json = await _preconditions.admit_and_serialize_step(self._context, tool, request, name)
        summary = format_step_summary(tool.name, request)
        if tool.read_only:
            self._has_read_only_step = True
            ref = self._context.make_read_only_ref(name, tool.name)
            with self._context.throttle.count_running():
                step_result = await _step_activities.start_read_only_activity(
                    tool, ForwardInput(**ref.model_dump(), request=request_json), summary
                )
            return tool.result_type.model_validate_json(to_json(step_result.result))
        needs_approval = ask or (approvers > 0 and tool.name not in self._approved)
        if needs_approval:
            self._approvals.require_update_handlers(tool.name)
        if approvers:
            raise_if_cancelled()
        reversal = build_undo_spec(tool)
        record = self._context.push_step(name, tool.name, summary, request=request_json, reversal=reversal)
        approval = "pre-approved in the workflow's input" if approvers and not needs_approval else None
        if tool.stands(request_json) and not needs_approval:
            approval = "the request marks its effect as permanent"
        with self._context.mark_running(record):
            if needs_approval:
                await self._approvals.wait_for_approval(record, risk=tool.risk, approvers=approvers or 1)
                raise_if_cancelled()
                await _preconditions.check_size_and_throttle(self._context, tool.name, request_json)
            with self._context.throttle.count_running():
                await execute_step(self._context, tool, record, approval=approval, asked=needs_approval)
            raise_if_cancelled()
            return tool.result_type.model_validate_json(to_json(record.result))

    async def child(
        self,
        run: Callable[[Any, ChildInputT], Awaitable[ChildResultT]],
        arg: ChildInputT,
        *,
        name: str | None = None,
        id: str | None = None,  # noqa: A002  (Temporal's own parameter name)
    ) -> ChildResultT:
        """Run a child workflow whose steps are committed or undone together with this saga.

        The child's steps can be undone even after it has completed, and its own `commit` seals nothing. A failing child
        undoes its steps before it fails.

        Args:
            run: The workflow's run method. Its worker must also use the plugin.
            arg: The workflow's input.
            name: The step name. Defaults to the workflow type. Steps with the same name are numbered.
            id: The child's workflow ID. Defaults to this workflow's ID and the step name, joined by '/'.

        Raises:
            SagaRefused: The child was rejected before anything was scheduled.
            StepFailed: The child failed. This saga can continue only if `absent` is True.
            SagaTakenOver: This run no longer owns the saga.
            asyncio.CancelledError: The workflow was cancelled. The child closes first.
        """
        return await self._run_child(run, arg, name, id)

    async def _run_child(
        self,
        run: Callable[[Any, ChildInputT], Awaitable[ChildResultT]] | str,
        arg: ChildInputT,
        name: str | None,
        child_id: str | None,
    ) -> ChildResultT:
        await undo_abandoned_steps(self._context, before="a-step")
        _preconditions.require_open_saga(self._context, str(name or "a child saga"))
        _preconditions.validate_step_name(self._context, name or "")
        _preconditions.validate_child_id(child_id or "")
        label = str(name or "a child saga")
        await _preconditions.check_size_and_throttle(self._context, label, arg, limit=_MAX_CHILD_INPUT_BYTES)
        return await run_child_saga(self._context, run, arg, name=name, id=child_id)

    async def commit(self, *, final: bool = False) -> None:
        """Mark the saga as successful, so that it is sealed instead of undone when the block exits.

        Steps that took effect but failed or were cancelled are undone first.

        Args:
            final: Keep the effects even if the workflow fails or is terminated after the block, which by default undoes
                them. In a child saga, the parent's commit decides.

        Raises:
            SagaRefused: A step is still running or has an unknown outcome.
            asyncio.CancelledError: The workflow was cancelled, so the saga will be undone.
        """
        raise_if_cancelled()
        await undo_abandoned_steps(self._context, before="a-commit")
        _preconditions.validate_commit(self._context)
        self._context.committed, self._context.final = True, final

    def savepoint(self) -> Savepoint:
        """Return a block that undoes only its own steps on failure, so that the saga can try an alternative.

        ```python
        try:
            async with saga.savepoint():
                seat = await saga.step(BOOK_FLIGHT, ...)
                await saga.step(BOOK_TRANSFER, ...)
        except StepFailed:
            seat = await saga.step(BOOK_TRAIN, ...)
        ```
        """
        return Savepoint(self._context)

    def mark(self) -> Mark:
        """Return the saga's current position, for `undo_to`.

        Unlike a savepoint, a mark needs no block, so a caller such as an LLM agent can decide later what to keep.
        """
        return Mark(len(self._context.records))

    async def undo_to(self, mark: Mark) -> list[str]:
        """Undo the steps started after `mark` in reverse order, and keep the saga open.

        This includes the steps of concurrent branches. Use `savepoint` to undo only one branch.

        Returns:
            The undone steps, newest first.

        Raises:
            RollbackIncomplete: A step could not be undone. Further steps and the commit are rejected.
            asyncio.CancelledError: The workflow was cancelled during the rollback.
        """
        _preconditions.require_open_saga(self._context, "undo_to")
        return [record.step for record in await roll_back_to_mark(self._context, mark)]

    def report(self) -> SagaReport:
        """Return the saga's current report. This method also handles the `rescind_report` query."""
        return self._unwind_report or self._context.build_report(Outcome.RUNNING)

    def hand_on(self) -> Payload | None:
        """Return the checkpoint header for continue-as-new, or None if the saga has ended. Called by the plugin.

        Raises:
            SagaRefused: The workflow cannot continue as new at this point. The saga is unchanged.
            asyncio.CancelledError: The workflow has a cancellation request, which the next run would not receive.
        """
        if self._has_exited and self._context.parent is None:
            return None
        raise_if_cancelled()
        _preconditions.validate_continue_as_new(self._context)
        header = self._context.make_checkpoint().payload()
        self._context.stop_reason = "the workflow has continued as new"
        return header

    async def _seal_or_unwind(self, error: BaseException | None) -> None:
        """Seal a committed saga or unwind a failed one. Do nothing on a bug, an eviction or continue-as-new."""
        if isinstance(error, GeneratorExit):  # garbage-collected outside the workflow event loop
            return
        raise_if_evicted()
        action = _exit.classify_exit(error, committed=self._context.committed)
        if action is _exit.ExitAction.SEAL:
            action = await run_shielded(self._seal_if_root())
        if isinstance(action, _exit.ExitAction):
            self._has_exited = True
            _exit.raise_takeover_from_group(error)
            return
        self._context.closed = True
        report = self._unwind_report = await run_shielded(self._unwind(action))
        self._has_exited = True
        await run_shielded(_exit.send_failure_notices(self._on_failure, self._reference, report))
        if report.outcome is Outcome.UNDONE and error is action and self._should_keep_original_error(action):
            return  # callers see the same error as without a saga
        raise_unwind_outcome(report, action, error)

    @property
    def takes_steps(self) -> bool:
        """Whether the saga block has not yet exited."""
        return not self._has_exited

    def is_done_at(self, queue: str, step: str) -> None:
        """Record the task queue that runs a step, so that it is settled and undone there. Called by the plugin."""
        for record in self._context.records:
            if record.step == step and record.reversal:
                record.reversal = record.reversal.model_copy(update={"queue": queue})

    def run_beside(self, name: str) -> None:
        """Record a call that has no undo, or raise `SagaRefused` if `undoable_only` is set. Called by the plugin."""
        if self._context.undoable_only:
            raise SagaRefused(
                f"{name} was not started: it has no undo, and this saga sets undoable_only. Declare its undo with "
                "`undoable`, or call it after the saga block"
            )
        self._context.add_untracked_calls([name])

    def _should_keep_original_error(self, error: BaseException) -> bool:
        """Return whether the saga has only `undoable` calls, whose callers expect the unwrapped error."""
        if (
            self._context.parent is not None
            or isinstance(error, StepFailed)
            or _exit.is_agent_stop_error(error)
        ):
            return False
        tools = [record.tool for record in self._context.records if not record.is_saga]
        is_call_error = isinstance(error, ActivityError | ChildWorkflowError)
        made_no_step = not (tools or self._has_read_only_step)
        return are_all_undoable_activities(tools) or (
            made_no_step and is_call_error and bool(UNDOABLE_ACTIVITIES)
        )

    def part(self) -> SagaCheckpoint:
        """Return a child saga's checkpoint for its parent. Called by the plugin."""
        return self._context.make_checkpoint()

    async def undo_after(self, error: BaseException) -> None:
        """Unwind a child saga whose workflow failed after the block, and raise the outcome. Called by the plugin."""
        action = _exit.classify_exit(error, committed=False)
        if isinstance(action, _exit.ExitAction) or not self._has_exited or self._context.closed:
            return
        self._context.closed = True
        raise_unwind_outcome(await run_shielded(self._unwind(action)), action, error)

    async def _unwind(self, error: BaseException) -> SagaReport:
        unwind = unwind_saga if self._context.parent is None else unwind_child_saga
        return await unwind(self._context, error)

    async def _seal_if_root(self) -> _exit.ExitAction | BaseException:
        """Seal a root saga. A child saga is sealed with its root."""
        if self._context.parent is None:
            return await _exit.seal_saga(self._context)
        self._context.set_headline("done, as a child saga")
        return _exit.ExitAction.LEAVE


def saga_of_this_workflow() -> Saga | None:
    """Return the saga that this workflow run has entered, or None. Works in any task or handler."""
    owner = getattr(cast("object", workflow.get_query_handler(QUERY)), "__self__", None)
    return owner if isinstance(owner, Saga) else None


def get_current_saga() -> Saga | None:
    """Return the saga that an activity, child workflow or Nexus call of the current task joins, or None."""
    saga = saga_of_this_workflow()
    return saga if saga and saga.takes_steps else None

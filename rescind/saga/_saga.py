"""The saga: steps are pushed on one stack, and one `finally` takes them back unless they are committed."""

# Annotations are not put off here: Temporal reads those of the query in every run, and would compile them each time.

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

from rescind.adapters._undoable import UNDOABLE, are_unchanged_calls
from rescind.contract._errors import SagaRefused, StepFailed, fit
from rescind.contract._models import Req, Res
from rescind.contract._tool import Tool
from rescind.protocol._checkpoint import EarlierRuns
from rescind.protocol._messages import ForwardOrder, reversal_of
from rescind.protocol._report import Outcome, SagaReport
from rescind.saga import _step_activities
from rescind.saga._approvals import Gates, people_for
from rescind.saga._child import Arg, Out, run_child
from rescind.saga._concurrency import raise_if_evicted, undisturbed
from rescind.saga._exit import Ending, Tell, ending, is_end_of_agent, raise_alone, seal, tell_failure
from rescind.saga._state import Stack, handed_to_this_run
from rescind.saga._step import in_words, last_part, raise_if_cancelled, take_effect
from rescind.saga._unwind import (
    Mark,
    Savepoint,
    raise_outcome,
    take_back_to,
    take_back_unclaimed,
    unwind,
    unwind_child,
)
from rescind.saga._validation import (
    accepted,
    refuse_early_commit,
    refuse_id,
    refuse_lossy_continuation,
    refuse_name,
    refuse_repetition,
    refuse_step,
    refuse_unfit_workflow,
    sendable,
)

QUERY = "rescind_report"
"""The query that answers with the saga's report so far, while a worker lives."""


_INPUT = 2_000_000
"""Bytes of a child workflow's input at most; Temporal refuses 2 MiB."""


class Saga:
    """An all-or-nothing block of steps in a workflow.

    ```python
    async with Saga() as saga:
        room = await saga.step(RESERVE_ROOM, ReserveRoom(...))
        await saga.commit()
    ```

    Leaving the block with a failure or a cancellation, or without a commit, undoes every step, last
    first, and then raises: the cancellation itself when all is undone without residue, otherwise
    `SagaUndone`, or `UndoIncomplete` when anything stands or may stand. A bug (an exception that
    only fails the workflow task) undoes nothing: the workflow waits for the fixed code. Do all
    that may fail inside the block; what fails after it finds a sealed saga.

    A long saga calls `workflow.continue_as_new(...)` inside the block, between two steps: the saga is neither
    sealed nor undone, and the next run's `async with Saga()` goes on with it.

    Args:
        approved: Names of irreversible tools that may run without asking anybody; the ledger's journal
            records that they were approved by the workflow's input. Any other one waits until people have said
            `approve` or `reject` by an Update; one of critical risk takes two different people. The same holds for
            requests that say themselves that they destroy something for good (`Tool.loses_if`).
        approval_within: How long people may take, and then how long their approval may wait until it is used; after
            that the step has failed, and nothing of it was begun.
        reference: What the business calls the case; those who are told of a failure get it.
        tell: Activities that tell somebody when the saga has failed, also when all was undone. They run once
            each, with a few retries, after the report is in the ledger; they never change the outcome.
        once: Refuse to begin while another saga of this workflow id is done and stands, so that nothing is done twice
            when the workflow is started again. It costs one activity. A child saga is a part of another, and begins.
        undoable_only: Refuse the workflow's own calls of activities and child workflows that have no undo. Otherwise
            they run as without a saga, and its report names them.

    Raises:
        SagaRefused: On entry, when the workflow has a retry policy or a cron schedule (its runs would share
            their keys), or has had a saga before; also when a run before has ended its saga, and where it may be
            done `once` and stands already.
    """

    def __init__(
        self,
        *,
        approved: Iterable[str] = (),
        approval_within: timedelta = timedelta(days=1),
        reference: str | None = None,
        tell: Iterable[Tell] = (),
        once: bool = False,
        undoable_only: bool = False,
    ) -> None:
        self._approved = frozenset(approved)
        self._reference = None if reference is None else fit(str(reference))  # some give a number
        self._tell, self._once = tuple(tell), once
        self._stack = Stack(earlier=handed_to_this_run())
        self._stack.reference = self._reference
        self._gates = Gates(self._stack, approval_within)
        self._stack.undoable_only |= undoable_only
        self._left = self._has_read = False
        self._undone: SagaReport | None = None
        self._block: AbstractAsyncContextManager[Self] | None = None

    async def __aenter__(self) -> Self:
        """Begin the saga; nothing is written, and only a saga that may be done `once` asks the ledger."""
        refuse_unfit_workflow(had_saga=workflow.get_query_handler(QUERY) is not None)
        if self._once and not workflow.info().continued_run_id and self._stack.under is None:
            await refuse_repetition(self._stack)
        workflow.set_query_handler(QUERY, self.report)
        self._gates.listen()
        self._block = self._scope()
        return await self._block.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        """Seal or unwind."""
        if kind is GeneratorExit:  # thrown away with its worker, perhaps after the block's own generator
            return None
        assert self._block is not None  # noqa: S101  (entered before it is left)
        return await self._block.__aexit__(kind, error, trace)

    @asynccontextmanager
    async def _scope(self) -> AsyncGenerator[Self]:
        try:
            yield self
        finally:
            await self._leave(sys.exception())

    async def step(
        self, tool: Tool[Req, Res], request: Req, *, name: str | None = None, ask: bool = False
    ) -> Res:
        """Do one step and push its record on the stack.

        Args:
            tool: The tool.
            request: What it is asked to do.
            name: The step's name; by default the tool's last part. Steps of one name are numbered.
            ask: Wait for people's approval also where the tool can be undone, or is approved beforehand. One that
                only reads asks nobody.

        Returns:
            The tool's result; from its lookup when the call's own answer was lost.

        Raises:
            SagaRefused: The step was refused before anything was scheduled for it.
            StepFailed: It did not succeed; its cause ends in the provider's own words. Also when people have rejected
                it, or have not approved it in time: then nothing of it was begun.
            SagaTakenOver: The saga belongs to somebody else now.
            asyncio.CancelledError: The workflow was asked to cancel; the step has settled before that.
        """
        people = people_for(tool, request)
        if not tool.read_only:
            await take_back_unclaimed(self._stack, before="a-step")
            await self._stack.quick.hear(surely=people > 0)
        name = name or last_part(tool.name)
        plain = await accepted(self._stack, tool, request, name)
        summary = in_words(tool.name, request)
        if tool.read_only:
            self._has_read = True
            order = self._stack.order_of(name, tool.name)
            with self._stack.outbox.sent():
                answer = await _step_activities.read(
                    tool, ForwardOrder(**order.model_dump(), request=plain), summary
                )
            return tool.result_type.model_validate_json(to_json(answer.result))
        asked = ask or (people > 0 and tool.name not in self._approved)
        if asked:
            self._gates.refuse_deaf(tool.name)
        if people:
            raise_if_cancelled()
        record = self._stack.push(name, tool.name, summary, request=plain, reversal=reversal_of(tool))
        approval = "pre-approved in the workflow's input" if people and not asked else None
        if tool.stands(plain) and not asked:
            approval = "its own request says that it is to stand"
        with self._stack.running(record):
            if asked:
                await self._gates.wait(record, risk=tool.risk, people=people or 1)
                raise_if_cancelled()
                await sendable(self._stack, tool.name, plain)
            with self._stack.outbox.sent():
                await take_effect(self._stack, tool, record, approval=approval, asked=asked)
            raise_if_cancelled()
            return tool.result_type.model_validate_json(to_json(record.result))

    async def child(
        self,
        run: Callable[[Any, Arg], Awaitable[Out]],
        arg: Arg,
        *,
        name: str | None = None,
        id: str | None = None,  # noqa: A002  (Temporal's own parameter name)
    ) -> Out:
        """Run another workflow whose saga is a part of this one: one commit, and one undo in reverse order.

        Its steps are undone with this saga's, also after it has completed. Its own `commit` seals nothing by
        itself. When it fails it undoes its part first, and then fails.

        Args:
            run: The workflow's run method; its worker has the plugin, too.
            arg: The workflow's input.
            name: The step's name; by default the workflow's. Steps of one name are numbered.
            id: The workflow's id; by default this workflow's and the step's, joined by '/'.

        Raises:
            SagaRefused: It was refused before anything was scheduled for it.
            StepFailed: It has failed. Only where nothing of it is left (`absent`) this saga may go on.
            SagaTakenOver: The saga belongs to somebody else now.
            asyncio.CancelledError: The workflow was asked to cancel; the child has closed before that.
        """
        await take_back_unclaimed(self._stack, before="a-step")
        refuse_step(self._stack, str(name or "a child saga"))
        refuse_name(self._stack, name or "")
        refuse_id(id or "")
        await sendable(self._stack, str(name or "a child saga"), arg, limit=_INPUT)
        return await run_child(self._stack, run, arg, name=name, id=id)

    async def commit(self, *, final: bool = False) -> None:
        """Say that the saga is done: at the end of its block it is sealed instead of undone.

        A step that had taken effect and has failed all the same, or was not waited for, is undone before.

        Args:
            final: It stands from the end of its block on, whatever becomes of the rest of the workflow. Otherwise it
                is undone where the workflow fails after its block, or is terminated. In a child saga the one around it
                decides.

        Raises:
            SagaRefused: A step is still running, or is not proven to stand or to be absent.
            asyncio.CancelledError: The workflow was asked to cancel; everything is undone.
        """
        raise_if_cancelled()
        await take_back_unclaimed(self._stack, before="a-commit")
        refuse_early_commit(self._stack)
        self._stack.committed, self._stack.final = True, final

    def savepoint(self) -> Savepoint:
        """A part of the saga that is undone by itself when a failure leaves it, so that another way can be tried.

        ```python
        try:
            async with saga.savepoint():
                seat = await saga.step(BOOK_FLIGHT, ...)
                await saga.step(BOOK_TRANSFER, ...)
        except StepFailed:
            seat = await saga.step(BOOK_TRAIN, ...)
        ```
        """
        return Savepoint(self._stack)

    def mark(self) -> Mark:
        """The point where the saga is now, for `undo_to`.

        Unlike a savepoint it is no block: who decides later what is to be kept, such as a model, can go back to it.
        """
        return Mark(len(self._stack.records))

    async def undo_to(self, mark: Mark) -> list[str]:
        """Undo every step that was begun after the mark, last first; the saga goes on from there.

        Returns:
            The steps that were undone, newest first.

        Raises:
            RollbackIncomplete: One of them could not be undone. Every further step and the commit are refused.
            asyncio.CancelledError: The workflow was asked to cancel meanwhile.
        """
        refuse_step(self._stack, "undo_to")
        return [record.step for record in await take_back_to(self._stack, mark)]

    def report(self) -> SagaReport:
        """What the saga has done so far, or what became of it; the answer to the query `rescind_report`."""
        return self._undone or self._stack.report(Outcome.RUNNING)

    def hand_on(self) -> Payload | None:
        """What the next run has to know, for `workflow.continue_as_new`; None when the saga has ended.

        Raises:
            SagaRefused: The workflow can't continue as new now. The saga stays as it is.
            asyncio.CancelledError: The workflow was asked to cancel, which the next run would not hear of.
        """
        if self._left and self._stack.under is None:
            return None
        raise_if_cancelled()
        refuse_lossy_continuation(self._stack)
        header = self._stack.handed_on().payload()
        self._stack.stopped = "the workflow has continued as new"
        return header

    async def _leave(self, error: BaseException | None) -> None:
        """Seal what is committed, take back what has failed; leave bugs, evictions and continued runs alone."""
        if isinstance(error, GeneratorExit):  # thrown away with its worker, outside of any workflow's loop
            return
        raise_if_evicted()
        end = ending(error, committed=self._stack.committed)
        if end is Ending.SEAL:
            end = await undisturbed(self._end())
        if isinstance(end, Ending):
            self._left = True
            raise_alone(error)
            return
        self._stack.closed = True
        report = self._undone = await undisturbed(self._unwind(end))
        self._left = True
        await undisturbed(tell_failure(self._tell, self._reference, report))
        if report.outcome is Outcome.UNDONE and error is end and self._is_unchanged(end):
            return  # the workflow's callers see the error that they saw without a saga
        raise_outcome(report, end, error)

    @property
    def takes_steps(self) -> bool:
        """Whether the workflow is in its block."""
        return not self._left

    def is_done_at(self, queue: str, step: str) -> None:
        """Let a step be settled and undone by the workers that do it."""
        for record in self._stack.records:
            if record.step == step and record.reversal:
                record.reversal = record.reversal.model_copy(update={"queue": queue})

    def run_beside(self, name: str) -> None:
        """Name an activity or workflow without an undo in the saga's report, or refuse it.

        Raises:
            SagaRefused: The saga takes only what can be undone.
        """
        if self._stack.undoable_only:
            raise SagaRefused(
                f"{name} was refused: it has no undo here, and this saga takes only what can be undone; nothing of it "
                "was done. Declare its undo by `undoable`, or call it after the saga's block"
            )
        self._stack.ran_beside([name])

    def _is_unchanged(self, error: BaseException) -> bool:
        """Whether the saga is made of calls that stayed as they were without one, so that its error stays, too."""
        if self._stack.under is not None or isinstance(error, StepFailed) or is_end_of_agent(error):
            return False
        tools = [record.tool for record in self._stack.records if not record.is_saga]
        by_a_call = isinstance(error, ActivityError | ChildWorkflowError)
        made_no_step = not (tools or self._has_read)
        return are_unchanged_calls(tools) or (made_no_step and by_a_call and bool(UNDOABLE))

    def part(self) -> EarlierRuns:
        """Which steps of a child saga stand, for the saga around it."""
        return self._stack.handed_on()

    async def undo_after(self, error: BaseException) -> None:
        """Undo a child saga that was left well, whose workflow has failed after it; then raise as its block would."""
        end = ending(error, committed=False)
        if isinstance(end, Ending) or not self._left or self._stack.closed:
            return
        self._stack.closed = True
        raise_outcome(await undisturbed(self._unwind(end)), end, error)

    async def _unwind(self, error: BaseException) -> SagaReport:
        return await (unwind if self._stack.under is None else unwind_child)(self._stack, error)

    async def _end(self) -> Ending | BaseException:
        """Seal a saga of its own; a child saga is sealed with its root."""
        if self._stack.under is None:
            return await seal(self._stack)
        self._stack.show("done, as a part of another saga")
        return Ending.LEAVE


def saga_of_this_workflow() -> Saga | None:
    """The saga that this run has entered, whichever task asks; its query is what a workflow has one of."""
    owner = getattr(cast("object", workflow.get_query_handler(QUERY)), "__self__", None)
    return owner if isinstance(owner, Saga) else None

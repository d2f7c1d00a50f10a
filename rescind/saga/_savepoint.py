"""Partial rollbacks that keep the saga open: savepoints, marks and abandoned steps."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from types import TracebackType
from typing import Literal, Self

from temporalio import workflow

from rescind.contract._errors import (
    RollbackIncomplete,
)
from rescind.protocol._report import newest_first
from rescind.protocol._states import GONE
from rescind.protocol._step_record import Record, is_clean
from rescind.saga._concurrency import raise_if_evicted, undisturbed
from rescind.saga._exit import ending
from rescind.saga._state import Part, Stack, enter
from rescind.saga._step import raise_if_cancelled
from rescind.saga._unwind import close_children, land, survey_part, take_back_one


class Savepoint(AbstractAsyncContextManager["Savepoint"]):
    """A block whose steps are undone in reverse order if it fails. The failure then propagates.

    Catch the failure outside the block to try an alternative; later steps get new idempotency keys. Steps of concurrent
    tasks outside the block are unaffected. An enclosing `asyncio.timeout` also rolls the block back. Workflow
    cancellation undoes the whole saga instead, and an exception that only fails the workflow task undoes nothing.

    Raises:
        RollbackIncomplete: A step could not be undone or has an unknown outcome, so the saga cannot continue. The cause
            is the original failure.
        SagaTakenOver: This run lost ownership of the saga before the rollback finished.
        asyncio.CancelledError: The workflow was cancelled during the rollback, which still completed.
    """

    def __init__(self, stack: Stack) -> None:
        self._context = stack
        self._part: Part | None = None

    async def __aenter__(self) -> Self:
        """Open the savepoint. Nothing is scheduled or written."""
        self._part = Part()
        enter(self._part)
        self._context.points += 1
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Undo the block's steps if it failed."""
        scope = self._part
        assert scope is not None  # noqa: S101  (set by __aenter__)
        if isinstance(error, GeneratorExit):  # garbage-collected outside the workflow event loop
            return
        raise_if_evicted()
        cause = None if error is None else ending(error, committed=False)
        self._context.points -= 1
        enter(scope.outer)
        if isinstance(cause, BaseException) and not _ends_the_saga(cause):
            scope.undone = True
            await self._take_back(scope, cause)
        else:
            scope.left = True

    async def _take_back(self, scope: Part, cause: BaseException) -> None:
        unresolved = await undisturbed(
            _take_back(self._context, scope.records, unless=lambda: scope.is_in_undone)
        )
        if unresolved:
            failure = RollbackIncomplete({record.step: _in_words(record) for record in unresolved})
            self._context.stopped = failure.message
            raise failure from cause
        raise_if_cancelled()


@dataclass(frozen=True, slots=True)
class Mark:
    """A position to which `Saga.undo_to` can roll back. `steps` is the number of steps started before it."""

    steps: int


async def take_back_to(context: Stack, mark: Mark) -> list[Record]:
    """Implement `Saga.undo_to`, and return the undone records, newest first."""
    records = [record for record in context.records[mark.steps :] if record.state not in GONE]
    unresolved = await undisturbed(_take_back(context, records))
    if unresolved:
        failure = RollbackIncomplete({record.step: _in_words(record) for record in unresolved})
        context.stopped = failure.message
        raise failure
    raise_if_cancelled()
    return newest_first(records)


async def take_back_unclaimed(context: Stack, *, before: Literal["a-step", "a-commit"]) -> None:
    """Undo steps that took effect although their caller saw a failure, timeout or cancellation.

    This runs before anything can replace those steps. If one cannot be undone, the saga is stopped.
    """
    if context.committed or not context.unclaimed() or workflow.cancellation_reason() is not None:
        return
    if not workflow.patched(f"rescind-undoes-before-{before}"):  # older runs did not undo at this point
        return
    if unresolved := await undisturbed(_take_back(context, context.unclaimed())):
        steps = "; ".join(f"{record.step} {_in_words(record)}" for record in unresolved)
        context.stopped = (
            f"a failed or cancelled step took effect and could not be undone: {steps}. An operator must resolve it; "
            "the other steps are undone when the saga block exits"
        )
    raise_if_cancelled()


async def _take_back(
    context: Stack, records: list[Record], *, unless: Callable[[], bool] = lambda: False
) -> list[Record]:
    """Undo some steps while the saga stays open, and return those that remain outstanding.

    No-ops are also checked against the ledger, which alone has the result of every attempt. Does nothing if the whole
    saga, or an outer savepoint (`unless`), is already being undone.
    """
    async with context.undoing:
        if context.closed or context.stopped or unless():
            return []
        await land(context, records)
        context.quick.end_first()
        for child in [record for record in records if record.is_saga and record.state not in GONE]:
            outstanding = await survey_part(context, child.step, child.seq)
            context.parts.pop(child.step, None)
            context.records += outstanding
            records += outstanding
        close_children(records)
        for record in newest_first(records):
            if record.state not in GONE:
                await take_back_one(context, record, whole=False)
    return [record for record in records if not is_clean(record)]


def _ends_the_saga(cause: BaseException) -> bool:
    return isinstance(cause, asyncio.CancelledError) and workflow.cancellation_reason() is not None


def _in_words(record: Record) -> str:
    return f"is {record.state.value.replace('_', ' ')} ({record.error or 'no reason known'})"

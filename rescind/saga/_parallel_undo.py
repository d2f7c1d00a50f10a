"""Schedules compensations concurrently, so that each waits only for the later steps that may depend on its step."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence

from temporalio import workflow

from rescind.protocol._step_record import Record

PARALLEL_UNDO_PATCH = "rescind-parallel-undo"
"""Workflow code of earlier releases ignored the order that a current worker's activity returned."""

MAX_CONCURRENT_UNDOS = 32

_MAX_PENDING_UNDOS = 4 * MAX_CONCURRENT_UNDOS
"""How far the scheduler looks ahead. Each step is compared with at most this many others."""

_MAX_LISTED_BYTES = 1_000
"""The list is part of each step's input, and a workflow task can schedule 500 steps."""


def limit_concurrent_steps(newest_first: Iterable[str]) -> tuple[str, ...]:
    """Keep the newest steps that fit the limits. An omitted step counts as a dependency."""
    kept, size = list[str](), 0
    for step in newest_first:
        size += len(step.encode(errors="surrogatepass"))
        if len(kept) == MAX_CONCURRENT_UNDOS - 1 or size > _MAX_LISTED_BYTES:
            break
        kept.append(step)
    return tuple(kept)


def can_undo_concurrently(records: Sequence[Record]) -> bool:
    """Return whether the ledger has reported concurrent steps among the records."""
    has_concurrent = any(record.undo_order and record.undo_order.concurrent_steps for record in records)
    return has_concurrent and workflow.patched(PARALLEL_UNDO_PATCH)


async def undo_concurrently(
    newest_first: Iterable[Record], undo: Callable[[Record], Awaitable[None]]
) -> None:
    """Call `undo` for each record once it has returned for the record's dependents.

    If a call raises, no further one starts, and the error is raised when the running ones have ended.
    """
    slots = asyncio.Semaphore(MAX_CONCURRENT_UNDOS)
    pending: dict[asyncio.Task[None], Record] = {}
    errors: list[Exception] = []

    async def undo_after(dependents: list[asyncio.Task[None]], record: Record) -> None:
        for dependent in dependents:
            await dependent
        async with slots:
            try:
                if not errors:
                    await undo(record)
            except Exception as error:  # noqa: BLE001  (raised below)
                errors.append(error)

    for record in newest_first:
        if len(pending) >= _MAX_PENDING_UNDOS:
            await workflow.wait_condition(lambda: len(pending) < _MAX_PENDING_UNDOS)
        dependents = [task for task, later in pending.items() if not _are_independent(record, later)]
        task = asyncio.create_task(undo_after(dependents, record))
        pending[task] = record
        task.add_done_callback(pending.pop)
    for task in list(pending):
        await task
    if errors:
        raise errors[0]


def _are_independent(earlier: Record, later: Record) -> bool:
    first, second = earlier.undo_order, later.undo_order
    return first is not None and second is not None and second.is_independent_of(earlier.step, first)

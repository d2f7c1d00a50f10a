"""Finds out whether a task queue has workers, so that a command can say why it would wait."""

import asyncio
import os
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Literal, TypeAlias

from temporalio.client import Client

from rescind._core.ledger._client import Ledger
from rescind._core.temporal_reads._presence import has_workers
from rescind._operator._errors import Stopped
from rescind._operator._find_saga import open_ledger

# Twice the SDK's 70-second long poll, plus a margin for clock skew.
MAX_POLLER_AGE = timedelta(minutes=3)


# A worker reports that it is running slightly before the server sees its first poll.
_POLLER_RECHECKS = 4
_POLLER_RECHECK_SECONDS = 0.5
_ROUTE_TIMEOUT_SECONDS = 3.0


_TaskType: TypeAlias = Literal["workflow", "activity"]


async def recheck_unpolled_task_types(client: Client, task_queue: str, dsn: str | None = None) -> list[str]:
    """Like `find_unpolled_task_types`, but first wait briefly for a worker that has just started."""
    for _ in range(_POLLER_RECHECKS):
        if not await find_unpolled_task_types(client, task_queue, dsn):
            return []
        await asyncio.sleep(_POLLER_RECHECK_SECONDS)
    return await find_unpolled_task_types(client, task_queue, dsn)


async def find_unpolled_task_types(client: Client, task_queue: str, dsn: str | None = None) -> list[str]:
    """Return the task types (`workflow`, `activity`) for which the queue has no worker, not even a busy one.

    A killed worker still counts for up to three minutes. `dsn` defaults to `RESCIND_LEDGER_DSN`. If the ledger cannot
    be read, only pollers count.
    """

    async def select_idle(types: Sequence[_TaskType], ledger: Ledger | None) -> list[_TaskType]:
        checks = (has_workers(client, ledger, task_queue, kind, within=MAX_POLLER_AGE) for kind in types)
        return [kind for kind, found in zip(types, await asyncio.gather(*checks), strict=True) if not found]

    if idle := await select_idle(("workflow", "activity"), None):
        with suppress(Stopped, TimeoutError):
            dsn = dsn or os.environ.get("RESCIND_LEDGER_DSN")
            async with asyncio.timeout(_ROUTE_TIMEOUT_SECONDS), open_ledger(dsn) as ledger:
                idle = await select_idle(idle, ledger)
    return list(idle)

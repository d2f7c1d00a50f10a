"""The cost benchmark's workload on DBOS, which checkpoints each step in PostgreSQL."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

from dbos import DBOS, run_dbos_database_migrations

from benchmarks.workloads import Order, provider


class Refused(Exception):
    """The provider rejected the call."""


@DBOS.step()
async def do(seconds: float, *, fails: bool) -> float:
    """Apply one step."""
    await provider(seconds)
    if fails:
        raise Refused
    return seconds


@DBOS.step()
async def undo(seconds: float) -> None:
    """Undo one step."""
    await provider(seconds)


@DBOS.workflow()
async def steps(seconds: float, count: int, *, fails: bool) -> float:
    """Run all steps, and undo them if the last is rejected."""
    done = 0
    try:
        for index in range(1, count + 1):
            await do(seconds, fails=fails and index == count)
            done += 1
    except Refused:
        for _ in range(done):
            await undo(seconds)
        raise
    return seconds * done


class WithDbos:
    """DBOS in this process, on the ledger's PostgreSQL."""

    title = "DBOS"

    def __init__(self, postgres: str) -> None:
        self._postgres = postgres.replace("postgresql://", "postgresql+psycopg://")

    @asynccontextmanager
    async def working(self) -> AsyncGenerator[None]:
        """Create the DBOS tables and run DBOS inside the block."""
        await asyncio.to_thread(run_dbos_database_migrations, self._postgres)
        config: Any = {"name": "cost", "system_database_url": self._postgres, "run_admin_server": False}
        DBOS(config=config)
        await asyncio.to_thread(DBOS.launch)
        try:
            yield
        finally:
            await asyncio.to_thread(DBOS.destroy)

    async def once(self, params: Order) -> float:
        """Run the workflow once and return the elapsed seconds."""
        started = time.perf_counter()
        handle = await DBOS.start_workflow_async(steps, params.seconds, params.steps, fails=params.fails)
        try:
            await handle.get_result()
        except Refused:
            if not params.fails:
                raise
        return time.perf_counter() - started

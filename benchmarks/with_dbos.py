"""The cost benchmark's workload on DBOS, which checkpoints each step in PostgreSQL."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

from dbos import DBOS, run_dbos_database_migrations

from benchmarks.workloads import WorkloadInput, call_provider


class Refused(Exception):
    """The provider rejected the call."""


@DBOS.step()
async def apply_step(seconds: float, *, fails: bool) -> float:
    """Apply one step."""
    await call_provider("forward", seconds)
    if fails:
        raise Refused
    return seconds


@DBOS.step()
async def undo_step(seconds: float) -> None:
    """Undo one step."""
    await call_provider("undo", seconds)


@DBOS.workflow()
async def run_steps(seconds: float, count: int, *, fails: bool) -> float:
    """Run all steps, and undo them if the last is rejected."""
    done = 0
    try:
        for index in range(1, count + 1):
            await apply_step(seconds, fails=fails and index == count)
            done += 1
    except Refused:
        for _ in range(done):
            await undo_step(seconds)
        raise
    return seconds * done


class DbosVariant:
    """DBOS in this process, on the ledger's PostgreSQL."""

    title = "DBOS"

    def __init__(self, postgres: str) -> None:
        self._postgres = postgres.replace("postgresql://", "postgresql+psycopg://")

    @asynccontextmanager
    async def run_worker(self) -> AsyncGenerator[None]:
        """Create the DBOS tables and run DBOS inside the block."""
        await asyncio.to_thread(run_dbos_database_migrations, self._postgres)
        config: Any = {"name": "cost", "system_database_url": self._postgres, "run_admin_server": False}
        DBOS(config=config)
        await asyncio.to_thread(DBOS.launch)
        try:
            yield
        finally:
            await asyncio.to_thread(DBOS.destroy)

    async def run_saga(self, params: WorkloadInput) -> None:
        """Run the workflow once."""
        handle = await DBOS.start_workflow_async(run_steps, params.seconds, params.steps, fails=params.fails)
        try:
            await handle.get_result()
        except Refused:
            if not params.fails:
                raise

    async def promote(self, sagas: int) -> None:
        """Do nothing: DBOS leaves no work for later."""

"""A saga on DBOS, which checkpoints steps in PostgreSQL and resumes workflows after a crash.

It takes the same precautions as `careful_temporal.py`. A step interrupted by a crash runs again.
"""

from __future__ import annotations

import asyncio
from typing import Any, Self

from dbos import DBOS, DBOSClient, run_dbos_database_migrations

from benchmarks.undo import vendor
from benchmarks.undo.contestant import INITIAL_RETRY_SECONDS, MAX_ATTEMPTS, Contestant
from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Step, Values

QUEUE, STOP_TOPIC = "tasks", "stop"


class StopRequested(Exception):
    """The task received a stop message."""


def is_retryable(error: BaseException) -> bool:
    """Return True if another attempt may succeed."""
    return not isinstance(error, vendor.NON_RETRYABLE_ERRORS)


def build_step_options(name: str, attempts: int = MAX_ATTEMPTS) -> Any:
    """Return step options with this attempt limit."""
    return {
        "name": name,
        "retries_allowed": attempts > 1,
        "interval_seconds": INITIAL_RETRY_SECONDS,
        "max_attempts": attempts,
        "should_retry": is_retryable,
    }


@DBOS.workflow(name="do_task")
def run_task(steps: list[Step]) -> tuple[list[int], dict[int, str]] | None:
    """Apply all steps and return None, or undo them and return the result of `undo_steps`."""
    undos: list[tuple[Step, str, Values, str]] = []
    try:
        for index, step in enumerate(steps):
            if DBOS.recv(STOP_TOPIC, timeout_seconds=0):
                raise StopRequested
            before = DBOS.run_step(build_step_options("look"), vendor.read_before_image, step)
            undos.append((step, f"{DBOS.workflow_id}-{index}", before, ""))
            options = build_step_options("do", MAX_ATTEMPTS if vendor.can_retry(step) else 1)
            record_id = DBOS.run_step(options, vendor.apply_step_once, *undos[-1][:3])
            undos[-1] = (*undos[-1][:3], record_id)
    except Exception as error:  # noqa: BLE001 - any failure starts the undo
        if isinstance(error, vendor.Refused):
            undos.pop()  # a rejected call has no effect
        return undo_steps(undos)
    return None


def undo_steps(undos: list[tuple[Step, str, Values, str]]) -> tuple[list[int], dict[int, str]]:
    """Undo in reverse order. Return the steps with residue and the errors of the stuck steps."""
    residue, stuck = list[int](), dict[int, str]()
    for index, call in reversed([*enumerate(undos)]):
        try:
            if DBOS.run_step(build_step_options("undo"), vendor.undo_if_applied, *call):
                residue.append(index)
        except Exception as error:  # noqa: BLE001 - continue with the remaining steps
            stuck[index] = str(error)
    return residue, stuck


class Saga(Contestant):
    """DBOS."""

    title = "DBOS"
    page = "https://docs.dbos.dev/python/tutorials/workflow-tutorial"

    async def __aenter__(self) -> Self:
        """Create the DBOS tables and connect."""
        await asyncio.to_thread(run_dbos_database_migrations, self._database)
        self.client = await asyncio.to_thread(lambda: DBOSClient(system_database_url=self._database))
        return self

    async def __aexit__(self, *error: object) -> None:
        """Close the connections."""
        await asyncio.to_thread(self.client.destroy)

    async def work(self) -> None:
        """Run queued workflows. Launching recovers those of a killed process."""
        DBOS(config={"name": "undo", "system_database_url": self._database, "application_version": "1"})
        await asyncio.to_thread(DBOS.launch)
        await DBOS.register_queue_async(QUEUE, polling_interval_sec=INITIAL_RETRY_SECONDS)
        await asyncio.Event().wait()

    @property
    def _database(self) -> str:
        return self.servers.postgres.replace("postgresql://", "postgresql+psycopg://")

    async def begin(self, name: str, steps: list[Step]) -> None:
        """Enqueue the workflow."""
        options: Any = {"workflow_name": "do_task", "queue_name": QUEUE, "workflow_id": name}
        await self.client.enqueue_async(options, steps)

    async def cancel(self, name: str) -> None:
        """Send a stop message. DBOS's own cancellation runs no cleanup, so it serves as `terminate`."""
        await self.client.send_async(name, "please", STOP_TOPIC)

    async def terminate(self, name: str) -> None:
        """Cancel the workflow without running its cleanup."""
        await self.client.cancel_workflow_async(name)

    async def ended(self, name: str) -> ReportedOutcome:
        """Read the outcome from the workflow's result."""
        handle: Any = await self.client.retrieve_workflow_async(name)
        try:
            result = await handle.get_result(polling_interval_sec=INITIAL_RETRY_SECONDS)
        except Exception as error:  # noqa: BLE001 - the workflow failed or was cancelled
            return ReportedOutcome(is_interrupted=True, message=str(error))
        if result is None:
            return ReportedOutcome(is_done=True)
        residue, stuck = result
        return ReportedOutcome(
            residue_steps=frozenset(residue), escalated_steps=frozenset(stuck), message=str(stuck)
        )

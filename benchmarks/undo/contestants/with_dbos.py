"""A hand-written saga on DBOS.

A queue that is partitioned by resource runs one saga at a time. DBOS runs a workflow ID only once, so each execution
has its own. A stop message cancels gracefully. DBOS's own `cancel_workflow` runs no further step, so it serves as
termination: a sweeper, or the next saga on the resource, undoes the calls that the workflow published as an event.

DBOS runs an interrupted step again. A token checkpointed before the step detects that.
"""

import asyncio
import time
from collections.abc import Callable
from dataclasses import asdict
from typing import Any, Self
from uuid import uuid4

from dbos import DBOS, DBOSClient, SetWorkflowID, StepOptions, WorkflowHandle, run_dbos_database_migrations
from dbos import error as dbos_errors

from benchmarks.undo import vendor
from benchmarks.undo.contestant import (
    CALL_TIMEOUT_SECONDS,
    IN_FLIGHT_SECONDS,
    INITIAL_RETRY_SECONDS,
    MAX_ATTEMPTS,
    SWEEP_SECONDS,
    Contestant,
)
from benchmarks.undo.contestants.by_hand import (
    FINAL_ERRORS,
    Call,
    Rollback,
    apply_guarded,
    count_attempts,
    undo_if_applied,
)
from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Job


def run_step(function: Callable[..., Any], *args: Any, attempts: int = MAX_ATTEMPTS) -> Any:
    """Run and checkpoint a step."""
    options: StepOptions = {
        "retries_allowed": attempts > 1,
        "interval_seconds": INITIAL_RETRY_SECONDS,
        "max_attempts": attempts,
        "should_retry": lambda error: not isinstance(error, FINAL_ERRORS),
    }
    return DBOS.run_step(options, function, *args)


@DBOS.workflow(name="run_job")
def run_job(job: Job) -> Rollback | None:
    """Apply all steps and return None, or undo the attempted ones."""
    # for termination
    for earlier in DBOS.list_workflows(status="CANCELLED", workflow_id_prefix=f"{job.resource}/"):
        start_recovery(earlier.workflow_id).get_result()
    calls, token = list[Call](), uuid4().hex
    try:
        for index, step in enumerate(job.steps):
            before, owner = run_step(lambda: (vendor.read_before_image(step), token))  # noqa: B023  (runs in this iteration)
            calls.append(Call(step, f"{DBOS.workflow_id}-{index}", before))
            # for termination
            DBOS.set_event("calls", calls)
            calls[-1].record_id = run_step(
                apply_guarded, calls[-1], owner != token, attempts=count_attempts(step)
            )
            if DBOS.recv("stop", timeout_seconds=0):
                return undo_calls(calls)
    except Exception as error:  # noqa: BLE001  (any failure starts the rollback)
        return undo_calls(calls[:-1] if isinstance(error, vendor.Refused) else calls)
    return None


def undo_calls(calls: list[Call]) -> Rollback:
    """Undo in reverse order, continuing after a failure."""
    rollback = Rollback([], [])
    for index, call in reversed([*enumerate(calls)]):
        try:
            if run_step(undo_if_applied, call):
                rollback.residue.append(index)
        except Exception:  # noqa: BLE001  (any failure needs an operator)
            rollback.stuck.append(index)
    return rollback


# for termination
@DBOS.workflow()
def recover(workflow_id: str) -> Rollback:
    """Undo the calls of a cancelled workflow, once its last call can no longer take effect."""
    DBOS.sleep(CALL_TIMEOUT_SECONDS + IN_FLIGHT_SECONDS)
    return undo_calls(DBOS.get_event(workflow_id, "calls", timeout_seconds=0) or [])


# for termination
def start_recovery(workflow_id: str) -> WorkflowHandle[Rollback]:
    """Start a workflow's recovery, unless it has been started."""
    with SetWorkflowID(f"recover/{workflow_id}"):
        return DBOS.start_workflow(recover, workflow_id)


# for termination
def sweep() -> None:
    """Recover cancelled workflows until the process exits."""
    started = set[str]()
    while True:
        for workflow_id in {each.workflow_id for each in DBOS.list_workflows(status="CANCELLED")} - started:
            start_recovery(workflow_id)
            started.add(workflow_id)
        time.sleep(SWEEP_SECONDS)


class Saga(Contestant[str]):
    """DBOS."""

    title = "DBOS"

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
        await asyncio.to_thread(
            DBOS.register_queue, "jobs", partition_concurrency=1, polling_interval_sec=INITIAL_RETRY_SECONDS
        )
        await asyncio.to_thread(sweep)

    @property
    def _database(self) -> str:
        return self.servers.postgres.replace("postgresql://", "postgresql+psycopg://")

    async def begin(self, job: Job) -> str:
        """Enqueue the workflow in its resource's partition."""
        workflow_id = f"{job.resource}/{job.name}/{uuid4().hex}"
        options: Any = {"workflow_name": "run_job", "queue_name": "jobs", "workflow_id": workflow_id}
        await self.client.enqueue_async(options | {"queue_partition_key": job.resource}, job)
        return workflow_id

    async def cancel(self, handle: str) -> None:
        """Send the stop message."""
        await self.client.send_async(handle, "please", "stop")

    async def terminate(self, handle: str) -> None:
        """Cancel the workflow."""
        await self.client.cancel_workflow_async(handle)

    async def ended(self, handle: str) -> ReportedOutcome:
        """Return the workflow's result, or that of its recovery."""
        try:
            rollback = await self._wait_for_result(handle)
        except dbos_errors.DBOSAwaitedWorkflowCancelledError:
            rollback = await self._wait_for_result(f"recover/{handle}")
        return ReportedOutcome.from_rollback(rollback and asdict(rollback))

    async def _wait_for_result(self, workflow_id: str) -> Any:
        while not await self.client.list_workflows_async(workflow_ids=[workflow_id]):  # noqa: ASYNC110  (no event exists)
            await asyncio.sleep(1)
        handle: Any = await self.client.retrieve_workflow_async(workflow_id)
        return await handle.get_result(polling_interval_sec=0.5)

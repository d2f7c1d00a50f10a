"""The Temporal runs that have worked on a saga. The Web UI shows each on a page of its own."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._system_workflows import reconciliation_id, undo_id
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none, list_workflow_runs

_MAX_RUNS_PER_WORKFLOW = 50


@dataclass(frozen=True, slots=True)
class SagaRun:
    """A run, and the part of the saga's work that it has done."""

    role: str
    workflow_id: str
    run_id: str
    started: datetime | None = None


def list_step_runs(view: SagaView) -> list[SagaRun]:
    """Return the runs of the listed steps. Cron runs, retries and continued runs share the saga's first run ID."""
    saga = parse_saga_id(strip_namespace(view.id))
    runs = dict.fromkeys(_iter_origins(view))
    if all(workflow_id != saga.workflow_id for workflow_id, _ in runs):
        runs = {(saga.workflow_id, saga.first_run_id): None, **runs}
    return [
        SagaRun(
            "Workflow" if workflow_id == saga.workflow_id else f"Child {workflow_id}", workflow_id, run_id
        )
        for workflow_id, run_id in runs
    ]


def _iter_origins(view: SagaView) -> Iterator[tuple[str, str]]:
    for effect in view.effects:
        if effect.origin and effect.origin.get("run_id"):
            yield str(effect.origin["workflow_id"]), str(effect.origin["run_id"])


async def fetch_later_runs(client: Client, view: SagaView) -> list[SagaRun]:
    """Return the runs of the saga's undo and reconciliation, oldest first. The ledger does not record them."""
    saga = strip_namespace(view.id)
    runs = [
        *await _fetch_runs(client, "Later undo", undo_id(saga)),
        *await _fetch_runs(client, "Retries and decisions", reconciliation_id(saga)),
    ]
    return sorted(runs, key=lambda run: run.started or view.started)


async def _fetch_runs(client: Client, role: str, workflow_id: str) -> list[SagaRun]:
    """A list can lag or be forbidden, so the latest run is asked for by its name."""
    if (latest := await describe_workflow_or_none(client, workflow_id)) is None:
        return []
    starts = {latest.run_id: latest.start_time}
    with suppress(RPCError):
        async for run in list_workflow_runs(client, workflow_id):
            starts[run.execution.run_id] = run.start_time.ToDatetime(UTC)
            if len(starts) == _MAX_RUNS_PER_WORKFLOW:
                break
    return [SagaRun(role, workflow_id, run_id, started) for run_id, started in starts.items()]

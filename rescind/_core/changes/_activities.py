"""The activities with which workflows read a history and check that an undo could start."""

import asyncio
from collections.abc import Callable
from typing import Any

from temporalio import activity

from rescind._core.changes._payloads import (
    FIND_UNDO_OBSTACLE_ACTIVITY,
    LIST_CHANGES_ACTIVITY,
    Change,
    ChangePage,
    HistoryQuery,
    UndoTarget,
)
from rescind._core.contract._errors import truncate_text
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._report import MAX_REPORT_STEPS, StepReport
from rescind._core.protocol._states import OUTSTANDING_STATES
from rescind._core.protocol._system_workflows import choose_operations_queue
from rescind._core.temporal_reads._presence import has_workers
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

_MAX_ERROR_CHARS = 300
"""Keeps a full page within Temporal's payload limit."""

_WORKER_CHECKS = 10
_WORKER_CHECK_SECONDS = 0.5
"""A system worker that has just started may not have polled yet."""


async def fetch_changes(ledger: Ledger, namespace_id: str, query: HistoryQuery) -> ChangePage:
    """Return a page of changes, newest first. Its cost does not depend on the length of the history."""
    prefix = f"{namespace_id}/{query.prefix}"
    # One row more than the page holds shows whether another page follows.
    views = await ledger.list_changes(
        prefix, query.limit + 1, ids=query.changes, since=query.since, before=query.before
    )
    changes = [_to_change(view, prefix) for view in views[: query.limit]]
    return ChangePage(changes=changes, has_more=len(views) > query.limit)


def _to_change(view: SagaView, prefix: str) -> Change:
    report = build_report_from_ledger(view)
    steps = [_shorten_error(step) for step in report.steps[-MAX_REPORT_STEPS:]]
    is_truncated = len(steps) < len(report.steps)
    counts = report.tally if is_truncated else None  # without counts, a report tallies only its listed steps
    outstanding = (effect for effect in view.effects if effect.state in OUTSTANDING_STATES and effect.changed)
    return Change(
        id=view.id.removeprefix(prefix).partition("/")[0],
        started=view.started,
        report=report.model_copy(update={"steps": steps, "counts": counts}),
        tools=sorted({effect.tool for effect in outstanding}),
        min_version=view.min_version or 0,
    )


def _shorten_error(step: StepReport) -> StepReport:
    return step.model_copy(update={"error": step.error and truncate_text(step.error, _MAX_ERROR_CHARS)})


def create_history_activities(runtime: WorkerRuntime) -> list[Callable[..., Any]]:
    """Return the activities for a worker to register."""

    @activity.defn(name=LIST_CHANGES_ACTIVITY.name)
    async def list_changes(query: HistoryQuery) -> ChangePage:
        return await fetch_changes(runtime.ledger, runtime.namespace_id, query)

    @activity.defn(name=FIND_UNDO_OBSTACLE_ACTIVITY.name)
    async def find_undo_obstacle(target: UndoTarget) -> str:
        """Return what the undo workflow would wait for, or an empty string."""
        if holder := await runtime.ledger.find_undo_lock_holder(runtime.ledger_saga_id(target.saga)):
            name = parse_saga_id(strip_namespace(holder)).short_name
            return f"{name} holds one of its locks; retry once that saga has ended"
        queue = choose_operations_queue(target.min_version)
        for _ in range(_WORKER_CHECKS):
            if await has_workers(get_client(), runtime.ledger, queue):
                return ""
            await asyncio.sleep(_WORKER_CHECK_SECONDS)
        return f"no worker polls the task queue {queue!r}; an operator must start one with operations=True"

    return [list_changes, find_undo_obstacle]

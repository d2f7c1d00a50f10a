"""Describes a saga that its workflow has left past its pivot, from its steps and its history."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core.alerts._models import SweepFinding
from rescind._core.contract._sentences import CANCELLED_ERROR, LAST_ERROR_PREFIX
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._operator_calls import OpenSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._formatting import format_untracked_calls, quote_text
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._pivot_advice import (
    CANCELLATION_ADVICE,
    format_options,
    format_past_pivot,
    list_saga_options,
)
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.resume._reset_point import plan_reset
from rescind._core.temporal_reads._saga_history import SagaHistory
from rescind._core.temporal_reads._workflow_status import (
    OwnerWorkflowStatus,
    SagaWorkflowState,
    describe_owner_workflow,
    has_had_worker,
    is_run_open,
)
from rescind._core.worker._attempt import get_client
from rescind._core.worker._runtime import WorkerRuntime

_HISTORY_TIMEOUT_SECONDS = 5
"""The history must not hold up the alert. The reconciliation's next poll reads it again."""

_EXIT_POLLS = 20
_EXIT_POLL_SECONDS = 0.1

_MAX_LISTED_STEPS = 10

_BLOCKS_LATER_SAGAS = (
    " WARNING: once you end the saga, its workflow can call the pivot again. If it is retrying this same work, stop it "
    "first, or the work is done twice."
)


async def describe_unfinished_saga(runtime: WorkerRuntime, saga: OpenSaga) -> tuple[SweepFinding, bool]:
    """Return the alert's finding, which has only names, and whether it may soon change.

    Also store it for the views that read only the ledger.
    """
    name = strip_namespace(saga.id)
    client = get_client()
    outline = await runtime.ledger.outline(saga.id)
    history = SagaHistory(client, name, None)
    history.add_calls(outline.untracked_calls if outline else ())
    end = "its workflow has stopped"
    unread = ". Its history could not be read yet, so this may be incomplete"
    obstacle = None
    is_running = False
    with suppress(TimeoutError, RPCError):
        async with asyncio.timeout(_HISTORY_TIMEOUT_SECONDS):
            owner = await _describe_after_exit(client, name)
            await history.read([owner.run.run_id] if owner.run else ())
            is_running = owner.state is SagaWorkflowState.RUNNING
            is_forced = owner.run is None or owner.status_text in ("terminated", "timed out")
            end = f"its workflow is {owner.status_text}" if is_forced else "its block ended without a commit"
            plan = await plan_reset(client, ForwardSagas(runtime.ledger), saga.id, owner)
            end = f"its workflow was {plan.stopped_by}" if plan.stopped_by else end
            unread, obstacle = "", plan.obstacle
    effects = outline.effects if outline else ()
    applied = [each.key.removeprefix(f"{name}/") for each in effects if each.state is RecordState.APPLIED]
    steps = ", ".join(["…"] * (len(applied) > _MAX_LISTED_STEPS) + applied[-_MAX_LISTED_STEPS:]) or "none"
    calls = f". {format_untracked_calls(history.untracked_calls)}" if history.untracked_calls else ""
    is_in_doubt = any(each.state is RecordState.IN_DOUBT for each in effects)
    finding = SweepFinding(
        key=f"unfinished/{name}",
        what=f"the saga is unfinished {format_past_pivot(str(saga.pivot))}: {end}",
        world=f"the rest of its block has not run, and it keeps any locks. Applied steps: {steps}{calls}{unread}",
        to_do=format_options(
            f"{'decide about the step in doubt first, and then ' if is_in_doubt else ''}finish the saga."
            + (f" It cannot be continued now, because {quote_text(obstacle)}." if obstacle else "")
            + (_BLOCKS_LATER_SAGAS if is_running and parse_saga_id(name).key[:1] in ("", "+") else "")
            + (f" {CANCELLATION_ADVICE}." if saga.error == CANCELLED_ERROR else ""),
            list_saga_options(name, can_resume=not obstacle),
        ),
    )
    error = LAST_ERROR_PREFIX + saga.error if saga.error else ""
    await runtime.ledger.describe_stop(
        saga.id, quote_text(f"{finding.what}; {finding.world}{error}"), finding.to_do
    )
    return finding, is_running or bool(unread)


async def find_awaited_worker(view: SagaView | None) -> str | None:
    """Describe the worker that a resumed saga still lacks, if none has taken up its new run."""
    journal = view.journal if view and view.state is SagaState.OPEN else ()
    reset_runs = [
        line.body["run"] for line in journal if line.event == "resume" and isinstance(line.body, dict)
    ]
    if not (view and reset_runs):
        return None
    owner = await describe_owner_workflow(get_client(), strip_namespace(view.id))
    # The decision is recorded before the reset, so the new run may not exist yet.
    if (run := owner.run) is None or (
        run.run_id not in reset_runs and await has_had_worker(get_client(), run)
    ):
        return None
    version = f" of version {owner.pinned_version}" if owner.pinned_version else ""
    return f"a worker{version} on the task queue {run.task_queue!r}"


async def _describe_after_exit(client: Client, saga: str) -> OwnerWorkflowStatus:
    """A block starts its reconciliation just before it raises, so let the workflow process that error first."""
    owner = await describe_owner_workflow(client, saga)
    for _ in range(_EXIT_POLLS):
        if not (
            owner.run
            and is_run_open(owner.run)
            and owner.run.raw_description.HasField("pending_workflow_task")
        ):
            break
        await asyncio.sleep(_EXIT_POLL_SECONDS)
        owner = await describe_owner_workflow(client, saga)
    return owner

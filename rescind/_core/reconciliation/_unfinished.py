"""Describes a saga whose workflow has stopped past its pivot, from its steps and its history."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from temporalio.service import RPCError

from rescind._core.ledger._operator_calls import OpenSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._formatting import format_untracked_calls
from rescind._core.protocol._pivot_advice import format_options, format_past_pivot, list_saga_options
from rescind._core.protocol._states import RecordState
from rescind._core.reconciliation._alerts import LAST_ERROR_PREFIX, SweepFinding
from rescind._core.worker._attempt import get_client
from rescind._core.worker._runtime import WorkerRuntime
from rescind._core.worker._saga_history import SagaHistory
from rescind._core.worker._workflow_status import describe_owner_workflow

_HISTORY_TIMEOUT_SECONDS = 5
"""The history must not hold up the alert. The reconciliation's next poll reads it again."""

_MAX_LISTED_STEPS = 10


async def describe_unfinished_saga(runtime: WorkerRuntime, saga: OpenSaga) -> SweepFinding:
    """Return the alert's finding, which has only names. Also store it for the views that read only the ledger."""
    name, client = strip_namespace(saga.id), get_client()
    outline, history = await runtime.ledger.outline(saga.id), SagaHistory(client, name, None)
    history.add_calls(outline.untracked_calls if outline else ())
    end, unread = "its workflow has stopped", ". Its history could not be read yet, so this may be incomplete"
    with suppress(TimeoutError, RPCError):
        async with asyncio.timeout(_HISTORY_TIMEOUT_SECONDS):
            owner = await describe_owner_workflow(client, name)
            await history.read([owner.run.run_id] if owner.run else ())
            is_forced = owner.run is None or owner.status_text in ("terminated", "timed out")
            end = f"its workflow is {owner.status_text}" if is_forced else "its block ended without a commit"
            unread = ""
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
            f"{'decide about the step in doubt first, and then ' if is_in_doubt else ''}finish the saga.",
            list_saga_options(name, history.reset_options),
        ),
    )
    error = LAST_ERROR_PREFIX + saga.error if saga.error else ""
    await runtime.ledger.describe_stop(saga.id, f"{finding.what}; {finding.world}{error}", finding.to_do)
    return finding

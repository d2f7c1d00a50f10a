"""Describes a saga that its workflow has left past its pivot, from its steps and its history."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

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
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

_HISTORY_TIMEOUT_SECONDS = 5
"""The history must not hold up the alert. The reconciliation's next poll reads it again."""

_EXIT_POLLS = 20
_EXIT_POLL_SECONDS = 0.1

_MAX_LISTED_STEPS = 10

_BLOCKS_LATER_SAGAS = (
    " WARNING: once you end the saga, its workflow can call the pivot again. If it is retrying this same work, stop it "
    "first, or the work is done twice."
)


@dataclass
class _Ending:
    """What Temporal shows of how a saga was left. The defaults describe a saga about which it has not answered.

    Attributes:
        description: How the block or the workflow ended.
        is_running: Whether the workflow is still running.
        obstacle: Why `rescind resume` cannot continue the saga, or None.
        is_complete: Whether everything could be read.
    """

    description: str = "its workflow has stopped"
    is_running: bool = False
    obstacle: str | None = None
    is_complete: bool = False


async def describe_unfinished_saga(runtime: WorkerRuntime, saga: OpenSaga) -> tuple[SweepFinding, bool]:
    """Return the alert's finding, which has only names, and whether it may soon change.

    Also store it for the views that read only the ledger. `offers_resume` learns from the finding's `to_do` whether the
    workflow can be reset, so name `rescind resume` only if it can.
    """
    name = strip_namespace(saga.id)
    client = get_client()
    outline = await runtime.ledger.outline(saga.id)
    history = SagaHistory(client, name, None)
    history.add_calls(outline.untracked_calls if outline else ())
    ending = await _read_ending(client, runtime, saga, history)

    effects = outline.effects if outline else ()
    applied = [each.key.removeprefix(f"{name}/") for each in effects if each.state is RecordState.APPLIED]
    world = (
        f"the rest of its block has not run, and it keeps any locks. Applied steps: {_format_steps(applied)}"
    )
    if history.untracked_calls:
        world += f". {format_untracked_calls(history.untracked_calls)}"
    if not ending.is_complete:
        world += ". Its history could not be read yet, so this may be incomplete"
    is_in_doubt = any(each.state is RecordState.IN_DOUBT for each in effects)
    finding = SweepFinding(
        key=f"unfinished/{name}",
        what=f"the saga is unfinished {format_past_pivot(str(saga.pivot))}: {ending.description}",
        world=world,
        to_do=_format_advice(saga, ending, is_in_doubt=is_in_doubt),
    )
    error = LAST_ERROR_PREFIX + saga.error if saga.error else ""
    await runtime.ledger.describe_stop(
        saga.id, quote_text(f"{finding.what}; {finding.world}{error}"), finding.to_do
    )
    return finding, ending.is_running or not ending.is_complete


async def _read_ending(
    client: Client, runtime: WorkerRuntime, saga: OpenSaga, history: SagaHistory
) -> _Ending:
    """Read how the saga was left, and fill `history`. After a timeout or an error, return what is known so far."""
    ending = _Ending()
    with suppress(TimeoutError, RPCError):
        async with asyncio.timeout(_HISTORY_TIMEOUT_SECONDS):
            owner = await _describe_after_exit(client, strip_namespace(saga.id))
            await history.read([owner.run.run_id] if owner.run else ())
            ending.is_running = owner.state is SagaWorkflowState.RUNNING
            if owner.run is None or owner.status_text in ("terminated", "timed out"):
                ending.description = f"its workflow is {owner.status_text}"
            else:
                ending.description = "its block ended without a commit"
            plan = await plan_reset(client, ForwardSagas(runtime.ledger), saga.id, owner)
            if plan.stopped_by:
                ending.description = f"its workflow was {plan.stopped_by}"
            ending.obstacle = plan.obstacle
            ending.is_complete = True
    return ending


def _format_steps(steps: list[str]) -> str:
    """List the newest steps, after an ellipsis if there are more."""
    if len(steps) > _MAX_LISTED_STEPS:
        steps = ["…", *steps[-_MAX_LISTED_STEPS:]]
    return ", ".join(steps) or "none"


def _format_advice(saga: OpenSaga, ending: _Ending, *, is_in_doubt: bool) -> str:
    """Tell the operator how to finish the saga."""
    name = strip_namespace(saga.id)
    advice = "finish the saga."
    if is_in_doubt:
        advice = f"decide about the step in doubt first, and then {advice}"
    if ending.obstacle:
        advice += f" It cannot be continued now, because {quote_text(ending.obstacle)}."
    if ending.is_running and not _has_own_key(name):
        advice += _BLOCKS_LATER_SAGAS
    if saga.error == CANCELLED_ERROR:
        advice += f" {CANCELLATION_ADVICE}."
    return format_options(advice, list_saga_options(name, can_resume=not ending.obstacle))


def _has_own_key(saga: str) -> bool:
    """Return whether the application gave the saga a key. The keys that Rescind generates begin with a plus sign."""
    key = parse_saga_id(saga).key
    return key != "" and not key.startswith("+")


async def find_awaited_worker(view: SagaView | None) -> str | None:
    """Describe the worker that a resumed saga still lacks, if none has taken up its new run."""
    if view is None or view.state is not SagaState.OPEN:
        return None
    reset_runs = [
        line.body["run"] for line in view.journal if line.event == "resume" and isinstance(line.body, dict)
    ]
    if not reset_runs:
        return None
    owner = await describe_owner_workflow(get_client(), strip_namespace(view.id))
    run = owner.run
    if run is None:
        return None
    # The decision is recorded before the reset, so the new run may not exist yet.
    is_new_run = run.run_id not in reset_runs
    if is_new_run and await has_had_worker(get_client(), run):
        return None
    version = f" of version {owner.pinned_version}" if owner.pinned_version else ""
    return f"a worker{version} on the task queue {run.task_queue!r}"


async def _describe_after_exit(client: Client, saga: str) -> OwnerWorkflowStatus:
    """Describe the saga's workflow once it has no pending workflow task, or after a short wait.

    A block starts its reconciliation just before it raises, so the workflow may not have processed that error yet.
    """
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

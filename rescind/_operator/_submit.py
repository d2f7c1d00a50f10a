"""Sends the decisions of operators to Temporal, for the commands and the console. Failures raise `Stopped`."""

import asyncio
import os
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, cast

from pydantic import JsonValue
from temporalio.client import (
    Client,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateHandle,
    WorkflowUpdateRPCTimeoutOrCancelledError,
    WorkflowUpdateStage,
)
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.contract._errors import get_cause_message
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import OpenGate
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._keys import make_foreign_saga_id, parse_saga_id
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import (
    UndoSagaInput,
    choose_operations_queue,
)
from rescind._core.reconciliation._workflow import build_start_operation, get_saga_task_queue
from rescind._core.recovery._keep import KEEP_SAGA_WORKFLOW, KeepSagaInput, KeepSagaResult
from rescind._core.recovery._preview_workflow import PREVIEW_UNDO_WORKFLOW, PreviewUndoInput, SagaUndoPreview
from rescind._core.recovery._release_locks import RELEASE_LOCKS_WORKFLOW, ReleaseLocksInput
from rescind._core.temporal_reads._presence import has_workers
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow
from rescind._core.worker.runtime._versions import lacks_current_version
from rescind._operator._connection import Server
from rescind._operator._deadlines import NoReplyError, await_result, await_update, execute_system_workflow
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import open_ledger
from rescind._operator._pollers import find_unpolled_task_types, recheck_unpolled_task_types
from rescind.approvals import Verdict
from rescind.ledger import Ledger
from rescind.reconciliation import Action, Answer

CONFIRM_WARNING = (
    "A lookup by idempotency key cannot find manual work. Confirming does not do the work, and is final"
)

MAX_REQUESTS_SEARCHED = 10_000

_LOOKUP_TIMEOUT_SECONDS = 20.0
_RELEASE_TIMEOUT = timedelta(seconds=20)
_PREVIEW_TIMEOUT = timedelta(seconds=150)  # longer than the timeout of the preview's lookups
_KEEP_TIMEOUT = timedelta(seconds=90)  # longer than the wait for the saga's own workers
_NEWER_OPERATIONS_QUEUE = choose_operations_queue(5)
"""Workers of ledger versions before 5 lack some of the system workflows."""


def get_approval_details(approval: OpenGate) -> dict[str, Any]:
    """Return the step, workflow, tool and masked request of a pending approval."""
    return cast("dict[str, Any]", approval.shown)


def get_pending_step_name(approval: OpenGate) -> str:
    """Return the step that waits for an approval."""
    return str(get_approval_details(approval)["step"])


def get_approval_workflow_id(approval: OpenGate) -> str:
    """Return the ID of the workflow that receives the decision."""
    return str(get_approval_details(approval)["workflow"])


def qualify_pending_step(approval: OpenGate) -> str:
    """Name the step for a decision. After a deploy, the digest alone cannot tell a workflow's sagas apart."""
    saga = parse_saga_id(strip_namespace(approval.saga))
    step = get_pending_step_name(approval)
    return (
        f"{saga.key}~{step}" if saga.key and saga.workflow_id == get_approval_workflow_id(approval) else step
    )


def has_request_changed(approval: OpenGate) -> bool:
    """Return whether a pending request has replaced one that an earlier version of the code made."""
    return "has_changed" in get_approval_details(approval)


async def send_approval(
    server: Server, verdict: Verdict, approval: OpenGate, decision: dict[str, JsonValue]
) -> str:
    """Send an `ApprovalDecision` as JSON, and return the workflow's reply."""
    handle = server.client.get_workflow_handle(get_approval_workflow_id(approval))
    try:
        update = handle.execute_update(verdict.value, decision, result_type=str)
        return str(await await_update(server.client, update, handle))
    except WorkflowUpdateFailedError as error:
        raise Stopped(f"{get_cause_message(error.cause)}.", ExitCode.BAD_INPUT) from None
    except NoReplyError, WorkflowUpdateRPCTimeoutOrCancelledError:
        raise Stopped(
            f"No worker of {handle.id} responded in time. The decision may have been applied: check with "
            "`approvals`.",
            ExitCode.UNREACHABLE,
        ) from None
    except RPCError as error:
        if error.status is RPCStatusCode.NOT_FOUND:
            message = f"{handle.id} is no longer running. Nothing was changed."
            raise Stopped(message, ExitCode.BAD_INPUT) from None
        raise Stopped(
            f"The request to Temporal at {server.where} failed: {error.message}. The decision may have been "
            "applied: check with `approvals`.",
            ExitCode.UNREACHABLE,
        ) from None


async def find_replacement(ledger: Ledger, approval: OpenGate) -> OpenGate | None:
    """Return the request that has taken this one's place because a deploy changed it, if any."""
    requests = filter(has_request_changed, await ledger.gates(approval.saga, MAX_REQUESTS_SEARCHED))
    return next(
        (each for each in requests if each.key == approval.key and each.digest != approval.digest), None
    )


async def send_resolution(
    server: Server, view: SagaView, verb: Action, decision: Mapping[str, JsonValue]
) -> Answer:
    """Send an `OperatorInput` as JSON, starting the reconciliation if necessary."""
    try:
        await _require_system_worker(server, choose_operations_queue(view.min_version or 0))
        update = await _start_decision_update(server.client, view, verb, decision)
        return await await_result(server.client, update.result(), update.workflow_id)
    except NoReplyError:
        raise Stopped(
            "The decision was accepted, but has no result yet. It may still be applied: check with `unresolved`.",
            ExitCode.UNREACHABLE,
        ) from None
    except WorkflowUpdateFailedError as error:
        raise Stopped(f"{get_cause_message(error.cause)}.", ExitCode.BAD_INPUT) from None
    except RPCError as error:
        raise build_decision_rpc_error(server, error) from None


async def find_disagreement(
    server: Server, view: SagaView, step: str, who: str, verb: Action = Action.RESOLVE
) -> str | None:
    """Return what the lookup has against a `resolve`, or a `confirm` past the pivot.

    If no worker can say, the decision itself is still checked.
    """
    if verb is Action.CONFIRM and not view.pivot:
        return None
    with suppress(Stopped, TimeoutError, WorkflowUpdateRPCTimeoutOrCancelledError):
        async with asyncio.timeout(_LOOKUP_TIMEOUT_SECONDS):
            found = await send_resolution(server, view, Action.LOOK_UP, {"step": step, "who": who})
        if verb is not Action.CONFIRM:
            return found.disagreement
        if found._is_effect_missing:  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (the class is public)
            return found.words
    return None


def format_disagreement(answer: Answer) -> str:
    """Say that a decision was recorded although the lookup contradicts it, and how to correct it."""
    advice = (
        " The step stays listed as disputed. To undo it, run `retry`."
        if answer.state is RecordState.RESOLVED
        else ""
    )
    return (
        f"Accepted, but {answer.disagreement}; this was also recorded.{advice}" if answer.disagreement else ""
    )


async def _require_system_worker(server: Server, queue: str) -> None:
    if "workflow" in await recheck_unpolled_task_types(server.client, queue, server.ledger):
        raise Stopped(
            f"No worker polls the task queue {queue!r} at {server.where}. Nothing was sent. Start a worker "
            "whose client has the RescindPlugin.",
            ExitCode.UNREACHABLE,
        )


async def _start_decision_update(
    client: Client, view: SagaView, verb: Action, decision: Mapping[str, JsonValue]
) -> WorkflowUpdateHandle[Answer]:
    update = client.start_update_with_start_workflow(
        verb.value,
        dict(decision),
        start_workflow_operation=await build_start_operation(client, view),
        wait_for_stage=WorkflowUpdateStage.ACCEPTED,
        result_type=Answer,
    )
    try:
        return await await_update(client, update, choose_operations_queue(view.min_version or 0))
    except NoReplyError, WorkflowUpdateRPCTimeoutOrCancelledError:
        raise Stopped(
            "No worker responded in time. The decision may have been applied: check with `unresolved`.",
            ExitCode.UNREACHABLE,
        ) from None


def build_decision_rpc_error(server: Server, error: RPCError) -> Stopped:
    """Build the error for a failed request about an unresolved step."""
    return Stopped(
        f"The request to Temporal at {server.where} failed: {error.message}. The decision may have been applied: "
        "check with `unresolved`, and resubmit it if necessary.",
        ExitCode.UNREACHABLE,
    )


@dataclass(frozen=True)
class UndoTarget:
    """Where to undo a saga.

    Attributes:
        saga: The saga's ID for the undo workflow.
        queue: The task queue for its ledger activities.
        min_version: Its minimum ledger version.
        ledger_id: Its ID in the ledger.
        namespace_id: The namespace of the workers that undo it.
    """

    saga: str
    queue: str | None
    min_version: int
    ledger_id: str
    namespace_id: str


async def build_undo_target(server: Server, view: SagaView, namespace: str) -> UndoTarget:
    """Choose where to undo a saga. `namespace` is the ID of the server's namespace."""
    in_namespace = view.id.startswith(f"{namespace}/")
    saga = strip_namespace(view.id) if in_namespace else make_foreign_saga_id(view.id)
    workflow_queue = (await describe_owner_workflow(server.client, saga)).task_queue
    min_version = view.min_version or 0
    candidates = list(dict.fromkeys(filter(None, [workflow_queue, *view.task_queues])))
    # A step without an origin is assumed to have run on the workflow's queue.
    if any(effect.origin is None and effect.tool for effect in view.effects):
        candidates = candidates[:1]
    queue = await _choose_polled_queue(server, choose_operations_queue(min_version), candidates)
    return UndoTarget(saga, queue, min_version, view.id, namespace)


async def _choose_polled_queue(server: Server, operations_queue: str, candidates: list[str]) -> str | None:
    """Return the first candidate that has activity workers. Raise `Stopped` if the undo could not start."""
    client = server.client
    idle = (
        [operations_queue]
        if "workflow" in await recheck_unpolled_task_types(client, operations_queue, server.ledger)
        else []
    )
    polled = [queue for queue in candidates if await has_workers(client, None, queue)]
    if not polled:  # their workers may be busy, or just starting
        polled = [
            queue
            for queue in candidates
            if "activity" not in await recheck_unpolled_task_types(client, queue, server.ledger)
        ]
    idle += [] if polled else candidates
    if idle:
        names = " or ".join(map(repr, idle))
        raise Stopped(
            f"No worker polls the task queue {names} at {server.where}. Nothing was changed. Start a worker of the "
            "application that ran the saga.",
            ExitCode.UNREACHABLE,
        )
    return next(iter(polled or candidates), None)


async def _choose_preview_queue(server: Server, target: UndoTarget) -> str | None:
    """Return the saga's queue, or None if only versions other than the current one serve it.

    The system worker then builds the preview, and has each step checked by the version that would undo it.
    """
    with suppress(Stopped):
        async with open_ledger(server.ledger or os.environ.get("RESCIND_LEDGER_DSN")) as ledger:
            if await lacks_current_version(server.client, ledger, target.namespace_id, target.queue):
                return None
    return target.queue


async def fetch_undo_preview(server: Server, target: UndoTarget, step: str | None) -> SagaUndoPreview:
    """Preview the undo of a saga, or of one step and the later steps that used its result."""
    params = PreviewUndoInput(
        saga=target.saga, step=step, task_queue=await _choose_preview_queue(server, target)
    )
    try:
        preview: SagaUndoPreview = await execute_system_workflow(
            server.client,
            PREVIEW_UNDO_WORKFLOW,
            params,
            id=f"rescind-preview/{uuid.uuid4()}",
            task_queue=choose_operations_queue(target.min_version),
            result_type=SagaUndoPreview,
            execution_timeout=_PREVIEW_TIMEOUT,
            static_summary=f"Preview the undo of {params.saga}"[:200],
        )
    except NoReplyError:
        raise Stopped(
            "No worker responded in time. Nothing was changed. Check that a worker is running.",
            ExitCode.UNREACHABLE,
        ) from None
    except WorkflowFailureError as error:
        code = ExitCode.BAD_INPUT if find_failure_type(error) == "NoSuchStep" else ExitCode.UNREACHABLE
        raise Stopped(f"Not undone: {get_cause_message(error)}. Nothing was changed.", code) from None
    return preview


def build_undo_input(
    target: UndoTarget,
    preview: SagaUndoPreview,
    *,
    is_partial: bool,
    who: str,
    why: str,
    leave: Sequence[str] = (),
) -> UndoSagaInput:
    """Return the input, without a proof, that undoes what a confirmed preview shows.

    Confirming names each step that stays. `leave` has further names, for steps that a long preview does not list.
    """
    staying = [step.step for step in preview.steps if step.stays]
    return UndoSagaInput(
        saga=target.saga,
        who=who,
        why=why,
        committed=True,
        steps=tuple(step.step for step in preview.steps) if is_partial else None,
        task_queue=target.queue,
        min_version=target.min_version,
        let_stand=tuple(dict.fromkeys([*staying, *leave])),
    )


def find_failure_type(error: WorkflowFailureError) -> str | None:
    """Return the type of the outermost `ApplicationError` among the causes."""
    cause: BaseException | None = error.cause
    while cause is not None:
        if isinstance(cause, ApplicationError):
            return cause.type
        cause = cause.__cause__
    return None


async def send_lock_release(server: Server, params: ReleaseLocksInput) -> list[str]:
    """Have a worker verify the operator and release the locks. Return the resources that the saga still held."""
    try:
        await _require_system_worker(server, _NEWER_OPERATIONS_QUEUE)
        released: list[str] = await execute_system_workflow(
            server.client,
            RELEASE_LOCKS_WORKFLOW,
            params,
            id=f"rescind-release/{uuid.uuid4()}",
            task_queue=_NEWER_OPERATIONS_QUEUE,
            result_type=list,
            execution_timeout=_RELEASE_TIMEOUT,
            static_summary="Release locks by force",
        )
    except (WorkflowFailureError, RPCError) as error:
        if isinstance(error, WorkflowFailureError) and find_failure_type(error) == "NotTaken":
            raise Stopped(f"{get_cause_message(error)}.", ExitCode.BAD_INPUT) from None
        raise Stopped(
            f"The release did not finish: {get_cause_message(error)}. It may have been applied: check with `locks`.",
            ExitCode.UNREACHABLE,
        ) from None
    return released


async def send_keep(server: Server, params: KeepSagaInput) -> KeepSagaResult:
    """Have a worker verify the operator, record the decision and terminate the saga's workflow."""
    client = server.client
    try:
        await _require_system_worker(server, _NEWER_OPERATIONS_QUEUE)
        queue = await get_saga_task_queue(client, params.saga)
        is_served = queue is not None and "activity" not in await find_unpolled_task_types(
            client, queue, server.ledger
        )
        result: KeepSagaResult = await execute_system_workflow(
            client,
            KEEP_SAGA_WORKFLOW,
            params.model_copy(update={"task_queue": queue if is_served else None}),
            id=f"rescind-keep/{uuid.uuid4()}",
            task_queue=_NEWER_OPERATIONS_QUEUE,
            result_type=KeepSagaResult,
            execution_timeout=_KEEP_TIMEOUT,
            static_summary="Stop a saga and keep its effects",
        )
    except (WorkflowFailureError, RPCError) as error:
        if isinstance(error, WorkflowFailureError) and find_failure_type(error) == "NotTaken":
            raise Stopped(f"Not stopped: {get_cause_message(error)}.", ExitCode.BAD_INPUT) from None
        raise Stopped(
            f"The decision did not finish: {get_cause_message(error)}. It may have been recorded, and the workflow may "
            "still be running. Check that a worker of this release is running, and repeat the decision.",
            ExitCode.UNREACHABLE,
        ) from None
    return result


def format_keep_result(result: KeepSagaResult) -> str:
    """Describe the outcome of `send_keep`."""
    decision = "The effects had already been kept" if result.is_repeat else "The effects are kept"
    if result.was_unfinished:
        return f"{decision}. The workflow had already left this saga, and was not stopped."
    return f"{decision}, and the workflow {'was terminated' if result.was_terminated else 'has ended'}."

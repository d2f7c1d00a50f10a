"""Activities that record approval requests and decisions in the ledger."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from temporalio import activity

from rescind.approvals._payloads import (
    POLL_APPROVAL_ACTIVITY,
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    WAITS_FOR_APPROVAL,
    WAITS_FOR_ATTRIBUTE,
    ApprovalStatus,
    RecordDecisionInput,
    RequestApprovalInput,
)
from rescind.contract._sensitive import mask_fields
from rescind.identity._errors import ProofRejected
from rescind.identity._statement import Statement
from rescind.ledger import ApproverVote, EffectAddress, GateAnswer, Ledger, Refused, TakenOver
from rescind.protocol._keys import approval_digest
from rescind.protocol._proof import Identity
from rescind.protocol._states import GateState
from rescind.worker._authorization import identify_author, identify_undo_requester, list_undo_tools
from rescind.worker._failures import ledger_rejection_error, taken_over_error
from rescind.worker._runtime import WorkerRuntime
from rescind.worker._search_attributes import can_search_by_attribute, has_state_attribute


def create_approval_activities(runtime: WorkerRuntime) -> list[Callable[..., Any]]:
    """Return the approval activities for a worker to register."""

    @activity.defn(name=REQUEST_APPROVAL_ACTIVITY.name)
    async def ask(params: RequestApprovalInput) -> ApprovalStatus:
        info = activity.info()
        ledger_call = record_approval_request(
            runtime.ledger,
            runtime.effect_address(params),
            params,
            workflow_id=info.workflow_id or "",
            run_id=info.workflow_run_id or "",
        )
        status = await _await_approval_ledger_call(ledger_call, params)
        client = activity.client()
        attributes = {
            "searchable": await can_search_by_attribute(client, WAITS_FOR_ATTRIBUTE, WAITS_FOR_APPROVAL),
            "shown": await has_state_attribute(client),
        }
        return status.model_copy(update=attributes)

    @activity.defn(name=POLL_APPROVAL_ACTIVITY.name)
    async def look(params: RequestApprovalInput) -> ApprovalStatus:
        ledger_call = runtime.ledger.look_at_gate(runtime.effect_address(params))
        return await _await_approval_ledger_call(ledger_call, params)

    @activity.defn(name=RECORD_DECISION_ACTIVITY.name)
    async def decide(params: RecordDecisionInput) -> ApprovalStatus:
        try:
            author = await _identify_approver(runtime, params)
            status = await runtime.ledger.decide(
                runtime.effect_address(params),
                digest=params.digest,
                verdict=params.verdict.value,
                who=author,
                note=params.note,
                word=params.word,
            )
        except (ProofRejected, TakenOver) as error:
            return ApprovalStatus(state=GateState.WAITING, refused=str(error))
        if isinstance(status, Refused):
            return ApprovalStatus(state=GateState.WAITING, refused=f"{params.step}: {status.why.sentence}")
        return _to_approval_status(status).model_copy(update={"author": author})

    return [ask, look, decide]


async def _identify_approver(runtime: WorkerRuntime, params: RecordDecisionInput) -> Identity:
    """Return the approver, who needs permission for the step's tool, or for the tools of the waiting undo."""
    if params.undo and params.is_requester:
        return await identify_undo_requester(runtime, params.undo)
    saga = runtime.ledger_saga_id(params.saga)
    statement = Statement.for_approval(
        params.verdict, saga, params.step, digest=params.digest, note=params.note
    )
    tools = await list_undo_tools(runtime, params.undo) if params.undo else {params.tool}
    return await identify_author(
        runtime, statement, params.proof, who=params.who, tools=tools, use=params.word
    )


async def record_approval_request(
    ledger: Ledger, address: EffectAddress, params: RequestApprovalInput, *, workflow_id: str, run_id: str
) -> GateAnswer | Refused:
    """Record an approval request with the details that approvers see."""
    request = mask_fields(params.request, params.sensitive)
    return await ledger.ask(
        address,
        run=run_id,
        digest=approval_digest(params.tool, params.request, params.key),
        people=params.people,
        seconds=params.seconds,
        shown={"step": params.step, "workflow": workflow_id, "tool": params.tool, "request": request},
    )


async def _await_approval_ledger_call(
    ledger_call: Awaitable[GateAnswer | Refused], params: RequestApprovalInput
) -> ApprovalStatus:
    try:
        status = await ledger_call
    except TakenOver as error:
        raise taken_over_error(error) from error
    if isinstance(status, Refused):
        raise ledger_rejection_error(status, params.step)
    return _to_approval_status(status)


def _to_approval_status(status: GateAnswer) -> ApprovalStatus:
    reason = {
        GateState.REJECTED: status.refused and f"rejected by {_format_approver_note(status.refused)}",
        GateState.EXPIRED: "the approval request has expired",
    }.get(status.state)
    given = [_format_approver_note(decision) for decision in status.given]
    return ApprovalStatus(state=status.state, given=given, why=reason, left=status.left)


def _format_approver_note(decision: ApproverVote) -> str:
    return f"{decision.who}: {decision.note}" if decision.note else decision.who

"""Identifies the authors of decisions, and records approval requests and decisions in the ledger.

Proofs are verified here rather than in the Update's validator, which may not start programs or fetch keys. Temporal's
own record of an Update is no substitute, because it attributes an accepted Update to the worker rather than its sender.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from temporalio import activity

from rescind._core.approvals._decisions import Verdict, approvals_for, format_changed_request
from rescind._core.approvals._payloads import (
    POLL_APPROVAL_ACTIVITY,
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    REQUEST_DECISION_ACTIVITY,
    WAITS_FOR_ATTRIBUTE,
    ApprovalStatus,
    RecordDecisionInput,
    RequestApprovalInput,
)
from rescind._core.contract._sensitive import mask_fields
from rescind._core.contract._sentences import CHANGED_REASON, FORBIDDEN_REASON
from rescind._core.contract._tool import AnyTool
from rescind._core.identity._errors import ProofRejected
from rescind._core.identity._statement import Statement, parse_matching_statement
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._digests import KeyedDigests
from rescind._core.ledger._errors import TakenOver
from rescind._core.ledger._recovery import EffectOutline, SagaOutline
from rescind._core.ledger._results import ApproverVote, EffectAddress, GateAnswer, LedgerRefusal, OpenGate
from rescind._core.protocol._keys import make_effect_key
from rescind._core.protocol._operator_input import AcceptedProof, Identity, Proof, format_hold_refusal
from rescind._core.protocol._payloads import ForwardInput, StepNeedsApproval
from rescind._core.protocol._states import OUTSTANDING_STATES, GateState, RecordState
from rescind._core.protocol._system_workflows import UndoSagaInput
from rescind._core.worker.coordination._step_notices import report_abandoned_hold
from rescind._core.worker.internal._saga_activities import has_attributes, has_state_attribute
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._failures import (
    fail_on_takeover,
    ledger_rejection_error,
    to_application_error,
)
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence import REFUSED

_MAX_REQUESTS_SEARCHED = 10_000

_Announcer = Callable[[RequestApprovalInput], Awaitable[None]]


async def require_valid_approval(runtime: WorkerRuntime, tool: AnyTool, params: ForwardInput) -> None:
    """Fail a forward activity before its attempt begins, so that the workflow requests approval and runs it again.

    That is needed if the request has changed since its approval, or if the policy forbids its pre-approval. If another
    worker has already begun the step, the workflow settles it instead.
    """
    is_forbidden = _is_pre_approval_forbidden(runtime, tool, params)
    if not (is_forbidden or params.has_changed):
        return
    recorded = await runtime.ledger.fetch_step(runtime.effect_address(params))
    state = recorded.state if recorded else RecordState.ABSENT
    if state in (RecordState.ABSENT, RecordState.INTENDED):  # in any other state, no new attempt can begin
        reason = FORBIDDEN_REASON if is_forbidden else CHANGED_REASON
        raise to_application_error(StepNeedsApproval(reason), REFUSED, state)


def _is_pre_approval_forbidden(runtime: WorkerRuntime, tool: AnyTool, params: ForwardInput) -> bool:
    """Return whether a step needs an approval but has requested none, and the operator policy does not allow that."""
    verifier = runtime.proof_verifier
    if verifier is None or params.asked:
        return False
    if verifier.policy.allows_pre_approval(tool.name):
        return False
    return params.approval is not None or bool(approvals_for(tool, params.request))


def create_approval_activities(runtime: WorkerRuntime, announce: _Announcer) -> list[Callable[..., Any]]:
    """Return the approval activities for a worker to register. `announce` tells approvers about a pending request."""

    @activity.defn(name=REQUEST_APPROVAL_ACTIVITY.name)
    async def request_approval(params: RequestApprovalInput) -> ApprovalStatus:
        info = activity.info()
        ledger_call = record_approval_request(
            runtime.ledger,
            runtime.effect_address(params),
            params,
            workflow_id=info.workflow_id or "",
            run_id=info.workflow_run_id or "",
        )
        status = await _await_approval_ledger_call(ledger_call, params)
        if status.state is GateState.WAITING and not params.has_failed:  # a failure is for operators
            await announce(params)
        client = get_client()
        attributes = {
            "searchable": await has_attributes(client, WAITS_FOR_ATTRIBUTE),
            "shown": await has_state_attribute(client),
            "digest": params.digest,
        }
        return status.model_copy(update=attributes)

    @activity.defn(name=REQUEST_DECISION_ACTIVITY.name)
    async def request_decision(params: RequestApprovalInput) -> ApprovalStatus:
        if not params.seconds:  # the workflow ends its request by repeating it with zero seconds
            await report_abandoned_hold(runtime, params)
        return await request_approval(params)

    @activity.defn(name=POLL_APPROVAL_ACTIVITY.name)
    async def poll_approval(params: RequestApprovalInput) -> ApprovalStatus:
        ledger_call = runtime.ledger.look_at_gate(runtime.effect_address(params))
        return await _await_approval_ledger_call(ledger_call, params)

    @activity.defn(name=RECORD_DECISION_ACTIVITY.name)
    async def record_decision(params: RecordDecisionInput) -> ApprovalStatus:
        try:
            status = await _record_decision(runtime, params)
        except (ProofRejected, TakenOver) as error:
            return ApprovalStatus(state=GateState.WAITING, refused=str(error))
        current = params.current
        has_new_pending_request = status.has_changed and status.state is GateState.WAITING
        if has_new_pending_request and current and not current.has_failed:
            await announce(current)
        return status

    return [request_approval, request_decision, poll_approval, record_decision]


async def _record_decision(runtime: WorkerRuntime, params: RecordDecisionInput) -> ApprovalStatus:
    """Record a decision, or return why it is refused.

    A deploy may have changed the step's request since approvers saw it. An approval must be for the request that would
    run now, whereas a rejection holds for either request. `params.digest` identifies the request that is decided, and
    `params.current` is the one that would run now.
    """
    author = await _identify_approver(runtime, params)
    ledger = runtime.ledger
    address = runtime.effect_address(params)
    digest = params.digest
    is_current = params.current is not None and digest == params.current.digest
    changed = await _replace_changed_request(runtime, params) if params.verdict is Verdict.APPROVE else None
    if changed and (changed.state is not GateState.WAITING or changed.refused):
        return changed
    # An approver who names only the step may never have seen the changed request.
    if changed and not (is_current and params.names_digest):
        refused = format_changed_request(params.step, str(changed.digest))
        return changed.model_copy(update={"refused": refused})
    if params.verdict is Verdict.REJECT and is_current:
        # A rejection replaces nothing, so the ledger may still have the old request.
        digest = (await ledger.digests.read_digests(address.key))["approval"] or digest
    stored = await ledger.digests.match_approval_digest(address.key, digest)
    answer = await ledger.decide(
        address,
        digest=stored,
        verdict=params.verdict.value,
        who=author,
        note=params.note,
        decision_id=params.decision_id,
    )
    if isinstance(answer, LedgerRefusal):
        return _refuse_decision(params, answer, changed)
    decided = {"author": author, "digest": digest, "has_changed": changed is not None}
    return _to_approval_status(answer).model_copy(update=decided)


async def _replace_changed_request(
    runtime: WorkerRuntime, params: RecordDecisionInput
) -> ApprovalStatus | None:
    """Make the code's current request the pending one. Return its status if it has replaced another, now or earlier.

    The votes for the old request lapse. A request that is no longer pending stays as it is, so a rejected step is not
    revived.
    """
    if (current := params.current) is None:
        return None
    address = runtime.effect_address(params)
    info = activity.info()
    pending = await find_pending_request(runtime.ledger, address.saga, address.key)
    if pending is None:
        return None
    is_replacement = isinstance(pending.shown, dict) and "has_changed" in pending.shown
    if pending.digest == current.digest and not is_replacement:
        return None
    answer = await record_approval_request(
        runtime.ledger,
        address,
        current,
        workflow_id=info.workflow_id or "",
        run_id=info.workflow_run_id or "",
    )
    if isinstance(answer, LedgerRefusal):
        return _refuse_decision(params, answer, None)
    return _to_approval_status(answer).model_copy(update={"digest": current.digest, "has_changed": True})


async def find_pending_request(ledger: Ledger, saga: str, key: str) -> OpenGate | None:
    """Return the approval request for an effect's key, if it can still be decided."""
    return next((each for each in await ledger.gates(saga, _MAX_REQUESTS_SEARCHED) if each.key == key), None)


def _refuse_decision(
    params: RecordDecisionInput, refusal: LedgerRefusal, status: ApprovalStatus | None
) -> ApprovalStatus:
    cause = format_hold_refusal("it", refusal.hold) if refusal.hold else refusal.why.sentence
    return (status or ApprovalStatus(state=GateState.WAITING)).model_copy(
        update={"refused": f"{params.step}: {cause}"}
    )


async def _identify_approver(runtime: WorkerRuntime, params: RecordDecisionInput) -> Identity:
    """Return the approver, who needs permission for the step's tool, or for the tools of the waiting undo."""
    if params.undo and params.is_requester:
        return await identify_undo_requester(runtime, params.undo)
    saga = runtime.ledger_saga_id(params.saga)
    statement = Statement.for_approval(
        params.verdict, saga, params.step, digest=params.digest, note=params.note
    )
    tools = await _list_undo_tools(runtime, params.undo) if params.undo else {params.tool}
    return await identify_author(
        runtime, statement, params.proof, who=params.who, tools=tools, use=params.decision_id
    )


async def record_approval_request(
    ledger: Ledger, address: EffectAddress, params: RequestApprovalInput, *, workflow_id: str, run_id: str
) -> GateAnswer | LedgerRefusal:
    """Record an approval request with the details that approvers see.

    If the ledger stores the digest in keyed form, the details include the plain one. Their keys are a stored format,
    which `rescind/_operator/` reads. `_replace_changed_request` also checks whether `has_changed` is present, so that
    key must not be stored as False.
    """
    shown: dict[str, Any] = {
        "step": params.step,
        "workflow": workflow_id,
        "tool": params.tool,
        "request": mask_fields(params.request, params.sensitive),
    }
    if params.has_changed:
        shown["has_changed"] = True
        shown["needs_approval"] = params.needs_approval
    digest = params.digest
    stored = await KeyedDigests(ledger).match_approval_digest(address.key, digest)
    if stored != digest:
        shown["digest"] = digest
    return await ledger.ask(
        address,
        run=run_id,
        digest=stored,
        people=params.people,
        seconds=params.seconds,
        shown=shown,
        labels=params.labels,
        tool=params.tool,
        has_failed=params.has_failed,
        is_before_undo=params.is_before_undo,
    )


async def _await_approval_ledger_call(
    ledger_call: Awaitable[GateAnswer | LedgerRefusal], params: RequestApprovalInput
) -> ApprovalStatus:
    with fail_on_takeover():
        status = await ledger_call
    if isinstance(status, LedgerRefusal):
        raise ledger_rejection_error(status, params.step)
    return _to_approval_status(status)


def _to_approval_status(status: GateAnswer) -> ApprovalStatus:
    reason = None
    if status.state == GateState.REJECTED and status.refused:
        reason = f"rejected by {_format_approver_note(status.refused)}"
    elif status.state == GateState.EXPIRED:
        reason = "the approval request has expired"
    given = [_format_approver_note(decision) for decision in status.given]
    return ApprovalStatus(state=status.state, given=given, why=reason, left=status.left)


def _format_approver_note(decision: ApproverVote) -> str:
    return f"{decision.who}: {decision.note}" if decision.note else decision.who


async def identify_author(
    runtime: WorkerRuntime,
    expected: Statement,
    proof: Proof | None,
    *,
    who: str,
    tools: Iterable[str],
    use: str,
) -> Identity:
    """Return the author of a decision. Without a policy, that is the unverified name `who`.

    Args:
        runtime: The worker's runtime.
        expected: The decision that is about to be recorded.
        proof: The proof that came with it.
        who: The name that came with it. A verified name replaces it.
        tools: The tools that the decision concerns.
        use: An ID that stays the same when this request is retried. No other request can use the same proof.

    Raises:
        ProofRejected: The decision must not be recorded.
    """
    verifier = runtime.proof_verifier
    if verifier is None:
        await _require_no_policy_in_namespace(runtime, expected.saga)
        return Identity(name=who)
    if proof is None:
        raise ProofRejected(
            "the decision has no proof of identity; submit it with the rescind command, which signs it with your SSH "
            "key, or in the console"
        )
    statement = parse_matching_statement(proof.statement, expected)
    if recorded := await runtime.ledger.find_proof(expected.saga, statement.nonce):
        if recorded.proof and recorded.proof.use == use:  # it may have expired since it was accepted
            return recorded
        raise ProofRejected("the proof was already used; each decision needs a new one")
    # The server's time, which neither a retry nor a busy worker changes.
    operator, method = await verifier.verify(proof, statement, activity.info().scheduled_time)
    verifier.policy.require_permission(operator, tools)
    accepted = AcceptedProof(id=statement.nonce, use=use, **proof.model_dump())
    return Identity(name=operator.name, method=method, proof=accepted, policy=verifier.policy.digest)


async def _require_no_policy_in_namespace(runtime: WorkerRuntime, saga: str) -> None:
    for namespace_id in {runtime.namespace_id, saga.partition("/")[0]}:
        if await runtime.ledger.requires_proof(namespace_id):
            raise ProofRejected(
                "the saga's namespace has an operator policy, but the worker that received the decision does not; "
                "set RESCIND_OPERATORS on every worker or, if the policy was just removed, retry in 15 seconds"
            )


async def identify_undo_requester(runtime: WorkerRuntime, undo: UndoSagaInput) -> Identity:
    """Return who requested an undo. The same proof covers the claim, the requester's approval and the waivers."""
    statement = Statement.for_undo(runtime.ledger_saga_id(undo.saga), undo)
    tools = await _list_undo_tools(runtime, undo) if runtime.proof_verifier else ()
    return await identify_author(
        runtime, statement, undo.proof, who=undo.who, tools=tools, use=undo.request_id
    )


async def _list_undo_tools(runtime: WorkerRuntime, undo: UndoSagaInput) -> set[str]:
    """Return the tools whose effects an undo would remove."""
    outline = await runtime.ledger.outline(runtime.ledger_saga_id(undo.saga))
    return {effect.tool for effect in select_outstanding_effects(outline, undo)} if outline else set()


def select_outstanding_effects(outline: SagaOutline, undo: UndoSagaInput) -> list[EffectOutline]:
    """Return the effects that an undo has yet to remove."""
    keys = None if undo.steps is None else {make_effect_key(undo.saga, step) for step in undo.steps}
    return [
        effect
        for effect in outline.effects
        if _is_left_to_undo(effect, undo) and (keys is None or effect.key in keys)
    ]


def _is_left_to_undo(effect: EffectOutline, undo: UndoSagaInput) -> bool:
    if effect.state in OUTSTANDING_STATES and not effect.no_op:
        return True
    return undo.committed and undo.steps is not None and effect.is_reopened_by_undo

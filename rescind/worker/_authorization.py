"""Establishes who made a decision, and that they may make it.

This runs in the activity that records the decision, so no client can skip it. An Update's validator cannot do it:
workflow code may neither start programs nor fetch keys.
"""

from __future__ import annotations

from collections.abc import Iterable

from temporalio import activity

from rescind.approvals._decisions import approvals_for
from rescind.contract._catalogue import AnyTool
from rescind.evidence import REFUSED
from rescind.identity._errors import ProofRejected
from rescind.identity._statement import Statement, parse_matching_statement
from rescind.ledger import EffectOutline, SagaOutline
from rescind.protocol._approval_reason import StepNeedsApproval
from rescind.protocol._keys import make_effect_key
from rescind.protocol._payloads import ForwardInput
from rescind.protocol._proof import AcceptedProof, Identity, Proof
from rescind.protocol._states import OUTSTANDING_STATES, RecordState
from rescind.protocol._system_workflows import UndoSagaInput
from rescind.worker._failures import to_application_error
from rescind.worker._runtime import WorkerRuntime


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
    tools = await list_undo_tools(runtime, undo) if runtime.proof_verifier else ()
    return await identify_author(
        runtime, statement, undo.proof, who=undo.who, tools=tools, use=undo.request_id
    )


async def list_undo_tools(runtime: WorkerRuntime, undo: UndoSagaInput) -> set[str]:
    """Return the tools whose effects an undo would remove."""
    outline = await runtime.ledger.outline(runtime.ledger_saga_id(undo.saga))
    return {effect.tool for effect in select_outstanding_effects(outline, undo)} if outline else set()


def select_outstanding_effects(outline: SagaOutline, undo: UndoSagaInput) -> list[EffectOutline]:
    """Return the effects that an undo has yet to remove."""
    keys = None if undo.steps is None else {make_effect_key(undo.saga, step) for step in undo.steps}
    return [
        effect
        for effect in outline.effects
        if effect.state in OUTSTANDING_STATES and not effect.no_op and (keys is None or effect.key in keys)
    ]


async def reject_forbidden_pre_approval(runtime: WorkerRuntime, tool: AnyTool, params: ForwardInput) -> None:
    """Fail a forward activity before its attempt begins, so that the workflow requests approval and runs it again.

    If a worker without the policy has already begun the step, the workflow settles it instead.
    """
    verifier = runtime.proof_verifier
    if verifier is None or params.asked or verifier.policy.allows_pre_approval(tool.name):
        return
    if params.approval is None and not approvals_for(tool, params.request):
        return
    recorded = await runtime.ledger.fetch_step(runtime.effect_address(params))
    state = recorded.state if recorded else RecordState.ABSENT
    if state in (RecordState.ABSENT, RecordState.INTENDED):  # in any other state, no new attempt can begin
        reason = "the operator policy forbids pre-approval of this tool"  # hashed: do not reword
        raise to_application_error(StepNeedsApproval(reason), REFUSED, state)

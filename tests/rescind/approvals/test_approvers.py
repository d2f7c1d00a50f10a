"""Who counts as the author of a decision, and which tools an undo needs their permission for."""

from datetime import timedelta

import pytest

from rescind._core.identity._statement import Statement
from rescind._core.ledger._recovery import EffectOutline, SagaOutline
from rescind._core.protocol._keys import make_foreign_saga_id
from rescind._core.protocol._operator_input import AcceptedProof, Identity, IdentityMethod, Proof
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.protocol._system_workflows import UndoSagaInput
from rescind._core.worker.internal import _approvals
from tests.rescind.approvals.stub_worker import NEW, NOW, OLD, POLICY, SAGA, Worker

UNDO = UndoSagaInput(saga="order/first", who="olga", why="sent in error", request_id="undo run")


def effect(step="pay#1", tool="shop.pay", state="applied", *, no_op=False, **fields):
    values = dict.fromkeys(["request", "before", "result", "restoration", "error"])
    return EffectOutline(
        f"order/first/{step}", (1,), tool, 1, RecordState(state), not no_op, no_op, **values, **fields
    )


def outline(*effects):
    return SagaOutline(SagaState.COMMITTED, 0, None, (), None, effects)


def sign(who, statement=None, age=timedelta(0)):
    statement = statement or Statement.for_approval("approve", SAGA, "mail#1", digest=OLD.digest, note="seen")
    return Proof(statement=statement.model_copy(update={"issued_at": NOW - age}).text, signature=who)


@pytest.fixture
def worker():
    return Worker()


async def test_proof_gives_the_approvers_name_and_serves_one_update(worker):
    worker.enforce_policy()
    proof = sign("anna")
    nonce = Statement.model_validate_json(proof.statement).nonce
    accepted = AcceptedProof(id=nonce, use="update", statement=proof.statement, signature="anna")
    anna = Identity(name="anna", method=IdentityMethod.LOGIN, proof=accepted, policy=POLICY.digest)
    assert (await worker.decide(proof=proof)).author == worker.ledger.votes[0]["who"] == anna

    worker.ledger.proofs[SAGA, nonce] = anna
    assert (await worker.decide(proof=proof, word="another update")).refused
    worker.runtime.proof_verifier._logins = None  # a retry does not verify the proof again
    assert (await worker.decide(proof=proof)).author == anna


@pytest.mark.parametrize(
    "decision",
    [
        pytest.param({"proof": None}, id="no proof"),
        pytest.param({"proof": sign("ben")}, id="no permission for the tool"),
        pytest.param({"proof": sign("anna", age=timedelta(minutes=11))}, id="expired"),
        pytest.param({"verdict": "reject"}, id="another verdict"),
        pytest.param({"seen": NEW}, id="another request"),
        pytest.param({"note": "other"}, id="another note"),
        pytest.param({"step": "mail#2"}, id="another step"),
        pytest.param({"saga": "order/second"}, id="another saga"),
    ],
)
async def test_decision_without_a_valid_proof_changes_nothing(worker, decision):
    await worker.given(OLD)
    worker.enforce_policy()
    status = await worker.decide(current=NEW, **{"proof": sign("anna"), **decision})
    assert (status.state, bool(status.refused)) == ("waiting", True)
    assert (worker.ledger.votes, len(worker.ledger.requests)) == ([], 1)


@pytest.mark.parametrize("namespace", ["ns", "foreign"], ids=["the worker's", "the saga's"])
async def test_worker_without_a_policy_takes_no_decision_if_a_namespace_has_one(worker, namespace):
    worker.ledger.namespace_with_policy = namespace
    status = await worker.decide(saga=make_foreign_saga_id("foreign/order/first"))
    assert ("RESCIND_OPERATORS" in status.refused, worker.ledger.votes) == (True, [])


@pytest.mark.parametrize(("is_requester", "use"), [(True, "undo run"), (False, "update")])
@pytest.mark.parametrize(
    ("who", "outlines", "is_accepted"),
    [
        pytest.param(
            "ben", {SAGA: outline(effect(), effect("mail#1", "shop.mail", "undone"))}, True, id="all"
        ),
        pytest.param("ben", {SAGA: outline(effect(), effect("mail#1", "shop.mail"))}, False, id="only one"),
        pytest.param("anna", {SAGA: outline(effect())}, False, id="none"),
        pytest.param("ben", {}, False, id="an unknown saga needs a rule for every tool"),
    ],
)
async def test_undo_needs_permission_for_the_tools_that_it_removes(
    worker, is_requester, use, who, outlines, is_accepted
):
    worker.enforce_policy()
    worker.ledger.outlines = outlines
    undo = UNDO.model_copy(update={"proof": sign(who, Statement.for_undo(SAGA, UNDO))})
    await worker.decide(undo=undo, is_requester=is_requester, proof=None if is_requester else sign(who))
    authors = [(vote["who"].name, vote["who"].proof.use) for vote in worker.ledger.votes]
    assert authors == ([(who, use)] if is_accepted else [])


async def test_requester_of_an_undo_is_unverified_without_a_policy(worker):
    assert (await worker.decide(undo=UNDO, is_requester=True)).author == Identity(name="olga")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        pytest.param({}, {"intended", "applied", "undoing", "stuck", "in_doubt"}, id="automatic"),
        pytest.param(
            {"committed": True},
            {"intended", "applied", "undoing", "stuck", "in_doubt"},
            id="an operator's",
        ),
        pytest.param({"committed": True, "steps": ("disputed",)}, {"disputed"}, id="a disputed step"),
        pytest.param({"committed": True, "steps": ("stuck", "undone")}, {"stuck"}, id="some steps"),
        pytest.param({"steps": ()}, set(), id="no steps"),
    ],
)
def test_undo_removes_the_effects_that_may_remain(options, expected):
    effects = [effect(state, state=state) for state in RecordState]
    saga = outline(
        *effects, effect("no-op", no_op=True), effect("disputed", state="resolved", is_disputed=True)
    )
    selected = _approvals.select_outstanding_effects(saga, UNDO.model_copy(update=options))
    assert {each.key.removeprefix("order/first/") for each in selected} == expected

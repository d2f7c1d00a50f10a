"""What the ledger records about the authors of decisions, and when it asks for proofs."""

import uuid

import psycopg

from rescind._core.ledger._routes import WorkerRoute
from rescind._core.protocol._operator_input import Identity, IdentityMethod
from rescind.ledger import GateState, Ledger
from tests.rescind.ledger.test_approvals import At, ask, say


async def test_another_name_is_not_a_second_approver(ledger: Ledger, address: At) -> None:
    """A typed name is recorded as unverified. Neither it nor a name from an earlier policy keeps counting."""
    at = address()
    await ask(ledger, at, people=2)
    await say(ledger, at, "me")
    for name, policy in (("anna", "first"), ("anna@example.com", "second")):
        anna = Identity(name=name, method=IdentityMethod.SSH, policy=policy)
        status = await ledger.decide(at, digest="seen", verdict="approve", who=anna, note=None, word=name)
        assert (status.state, [vote.who for vote in status.given]) == (GateState.WAITING, [name])
    journal = (await ledger.show(at.saga)).journal
    assert [line.body["identity"] for line in journal if line.event == "approve"] == [
        "unverified",
        "ssh",
        "ssh",
    ]


async def test_requirement_ends_when_workers_without_a_policy_replace_the_others(
    ledger: Ledger, admin_dsn: str
) -> None:
    """Neither a worker without the policy alongside them nor the absence of all workers lifts it."""
    namespace = str(uuid.uuid4())
    lax = WorkerRoute(task_queue="q", polled_queue="q", tools=(), has_application_tools=False)
    await ledger.exchange_routes(namespace, [lax.model_copy(update={"has_policy": True})])
    await ledger.exchange_routes(namespace, [lax])
    async with await psycopg.AsyncConnection.connect(admin_dsn) as connection:
        age = (
            "update rescind.verified_namespace set renewed_at = now() - interval '1 day' where namespace = %s"
        )
        await connection.execute(age, [namespace])
    await ledger.exchange_routes("another", [lax])
    assert (await ledger.requires_proof(namespace), await ledger.requires_proof("another")) == (True, False)
    await ledger.exchange_routes(namespace, [lax])
    assert not await ledger.requires_proof(namespace)

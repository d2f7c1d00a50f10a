"""What the ledger records about operators' decisions and their authors. `rules/operators.txt` has the transitions."""

import asyncio
import uuid
from collections.abc import Callable

import psycopg
import pytest

from rescind._core.ledger._operator_calls import LookupFinding
from rescind._core.ledger._requests import UndoBeginRequest
from rescind._core.ledger._results import EffectAddress, Go, Refusal
from rescind._core.ledger._routes import WorkerRoute
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._operator_input import AcceptedProof, Identity, IdentityMethod
from rescind._core.protocol._states import GateState, OperatorAction
from rescind.ledger import Ledger
from tests.rescind.ledger.steps import applied, begin, stuck

At = Callable[..., EffectAddress]


@pytest.mark.parametrize(
    ("verdict", "seen", "grade", "detail"),
    [
        ("done", None, "equivalent", "undone manually by anna: why"),
        ("done", LookupFinding("it is gone"), "equivalent", "undone manually by anna: why"),
        (
            "done",
            LookupFinding("it exists", disagrees=True),
            "residue",
            "undone manually by anna: why; but it exists",
        ),
        ("waive", None, "residue", "left in place by anna: why"),
    ],
)
async def test_decision_is_graded_by_the_lookup_and_journaled(
    ledger: Ledger, address: At, *, verdict: str, seen: LookupFinding | None, grade: str, detail: str
) -> None:
    await stuck(ledger, at := address())
    await ledger.resolve(at, OperatorAction(verdict), who="anna", note="why", seen=seen)
    view = await ledger.show(at.saga)
    assert view.effects[0].restoration == {"grade": grade, "detail": detail}
    entry = view.journal[-1].body
    assert (entry["who"], entry.get("seen", {}).get("words")) == ("anna", seen and seen.text)


async def test_proof_is_used_by_the_decision_that_carried_it(ledger: Ledger, address: At) -> None:
    await stuck(ledger, at := address())
    proof = AcceptedProof(id="used", use="resolve", statement="statement", signature="signature")
    anna = Identity(name="anna", method=IdentityMethod.SSH, proof=proof)
    await ledger.resolve(at, OperatorAction.WAIVE, who=anna)
    assert [await ledger.find_proof(at.saga, name) for name in ("used", "unused")] == [anna, None]


async def test_race_with_a_step_and_a_rollback_has_one_winner(ledger: Ledger) -> None:
    for number in range(12):
        saga = f"namespace/keep-race-{number}/run"
        first, second = (EffectAddress(saga, 0, f"{saga}/{seq}", (seq,)) for seq in (1, 2))
        await applied(ledger, first)
        calls = {
            "keep": ledger.keep(saga, who="anna", note="why"),
            "step": begin(ledger, second),
            "undo": ledger.undo_begin(first, UndoBeginRequest(ttl=30, whole=True)),
        }
        names = [*calls][number % 3 :] + [*calls][: number % 3]
        results = await asyncio.gather(*(calls[name] for name in names), return_exceptions=True)
        by_name = dict(zip(names, results, strict=True))
        is_kept = by_name["keep"].obstacle is None
        assert is_kept != isinstance(by_name["undo"], UndoGo)
        if is_kept:
            states = [effect.state for effect in (await ledger.show(saga)).effects]
            assert states == ["resolved"] * (1 + isinstance(by_name["step"], Go))


async def test_another_name_is_not_a_second_approver(ledger: Ledger, address: At) -> None:
    """A typed name is recorded as unverified. Neither it nor a name from an earlier policy keeps counting."""
    at = address()
    await ledger.ask(at, run="run", digest="seen", people=2, seconds=600, shown={})
    for name in ("me", "ME "):
        answer = await ledger.decide(
            at, digest="seen", verdict="approve", who=name, note=None, decision_id=name
        )
    assert answer.why is Refusal.APPROVED_TWICE
    for name, policy in (("anna", "first"), ("anna@example.com", "second")):
        anna = Identity(name=name, method=IdentityMethod.SSH, policy=policy)
        status = await ledger.decide(
            at, digest="seen", verdict="approve", who=anna, note=None, decision_id=name
        )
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

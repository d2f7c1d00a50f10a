"""Each activity that records a decision needs a proof of that decision, by an operator of all the tools concerned."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from rescind._core.identity._verifier import ProofVerifier
from rescind._core.ledger._operator_calls import LookupFinding
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._operator_input import Action
from rescind._core.protocol._states import OperatorAction
from rescind._core.reconciliation._payloads import (
    OPERATOR_ACTION_ACTIVITY,
    HoldInput,
    OperatorActionInput,
    OperatorInput,
)
from rescind._core.recovery._keep import KEEP_EFFECTS_ACTIVITY, KeepSagaInput
from rescind._core.recovery._payloads import CLAIM_SAGA_ACTIVITY
from rescind._core.recovery._release_locks import RELEASE_LOCKS_ACTIVITY, ReleaseLocksInput
from rescind.identity import OperatorPolicy, Proof, Statement, sign_statement
from rescind.recovery import UndoSagaInput
from tests.rescind.identity.conftest import write_policy
from tests.rescind.recovery.staged import UNSERVED_QUEUE, Stage, StagedSaga
from tests.rescind.toy_world import MAKE_BLIND

pytestmark = pytest.mark.ci

Decision = tuple[ActivitySpec[Any, Any], Statement, Callable[[Proof | None], Any]]
"""An activity, the statement to sign, and a function that builds its input from a proof."""


async def describe(stage: Stage, saga: StagedSaga, action: str) -> Decision:
    fields = {"who": "the boss", "note": "agreed"}
    if action == "keep":
        statement = Statement.for_keep(saga.id, note="agreed")
        return (
            KEEP_EFFECTS_ACTIVITY,
            statement,
            lambda proof: KeepSagaInput(saga=saga.name, proof=proof, **fields),
        )
    if action == "undo":
        undo = UndoSagaInput(saga=saga.name, who="the boss", why="agreed", task_queue=UNSERVED_QUEUE)
        return (
            CLAIM_SAGA_ACTIVITY,
            Statement.for_undo(saga.id, undo),
            lambda proof: undo.model_copy(update={"proof": proof}),
        )
    if action == "release":
        locks = await stage.ledger.locks(stage.runtime.namespace_id, f"stock/{stage.prefix}")
        release = ReleaseLocksInput(saga=saga.id, locks=locks, **fields)
        return (
            RELEASE_LOCKS_ACTIVITY,
            release.build_statement(),
            lambda proof: release.model_copy(update={"proof": proof}),
        )
    step = {
        "saga": saga.name,
        "epoch": 0,
        "step": "step#2",
        "seq": (2,),
        "tool": MAKE_BLIND.name,
        "verb": action,
    }
    return (
        OPERATOR_ACTION_ACTIVITY,
        Statement.for_resolution(action, saga.id, "step#2", note="agreed"),
        lambda proof: OperatorActionInput(**step, word=OperatorInput(step="step#2", proof=proof, **fields)),
    )


@pytest.mark.parametrize("action", ["undo", "keep", "release", "resolve", "waive", "absent"])
async def test_decision_is_recorded_only_with_a_permitted_proof(
    stage: Stage, ssh_keys: Path, tmp_path: Path, action: str
) -> None:
    """Cleo may decide about the first step, but not about the second."""
    policy = write_policy(tmp_path, ssh_keys, "https://login.example.com")
    stage.runtime.proof_verifier = ProofVerifier(OperatorPolicy.load(policy))
    saga, other = await stage.add(), await stage.add()
    await stage.ledger.acquire(saga.at(3), [f"stock/{stage.prefix}"])
    await stage.add_step(saga, saga.at(2), "in_doubt", tool=MAKE_BLIND)
    spec, statement, build_input = await describe(stage, saga, action)
    before = await stage.ledger.show(saga.id)

    for proof, reason in (
        (None, "no proof"),
        (sign_statement(statement, ssh_keys / "cleo"), "needs the group press"),
        (sign_statement(statement.model_copy(update={"saga": other.id}), ssh_keys / "anna"), "another saga"),
    ):
        assert reason in await stage.get_rejection(spec, build_input(proof))
    assert await stage.ledger.show(saga.id) == before

    await stage.call(spec, build_input(sign_statement(statement, ssh_keys / "anna")))

    journal = (await stage.ledger.show(saga.id)).journal
    assert {(line.body["who"], line.body["identity"]) for line in journal if "identity" in line.body} == {
        ("anna@example.com", "ssh")
    }
    assert bool(await stage.ledger.locks(stage.runtime.namespace_id, f"stock/{stage.prefix}")) is (
        action not in ("keep", "release")
    )


@pytest.mark.parametrize("action", [Action.HOLD, Action.REOPEN, Action.RETRY])
async def test_disputed_step_is_reopened_only_with_a_permitted_proof(
    stage: Stage, ssh_keys: Path, tmp_path: Path, action: Action
) -> None:
    """The workflow need not know the step's tool. A hold's proof covers its duration."""
    policy = write_policy(tmp_path, ssh_keys, "https://login.example.com")
    stage.runtime.proof_verifier = ProofVerifier(OperatorPolicy.load(policy))
    saga = await stage.add("stuck", "unwinding", tool=MAKE_BLIND)
    await stage.ledger.resolve(
        saga.at(1), OperatorAction.DONE, who="ben", seen=LookupFinding("found", disagrees=True)
    )
    fields = {"step": "step#1", "who": "the boss", "note": "agreed"}
    decision = HoldInput(**fields, seconds=60) if action is Action.HOLD else OperatorInput(**fields)

    def build_input(signer: str | None, **changes: int) -> OperatorActionInput:
        proof = signer and sign_statement(decision.build_statement(action, saga.id), ssh_keys / signer)
        word = decision.model_copy(update={"proof": proof, **changes})
        return OperatorActionInput(
            saga=saga.name,
            epoch=0,
            step="step#1",
            seq=(),
            tool="",
            verb=action,
            word=word,
            seconds=getattr(word, "seconds", None),
        )

    assert "no proof" in await stage.get_rejection(OPERATOR_ACTION_ACTIVITY, build_input(None))
    assert "needs the group" in await stage.get_rejection(OPERATOR_ACTION_ACTIVITY, build_input("cleo"))
    if action is Action.HOLD:
        assert "another" in await stage.get_rejection(
            OPERATOR_ACTION_ACTIVITY, build_input("anna", seconds=99)
        )
    assert await stage.read(saga) == "closed 0: resolved"

    await stage.call(OPERATOR_ACTION_ACTIVITY, build_input("anna"))

    assert (await stage.read(saga)).startswith("unwinding")

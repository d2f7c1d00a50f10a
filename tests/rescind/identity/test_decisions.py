"""Decisions sent straight to Temporal and through the commands, with a worker that has an operator policy."""

import asyncio
import functools
import json
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
import pytest
from temporalio.client import Client, WorkflowFailureError, WorkflowUpdateFailedError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core.contract._errors import get_cause_message
from rescind._core.contract._sentences import SWEEPER_NAME
from rescind._core.identity._verifier import ProofVerifier
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import OpenGate
from rescind._core.recovery._keep import KeepSagaInput
from rescind._operator._submit import send_keep
from rescind.cli import Server, Stopped
from rescind.history import UndoChangesInput
from rescind.identity import OperatorPolicy, Proof, ProofRejected, Statement
from rescind.reconciliation import reconciliation_id
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.identity.conftest import ENCRYPTION_KEYS, People
from tests.rescind.identity.workflows import RunScript, Script, UndoChanges
from tests.rescind.recovery.deployment import run_rescind
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.rescind.toy_world import TOOLS, World
from tests.support.forked import CommandResult
from tests.support.login_provider import run_login_provider

pytestmark = pytest.mark.ci


@pytest.fixture
def rescind(sagas: Sagas, people: People, stack_environment: dict[str, str], ledger_dsn: str) -> Any:
    """Runs a command with a person's key."""
    settings = {
        "TEMPORAL_ADDRESS": stack_environment["TEMPORAL_ADDRESS"],
        "TEMPORAL_NAMESPACE": sagas.client.namespace,
        "RESCIND_KEYS": ENCRYPTION_KEYS,
        "RESCIND_LEDGER_DSN": ledger_dsn,
    }

    async def run_as(name: str, *arguments: str) -> CommandResult:
        return await run_rescind(arguments, settings | {"RESCIND_SSH_KEY": str(people.keys / name)})

    return run_as


async def start(sagas: Sagas, world: World, *steps: str, **script: Any) -> Handle:
    return await sagas.start(RunScript.run, Script(world=world.name, steps=list(steps), **script))


async def wait_for_request(sagas: Sagas, handle: Handle, approvals: int = 0) -> OpenGate:
    saga = await sagas.saga_id(handle)

    async def is_pending() -> bool:
        return any(len(gate.given) == approvals for gate in await sagas.ledger.gates(saga))

    await until(is_pending)
    return (await sagas.ledger.gates(saga))[0]


def describe(gate: OpenGate, verdict: str = "approve", note: str | None = None, **changes: Any) -> Statement:
    statement = Statement.for_approval(verdict, gate.saga, gate.shown["step"], digest=gate.digest, note=note)
    return statement.model_copy(update=changes)


async def send(handle: Handle, action: str, step: str, proof: Proof | None, **fields: Any) -> Any:
    decision = {"step": step, "who": "the boss", "proof": proof and proof.model_dump(), **fields}
    return await handle.execute_update(action, decision)


async def explain_rejection(sending: Any) -> str:
    with pytest.raises((WorkflowUpdateFailedError, WorkflowFailureError)) as failed:
        await sending
    return get_cause_message(failed.value)


async def list_authors(sagas: Sagas, handle: Handle) -> list[tuple[str, str, str]]:
    journal = (await sagas.view(handle)).journal
    return [
        (line.event, line.body["who"], line.body["identity"]) for line in journal if "identity" in line.body
    ]


async def test_invalid_proofs_change_nothing(sagas: Sagas, people: People, world: World) -> None:
    """Each is rejected with its own reason, and the same worker then accepts two different people."""
    handle, other = await start(sagas, world, "shout"), await start(sagas, world, "shout")
    gate, other_gate = await wait_for_request(sagas, handle), await wait_for_request(sagas, other)
    first, now = people.sign("anna", describe(gate)), datetime.now(UTC)
    assert "anna@example.com" in await send(handle, "approve", "shout#1", first)
    journal, valid = (await sagas.view(handle)).journal, people.sign("ben", describe(gate))
    cases = [
        (None, "no proof"),
        (people.sign("stranger", describe(gate)), "key is not in the operator policy"),
        (people.sign("ben", describe(other_gate)), "another saga"),
        (people.sign("ben", describe(gate, "reject")), "another action"),
        (people.sign("ben", describe(gate, note="not this one")), "another request, result or note"),
        (first, "already used"),
        (people.sign("ben", describe(gate, issued_at=now - timedelta(minutes=11))), "expired"),
        (await people.log_in("ben", describe(gate, issued_at=now - timedelta(minutes=11))), "expired"),
        (people.sign("ben", describe(gate, issued_at=now + timedelta(hours=1))), "future"),
        (people.sign("cleo", describe(gate)), "needs the group press"),
        (people.sign("anna", describe(gate)), "different approver"),
        (await people.log_in("anna", describe(gate)), "different approver"),
        (Proof(statement=describe(gate).text, signature=valid.signature), "signature is not valid"),
        (Proof(statement=valid.statement, signature=valid.signature[:200]), "signature is not valid"),
        (Proof(statement=valid.statement, signature="a.b.\0"), "ID token is not valid"),
        (Proof(statement=f" {valid.statement}", signature=valid.signature), "canonical"),
        (Proof(statement="[" * 9000, signature=valid.signature), "malformed"),
    ]
    for proof, reason in cases:
        assert reason in await explain_rejection(send(handle, "approve", "shout#1", proof))
    assert "no proof" in await explain_rejection(send(handle, "reject", "shout#1", None, note="no"))
    assert ((await sagas.view(handle)).journal, world.things) == (journal, {})
    await send(handle, "approve", "shout#1", await people.log_in("ben", describe(gate)))
    await handle.result()
    assert world.makes == {"shout": 1}
    assert await list_authors(sagas, handle) == [
        ("approve", "anna@example.com", "ssh"),
        ("approve", "ben@example.com", "login"),
    ]
    assert (await sagas.ledger.verify(gate.saga)).differences == []
    await other.terminate()


@pytest.mark.release
async def test_expired_login_is_rejected_even_for_fresh_statement(people: People, policy_file: Path) -> None:
    """A token that has expired proves nothing, even for a fresh statement."""
    statement = Statement.for_resolution("waive", "namespace/order/run", "pay#1", note="gone")
    with run_login_provider("--token-max-age=-300") as issuer:
        provider = People(people.keys, issuer)
        policy = OperatorPolicy.load(policy_file)
        login = policy.login.model_copy(update={"issuer": provider.issuer})
        verifier = ProofVerifier(policy.model_copy(update={"login": login}))
        with pytest.raises(ProofRejected, match="login has expired"):
            await verifier.verify(await provider.log_in("anna", statement), statement, datetime.now(UTC))


async def test_commands_sign_and_the_journal_keeps_the_proof(
    sagas: Sagas, people: People, world: World, rescind: Any, tmp_path: Path, ledger_dsn: str
) -> None:
    """`--who` cannot add a second name, the stored proof is encrypted, and ssh-keygen can check it later."""
    handle = await start(sagas, world, "shout")
    gate = await wait_for_request(sagas, handle)
    assert (await rescind("missing", "approve", handle.id)).code == 2
    assert (await rescind("anna", "approve", handle.id, "--note", "agreed")).code == 0
    assert (await rescind("anna", "approve", handle.id, "--who", "ben@example.com")).code == 2
    assert (
        await rescind("anna", "reject", handle.id, "--note", "no", "--key", str(people.keys / "ben"))
    ).code == 0
    assert "rejected by ben@example.com" in (await sagas.report(handle)).error
    assert world.things == {}
    entries = json.loads((await rescind("anna", "events", handle.id, "--json")).out)
    [proof] = [entry["body"]["proof"] for entry in entries if entry["event"] == "approve"]
    (tmp_path / "signature").write_text(proof["signature"])
    (tmp_path / "signers").write_text(f"anna {(people.keys / 'anna.pub').read_text()}")
    command = [
        "ssh-keygen",
        "-Y",
        "verify",
        "-n",
        "rescind",
        "-f",
        "signers",
        "-I",
        "anna",
        "-s",
        "signature",
    ]
    await asyncio.to_thread(
        subprocess.run, command, input=proof["statement"].encode(), cwd=tmp_path, check=True
    )
    async with await psycopg.AsyncConnection.connect(ledger_dsn) as connection:
        [(stored,)] = await (
            await connection.execute("select rescind.show(%s)::text", [gate.saga])
        ).fetchall()
    assert proof["id"] in stored
    assert "SSH SIGNATURE" not in stored


async def test_forbidden_pre_approval(sagas: Sagas, people: People, world: World) -> None:
    """The workflow's input approves one tool, but the other waits for two approvers and then runs once."""
    handle = await start(sagas, world, "tell_world", "shout", approved=["toy.tell_world", "toy.shout"])
    gate = await wait_for_request(sagas, handle)
    assert (gate.shown["step"], gate.people, list(world.things)) == ("shout#1", 2, ["tell_world"])
    for name in ("anna", "ben"):
        await send(handle, "approve", "shout#1", people.sign(name, describe(gate)))
    await handle.result()
    assert world.makes == {"tell_world": 1, "shout": 1}
    assert [effect.attempt for effect in (await sagas.view(handle)).effects] == [1, 1]


@pytest.mark.release
@pytest.mark.parametrize(
    ("action", "state"),
    [("resolve", "resolved"), ("waive", "resolved"), ("confirm", "undone"), ("absent", "absent")],
)
async def test_command_signs_a_decision_about_an_unresolved_step(
    sagas: Sagas, people: People, world: World, rescind: Any, action: str, state: str
) -> None:
    """The proof also covers the result."""
    world.plan["make make_blind"] = ["fail" if action == "absent" else "lose_reply"]
    handle, step = await start(sagas, world, "make_blind"), "make_blind#1"
    await sagas.failure(handle)
    saga, result = await sagas.saga_id(handle), {"name": "make_blind"} if action == "confirm" else None
    reconciliation = sagas.client.get_workflow_handle(reconciliation_id(strip_namespace(saga)))
    altered = people.sign("anna", Statement.for_resolution(action, saga, step, note="seen", result=1))
    assert "another request" in await explain_rejection(
        send(reconciliation, action, step, altered, note="seen", result=result)
    )
    assert await sagas.states(handle) == ["in_doubt"]
    options = ("--result", json.dumps(result)) if result else ()

    async def is_accepted() -> bool:  # `absent` must wait until the attempt can no longer take effect
        ran = await rescind("anna", action, handle.id, step, "--note", "seen", "--who", "the boss", *options)
        assert "in flight" in ran.err or (ran.code == 0 and "by anna@example.com" in ran.out), ran
        return ran.code == 0

    await until(is_accepted)
    assert await sagas.states(handle) == [state]
    assert await list_authors(sagas, handle) == [("resolve", "anna@example.com", "ssh")]


@pytest.mark.release
async def test_undo_needs_a_proof_of_itself(sagas: Sagas, people: People, world: World) -> None:
    """No input makes an undo look automatic, and the proof of a partial undo neither widens nor repeats."""
    handle = await start(sagas, world, "make_thing", "make_blind", "make_in_thread")
    await handle.result()
    saga = await sagas.saga_id(handle)
    whole = UndoSagaInput(
        saga=strip_namespace(saga),
        who="x",
        why="y",
        committed=True,
        task_queue=sagas.task_queue,
        min_version=5,
    )
    partial = whole.model_copy(update={"steps": ("make_thing#1",)})

    async def undo(params: UndoSagaInput, **changes: Any) -> Any:
        return await (await start_undo(sagas.client, params.model_copy(update=changes), join=False)).result()

    proof = people.sign("cleo", Statement.for_undo(saga, partial))
    assert "no proof" in await explain_rejection(undo(whole))
    assert "no proof" in await explain_rejection(undo(whole, has_parent=True))
    assert "no proof" in await explain_rejection(undo(partial, committed=False))
    assert "no proof" in await explain_rejection(undo(partial, committed=False, who=SWEEPER_NAME))
    assert "another request" in await explain_rejection(undo(whole, proof=proof))
    assert "group" in await explain_rejection(
        undo(whole, proof=people.sign("cleo", Statement.for_undo(saga, whole)))
    )
    assert len(world.things) == 3
    assert "cleo@example.com" in (await undo(partial, proof=proof)).error
    assert "already used" in await explain_rejection(undo(partial, proof=proof))
    assert "no undo of these steps has begun" in await explain_rejection(undo(whole, epoch=1))
    assert sorted(world.things) == ["make_blind", "make_in_thread"]
    assert await list_authors(sagas, handle) == [("claim", "cleo@example.com", "ssh")]


@pytest.mark.release
async def test_critical_undo_needs_second_approver_from_tool_group(
    sagas: Sagas, people: People, world: World, rescind: Any
) -> None:
    """One signature requests the undo and waives the irreversible step. The second approver needs the tools' group."""
    handle = await start(sagas, world, "make_dear", "tell_world", approved=["toy.tell_world"])
    await handle.result()
    undoing = asyncio.ensure_future(
        rescind("anna", "undo", handle.id, "--who", "the boss", "--leave", "toy.tell_world", "--yes")
    )
    gate = await wait_for_request(sagas, handle, approvals=1)
    waiting = sagas.client.get_workflow_handle(gate.shown["workflow"])
    for name, reason in (("anna", "different approver"), ("cleo", "needs the group press")):
        proof = await people.log_in(name, describe(gate))
        assert reason in await explain_rejection(send(waiting, "approve", "undo", proof))
    await send(waiting, "approve", "undo", people.sign("ben", describe(gate)))
    ran = await undoing
    assert (ran.code, list(world.things), "the boss" in ran.out + ran.err) == (3, ["tell_world"], False), ran
    assert [(event, who) for event, who, _ in await list_authors(sagas, handle)] == [
        ("approve", "anna@example.com"),
        ("approve", "ben@example.com"),
        ("claim", "anna@example.com"),
        ("resolve", "anna@example.com"),
    ]


async def test_repeated_critical_undo(sagas: Sagas, people: People, world: World) -> None:
    """Each request records its own proof at once, so that the proof cannot expire while the undo waits."""
    handle = await start(sagas, world, "make_dear")
    await handle.result()
    saga = await sagas.saga_id(handle)
    params = UndoSagaInput(saga=strip_namespace(saga), who="x", why="y", committed=True, min_version=5)
    for _ in range(2):
        statement = Statement.for_undo(saga, params)
        signed = params.model_copy(update={"proof": people.sign("anna", statement)})
        undo = await start_undo(sagas.client, signed, join=False)
        await until(functools.partial(sagas.ledger.find_proof, saga, statement.nonce))
        await undo.terminate()


async def test_undo_by_the_application(sagas: Sagas, world: World) -> None:
    """A workflow's own undo needs no proof, and is recorded as such."""
    handle = await start(sagas, world, "make_thing")
    await handle.result()
    params = UndoChangesInput(
        prefix=f"{handle.id}/", changes=[handle.first_execution_run_id], who="chat", why="asked"
    )
    await (await sagas.start(UndoChanges.run, params)).result()
    assert (world.things, await list_authors(sagas, handle)) == ({}, [("claim", "chat", "workflow")])


async def test_forced_lock_release(sagas: Sagas, world: World, rescind: Any) -> None:
    """A worker verifies the operator, who needs permission for the holder's tools."""
    resource = f"account/{world.name}"
    handle = await start(sagas, world, "make_blind", locks=[resource], hold=True)
    await eventually(lambda: bool(world.things))
    release = ("locks", resource, "--release", handle.id, "--note", "abandoned")
    for name in ("stranger", "cleo"):
        assert (await rescind(name, *release)).code == 2
    assert await list_authors(sagas, handle) == []
    ran = await rescind("ben", *release, "--json")
    assert (ran.code, json.loads(ran.out)) == (0, []), ran
    assert await list_authors(sagas, handle) == [("force_release", "ben@example.com", "ssh")]
    await handle.terminate()


async def test_worker_without_the_policy(
    sagas: Sagas, world: World, stack_environment: dict[str, str], ledger_dsn: str
) -> None:
    """A misconfigured worker records no unverified decision."""
    plugin = RescindPlugin(TOOLS, ledger=ledger_dsn, operations=False, keys=ENCRYPTION_KEYS)
    client = await Client.connect(
        stack_environment["TEMPORAL_ADDRESS"], namespace=sagas.client.namespace, plugins=[plugin]
    )
    lax = Sagas(client, sagas.ledger, f"lax-{sagas.task_queue}")
    async with Worker(client, task_queue=lax.task_queue, workflows=[RunScript]):
        handle = await start(lax, world, "tell_world")
        await wait_for_request(lax, handle)
        assert "RESCIND_OPERATORS" in await explain_rejection(send(handle, "approve", "tell_world#1", None))
        await handle.terminate()
    assert await list_authors(lax, handle) == []


@pytest.mark.release
async def test_keep_needs_the_permission_to_waive_every_step(
    sagas: Sagas, rescind: Any, world: World
) -> None:
    handle = await start(sagas, world, "make_thing", "make_blind", hold=True)
    await eventually(lambda: "make_blind" in world.things)
    saga = strip_namespace(await sagas.saga_id(handle))
    with pytest.raises(Stopped, match="no proof"):
        await send_keep(Server(sagas.client, "here"), KeepSagaInput(saga=saga, who="anna", note="ours"))
    rejected = await rescind("cleo", "keep", handle.id, "--note", "ours", "--yes")
    assert (rejected.code, (await sagas.view(handle)).state) == (2, "open")
    assert (await rescind("ben", "keep", handle.id, "--note", "ours", "--who", "boss", "--yes")).code == 0
    assert await list_authors(sagas, handle) == [("keep", "ben@example.com", "ssh")]
    details = [effect.restoration["detail"] for effect in (await sagas.view(handle)).effects]
    assert ["ben@example.com: ours" in detail for detail in details] == [True, True]

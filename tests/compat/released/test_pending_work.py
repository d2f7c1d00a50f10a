"""The current code continues the sagas and approval requests that a released worker left behind."""

import asyncio
import hashlib
import uuid
from pathlib import Path

import psycopg
import pytest
from temporalio.client import Client

from rescind._core.ledger._old_workers import PREVIOUS_RELEASE
from rescind.ledger import Ledger, LedgerNotInstalled, install
from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER
from tests.compat.released.workers import (
    LEDGER_VERSIONS,
    QUEUE,
    Handle,
    create_environment,
    create_sagas,
    run_worker,
    start_saga,
    wait_for_approval_request,
)
from tests.rescind.ledger.postgres import Server, define_server
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import until

server = define_server("module")

pytestmark = pytest.mark.release

FAILS_IN_ACTIVITY = [{"id": "a", "tool": "warehouse.store", "arguments": {"name": "invalid"}}]
FAILS_VALIDATION = [
    {"id": "a", "tool": "warehouse.store", "arguments": {"name": "audited"}},
    {"id": "b", "tool": "warehouse.audit", "arguments": {"changed": {"$ref": "a.changed"}}},
]
MANY_ITEMS = [f"item-{number}" for number in range(31)]
"""One more than an approval request lists, so that "and 1 more" is part of its digest."""


@pytest.fixture
async def client(stack_environment: dict[str, str]) -> Client:
    address = stack_environment["TEMPORAL_ADDRESS"]
    return await Client.connect(address, namespace=await new_namespace(address, "upgrade"))


@pytest.fixture
def environment(client: Client, server: Server, stack_environment: dict[str, str]) -> dict[str, str]:
    return create_environment(
        server, uuid.uuid4().hex, stack_environment["TEMPORAL_ADDRESS"], client.namespace
    )


def saga_id(handle: Handle) -> str:
    return f"{handle.id}/{handle.first_execution_run_id}"


def expected_key(handle: Handle, step: str) -> str:
    return "rsc-" + hashlib.sha256(f"{saga_id(handle)}/{step}".encode()).hexdigest()[:32]


def expected_request_digest(name: str) -> str:
    fields = f'"name":"{name}","count":1,"longest_shown":"{"é" * 40}","too_long":"{"x" * 41}","weight":1.5'
    return hashlib.sha256(f'["warehouse.store",{{{fields}}}]'.encode()).hexdigest()


async def start_plan(client: Client, steps: list[dict], replacement: str) -> Handle:
    ask = {"goal": replacement, "model": "test", "tools": ["warehouse.store"]}
    params = {"plan": {"steps": steps}, "continuing": {"ask": ask, "task_queue": QUEUE}}
    return await client.start_workflow("rescind.ExecutePlan", params, id=replacement, task_queue=QUEUE)


async def request_undo(client: Client, handle: Handle, steps: list[str] | None = None) -> Handle:
    await handle.result()
    saga = saga_id(handle)
    params = {
        "saga": saga,
        "who": "anna",
        "why": "returned",
        "committed": True,
        "steps": steps,
        "task_queue": QUEUE,
    }
    return await client.start_workflow(
        "rescind.UndoSaga", params, id=f"rescind-undo/{saga}", task_queue="rescind-operations"
    )


async def decide_and_finish(handle: Handle, update: str, **fields: str) -> None:
    await handle.execute_update(update, {"who": "ben", **fields})
    await handle.result()


@pytest.mark.parametrize("release", LEDGER_VERSIONS)
async def test_pending_work_survives_an_upgrade(
    release: str, client: Client, environment: dict[str, str], tmp_path: Path
) -> None:
    """A step, replans, and a full and a partial undo are approved by their old digests; a stuck undo is retried."""
    async with run_worker("warehouse.py", QUEUE, environment, FOLDER / f"rescind-{release}.zip", tmp_path):
        large = await start_saga(client, "large", *MANY_ITEMS)
        replan = await start_plan(client, FAILS_IN_ACTIVITY, "replanned")
        reworded = await start_plan(client, FAILS_VALIDATION, "reworded")
        committed, waiting, stuck = await create_sagas(client, tmp_path)
        partial_undo = await request_undo(client, committed, ["store#2", "store#3"])
        quoting = await client.start_workflow("QuoteFailure", id="quoting", task_queue=QUEUE)
        pending = [waiting, quoting, replan, reworded, partial_undo, await request_undo(client, large)]
        digests = [await wait_for_approval_request(handle) for handle in pending]
        if release != PREVIOUS_RELEASE:
            with pytest.raises(LedgerNotInstalled, match=r"\d of worker"):
                await asyncio.to_thread(install, environment["RESCIND_LEDGER_ADMIN_DSN"])
    assert list_items(tmp_path) == {"first", "second", "third", "packed", "locked", "audited", *MANY_ITEMS}

    (tmp_path / "locked.lock").unlink()
    reconciliation = client.get_workflow_handle(f"rescind-reconcile/{saga_id(stuck)}")
    # If a digest has changed, its Update fails, or the undo requests approval again and times out here.
    async with run_worker("warehouse.py", QUEUE, environment, ROOT, tmp_path), asyncio.timeout(90):
        await asyncio.gather(
            decide_and_finish(reconciliation, "retry", step="store#1"),
            *(
                decide_and_finish(handle, "approve", digest=digest)
                for handle, digest in zip(pending, digests, strict=True)
            ),
        )

    assert list_items(tmp_path) == {
        "first",
        "packed",
        "shipped",
        "replanned",
        "audited",
        "reworded",
        "apology",
    }
    keys = {  # Each pair has one key from each release.
        "packed": expected_key(waiting, "store#1"),
        "shipped": expected_key(waiting, "ship#1"),
        "unlocked.removed": expected_key(stuck, "store#2/undo"),
        "locked.removed": expected_key(stuck, "store#1/undo"),
    }
    assert {name: (tmp_path / name).read_text() for name in keys} == keys
    with psycopg.connect(environment["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
        recorded = {digest for (digest,) in connection.execute("select digest from rescind.effect")}
    assert {expected_request_digest("packed"), expected_request_digest("replanned")} <= recorded
    async with Ledger(environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        verified = await ledger.verify()
        assert (verified.sagas, verified.differences) == (7, [])
        assert (await ledger.gates(limit=10), await ledger.desk(limit=10)) == ([], [])


def list_items(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir() if not path.suffix}


@pytest.mark.trial
async def test_workflow_only_worker_completes_pending_step_and_undo(client, environment, tmp_path):
    """A worker without activities no longer polls its task queue, but still runs what 0.2.0 scheduled there."""

    async def are_pending():
        runs = [(await handle.describe()).raw_description for handle in (saga, undo)]
        pending = [item for run in runs for item in run.pending_activities]
        return sum(item.HasField("next_attempt_schedule_time") for item in pending) == 2

    async with run_worker("workflow_only.py", QUEUE, environment, FOLDER / "rescind-0.2.0.zip", tmp_path):
        committed = await start_saga(client, "committed", "old")
        await committed.result()
        (tmp_path / "paused").touch()
        saga, undo = await start_saga(client, "pending", "a", "b"), await request_undo(client, committed)
        await until(are_pending)
    (tmp_path / "paused").unlink()

    async with run_worker("workflow_only.py", QUEUE, environment, ROOT, tmp_path):
        await saga.result()
        await undo.execute_update("approve", {"who": "ben", "digest": await wait_for_approval_request(undo)})
        await undo.result()
    assert {path.name for path in tmp_path.iterdir()} == {"a", "b", "old.removed"}

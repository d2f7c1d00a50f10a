"""Secrets in every kind of field reach neither database, and sensitive ones no display, log, alert or model."""

import asyncio
import base64
import logging
import os
import re
import subprocess
from collections.abc import AsyncGenerator, Iterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg
import pytest
from temporalio import workflow
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle
from temporalio.worker import Replayer, Worker

import embedded
from embedded.scripted_model import scripted_model
from rescind import RescindPlugin, Saga
from rescind._core.contract._sensitive import MASK
from rescind.agents import AgentCalls, AgentOutcome
from rescind.ledger import Ledger, install
from rescind.planner import PlanRequest, planner_worker
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan, ReplanOptions
from rescind_dev import DevServers, settings
from rescind_dev.postgres import LEDGER_LOGIN, binaries
from tests.rescind.encryption import vault
from tests.rescind.sagas import eventually, until
from tests.support.application import Application
from tests.support.forked import run
from tests.support.machine_lock import alone
from tests.support.stack_fixture import fresh_stack

pytestmark = pytest.mark.ci

KEYS = vault.make_keys("first")


@workflow.defn(sandboxed=False)
class Agent:
    """Returns what a model would receive."""

    @workflow.run
    async def run(self) -> list[str]:
        async with Saga() as saga:
            calls = AgentCalls(saga, [vault.DEPOSIT])
            name = calls.functions[0].name
            outputs = await calls.call_all(
                (name, {"mode": mode, "iban": vault.IBAN}) for mode in ("ok", "rejected")
            )
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit()
        return outputs


@dataclass
class Site:
    """Private servers, and the alert channel of their workers."""

    servers: DevServers
    environment: dict[str, str]
    name: str = "pager"
    alerts: list[Any] = field(default_factory=list)

    async def send(self, alert: Any) -> None:
        self.alerts.append(alert)

    @asynccontextmanager
    async def run_worker(self, keys: str = KEYS, **options: Any) -> AsyncGenerator[Client]:
        dsn = self.environment["RESCIND_LEDGER_DSN"]
        plugin = RescindPlugin(
            [vault.DEPOSIT, vault.READ],
            ledger=dsn,
            keys=keys,
            alerts=[self],
            approval_alerts=[],
            sweeping=None,
        )
        client = await Client.connect(self.environment["TEMPORAL_ADDRESS"], plugins=[plugin])
        activities = [vault.hold_card, vault.release_card]
        options.setdefault("workflows", [vault.Deposits, Agent, ExecutePlan])
        async with Worker(client, task_queue="vault", activities=activities, **options):
            yield client

    async def cli(self, *arguments: str, keys: str = KEYS, codes: tuple[int, ...] = (0,)) -> str:
        environment = self.environment | {"RESCIND_KEYS": keys, "COLUMNS": "400"}
        result = await asyncio.to_thread(run, ["-m", "rescind", *arguments], environment)
        assert result.code in codes, result
        return result.out + result.err

    async def wait_for_approval(self) -> str:
        async with Ledger(self.environment["RESCIND_LEDGER_DSN"], keys=KEYS) as ledger:
            await until(ledger.gates)
            return (await ledger.gates())[0].digest

    def dump_databases(self) -> tuple[bytes, bytes]:
        """Return Temporal's files and a dump of the ledger, followed by its decoded ciphertexts."""
        command = [binaries() / "pg_dump", "--data-only", self.environment["RESCIND_LEDGER_ADMIN_DSN"]]
        ledger = subprocess.run(command, check=True, capture_output=True).stdout
        decoded = map(base64.urlsafe_b64decode, re.findall(rb"<rescind-encrypted:\w+:\w+:([\w=-]+)>", ledger))
        files = self.servers.directory.glob("temporal.db*")
        return b"".join(path.read_bytes() for path in files), b"".join([ledger, *decoded])


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as stack:
        with alone("start"):
            servers = stack.enter_context(DevServers(tmp_path_factory.mktemp("vault"), ui_port=0))
        environment = os.environ | settings(servers.description)
        install(environment["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
        yield Site(servers, environment)


async def start(client: Client, name: str, *modes: str) -> WorkflowHandle[Any, str]:
    return await client.start_workflow(vault.Deposits.run, list(modes), id=name, task_queue="vault")


async def read_web_ui(client: Client, handle: WorkflowHandle[Any, Any]) -> str:
    """Return the details and the summaries that the Web UI shows through a codec server."""
    events = (await handle.fetch_history()).events
    payloads = [event.user_metadata.summary for event in events if event.user_metadata.HasField("summary")]
    return (
        f"{await handle.query('__temporal_workflow_metadata')} {await client.data_converter.decode(payloads)}"
    )


async def test_saga_that_needs_an_approver_and_an_operator(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    """Operators with the keys see everything except the sensitive values, which the compensation does receive."""
    caplog.set_level(logging.INFO)
    async with site.run_worker() as client:
        handle = await start(client, "saga-1", "card", "conflict", "approved", "unknown")
        digest = await site.wait_for_approval()
        shown = {
            "approvals": await site.cli("approvals", codes=(0, 3)),
            "waiting": await read_web_ui(client, handle),
        }
        await site.cli("approve", "saga-1", "--who", "ann", "--note", "PLANTED-approval")
        for failing in (handle, await start(client, "saga-2", "conflict", "fail")):
            with pytest.raises(WorkflowFailureError):
                await failing.result()
        await eventually(lambda: len({alert.saga for alert in site.alerts}) > 1)
        shown |= {
            "unresolved": await site.cli("unresolved", codes=(0, 3)),
            "ended": await read_web_ui(client, handle),
        }
        await site.cli("resolve", "saga-1", "conflict#1", "--who", "ann", "--note", "PLANTED-note")
        shown |= {"show": await site.cli("show", "saga-1", codes=(0, 3))}
        history = await handle.fetch_history()
    assert re.findall("PLANTED|HIDDEN", repr(site.alerts)) == []
    for place, text in (shown | {"log": caplog.text}).items():
        assert MASK in text, place
        assert re.findall(".{0,200}HIDDEN.{0,20}", text) == [], place
    assert all(value in vault.REFUNDS[-1] for value in (vault.IBAN, vault.TOKEN, vault.PIN))
    journal = await site.cli("events", "saga-1", "--json")
    kinds = {
        "request",
        "result",
        "before",
        "error",
        "conflict",
        "restoration",
        "approval",
        "note",
        "hold",
        "release",
    }
    assert set(re.findall(r"PLANTED-(\w+)", journal)) == kinds
    assert re.findall(".{0,200}HIDDEN.{0,20}", journal) == []
    for dump in site.dump_databases():
        assert b"saga-1" in dump
        assert re.findall(rb"PLANTED-\w+|HIDDEN-\w+|" + digest.encode(), dump) == []
    await site.cli("ledger", "verify", keys="")
    assert "'first'" in await site.cli("show", "saga-1", keys="", codes=(4,))
    plugin = RescindPlugin([vault.DEPOSIT], keys=KEYS)
    await Replayer(workflows=[vault.Deposits], plugins=[plugin]).replay_workflow(history)


@pytest.mark.release
async def test_saga_spans_the_introduction_and_a_rotation_of_keys(site: Site) -> None:
    """A plain approval request is still decided, and the completed saga is undone with two approvers."""
    async with site.run_worker(keys="") as client:
        await start(client, "saga", "ok", "approved")
        await site.wait_for_approval()
    assert all(b"PLANTED-request" in dump for dump in site.dump_databases())
    async with site.run_worker() as client:
        await site.cli("approve", "saga", "--who", "ann")
        await client.get_workflow_handle("saga").result()
    rotated, refunds = vault.make_keys("second", "first"), len(vault.REFUNDS)
    async with (
        site.run_worker(rotated),
        Ledger(site.environment["RESCIND_LEDGER_DSN"], keys=rotated) as ledger,
    ):
        undo = asyncio.ensure_future(
            site.cli("undo", "saga", "--yes", "--who", "ann", "--note", "PLANTED-why", keys=rotated)
        )
        await until(ledger.gates)
        shown = await site.cli("approvals", keys=rotated, codes=(0, 3))
        await site.cli("approve", "saga", "--who", "bob", keys=rotated)
        assert "HIDDEN" not in shown + await undo
    assert len(vault.REFUNDS) == refunds + 2
    assert not any(b"PLANTED-why" in dump for dump in site.dump_databases())


@pytest.mark.release
async def test_activity_worker_without_the_key(site: Site) -> None:
    """Steps that allow a single attempt wait for a worker that has the key."""

    async def have_failed() -> bool:
        descriptions = [(await handle.describe()).raw_description for handle in handles]
        return all(any(pending.attempt > 1 for pending in run.pending_activities) for run in descriptions)

    async with site.run_worker(no_remote_activities=True) as client:
        async with site.run_worker(vault.make_keys("other"), workflows=[]):
            handles = [await start(client, mode, mode) for mode in ("ok", "read")]
            await until(have_failed)
        async with site.run_worker(workflows=[]):
            assert [await handle.result() for handle in handles] == ["PLANTED-workflow"] * 2


@pytest.mark.release
def test_example_application_encrypts_requests_with_only_rescind_keys(tmp_path: Path) -> None:
    """`RESCIND_KEYS` is all that worker.py and starter.py need, also on the local servers."""
    with ExitStack() as cleanup:
        with alone("start"):
            stack = cleanup.enter_context(fresh_stack(tmp_path)).description
        application = Application(embedded.environment(stack, os.environ | {"RESCIND_KEYS": KEYS}))
        admin_dsn = application.environment["RESCIND_LEDGER_ADMIN_DSN"]
        install(admin_dsn, workers=[LEDGER_LOGIN])
        with application.worker():
            result = application.provision("--name", "encrypted")
        assert result.code == 0, result
        with psycopg.connect(admin_dsn) as connection:
            query = "select distinct request::text like '_<rescind-encrypted:%' from rescind.effects"
            assert connection.execute(query).fetchall() == [(True,)]


@pytest.mark.release
async def test_model_prompts_omit_sensitive_values(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """An agent's tool output and a replan's prompt have the results and errors, without the sensitive values."""
    steps = [
        {"id": mode, "tool": "vault.deposit", "arguments": {"mode": mode, "iban": vault.IBAN}, "needs": needs}
        for mode, needs in (("ok", []), ("rejected", ["ok"]), ("later", ["rejected"]))
    ]
    request = PlanRequest(goal="deposit", model="openai-chat:scripted", tools=["vault.deposit"])
    with scripted_model() as model:
        for name, value in model.environment().items():
            monkeypatch.setenv(name, value)
        model.answers = [{"steps": [], "declined": "impossible"}]
        async with site.run_worker() as client, planner_worker(client, [vault.DEPOSIT]) as queue:
            outputs = await client.execute_workflow(Agent.run, id="agent", task_queue="vault")
            plan = Plan.model_validate({"goal": "deposit", "steps": steps})
            params = ExecutePlanInput(plan=plan, continuing=ReplanOptions(ask=request, task_queue=queue))
            with pytest.raises(WorkflowFailureError):
                await client.execute_workflow(ExecutePlan.run, params, id="plan", task_queue="vault")
    for prompt in (str(outputs), str(model.asked)):
        assert "PLANTED-result" in prompt
        assert "PLANTED-error" in prompt
        assert "HIDDEN" not in prompt
    assert not any(re.search(rb"PLANTED|HIDDEN", dump) for dump in site.dump_databases())

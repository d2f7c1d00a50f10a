"""A worker whose ledger or namespace is not in order when it starts."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any

import httpx
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core._timings import TIMINGS
from rescind._core.ledger._pool import _is_login_rejected
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.sweeper._workflow import SweepWorkflow
from rescind.cli._doctor import _check_ledger
from rescind.ledger import Ledger, LedgerBehind, LedgerError
from rescind.reconciliation import Alert
from rescind.recovery import SWEEP_ID, Sweeping, check_for_restore
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.plugin.test_lost_connection import relayed
from tests.rescind.plugin.test_plugin import Greet, greet
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import ConnectApp
from tests.system.operations.test_monitoring import serve_metrics

pytestmark = pytest.mark.ci


class Site:
    """A worker with one activity slot and metrics, in a namespace of its own. It is also an alert channel."""

    name = "pager"

    def __init__(self, address: str, namespace: str, ledger: Ledger, world: World) -> None:
        self._address, self._namespace, self._ledger, self._world = address, namespace, ledger, world
        self._runtime, self._metrics = serve_metrics()
        self.alerts: list[Alert] = []

    async def send(self, alert: Alert) -> None:
        self.alerts.append(alert)

    async def fetch_namespace_id(self) -> str:
        request = DescribeNamespaceRequest(namespace=self._namespace)
        return (await self.client.workflow_service.describe_namespace(request)).namespace_info.id

    def break_calls(self, status: RPCStatusCode | None, *suffixes: str) -> asyncio.Event:
        """Fail the client's matching calls until the returned event is set. Without a status they hang."""
        call, is_repaired = self.client.service_client._rpc_call, asyncio.Event()

        async def call_or_fail(rpc: str, *args: Any, **options: Any) -> Any:
            if rpc.endswith(suffixes) and not is_repaired.is_set():
                if status:
                    raise RPCError("broken", status, b"")
                await is_repaired.wait()
            return await call(rpc, *args, **options)

        self.client.service_client._rpc_call = call_or_fail
        return is_repaired

    async def create_worker(self, **options: Any) -> Worker:
        plugins = [RescindPlugin(TOOLS, alerts=[self], **options)]
        self.client = await Client.connect(
            self._address, namespace=self._namespace, plugins=plugins, runtime=self._runtime
        )
        self.sagas = Sagas(self.client, self._ledger, "q")
        work: dict[str, Any] = {"workflows": [MakeThings, Greet], "activities": [greet]}
        return Worker(self.client, task_queue="q", max_concurrent_activities=1, **work)

    async def list_pending_tasks(self) -> set[str]:
        async with httpx.AsyncClient(trust_env=False) as http:
            lines = (await http.get(f"http://{self._metrics}/metrics")).text.splitlines()
        pending = (
            line for line in lines if line.startswith("rescind_startup_pending") and line.endswith(" 1")
        )
        return {line.split('task="')[1].partition('"')[0] for line in pending}

    async def start_held_saga(self) -> Handle:
        """Start a saga, and show that its step waits while another workflow runs."""
        handle = await self.sagas.start(MakeThings.run, Plan(world=self._world.name, things=["a"]))

        async def is_held() -> bool:
            pending = (await handle.describe()).raw_description.pending_activities
            return any(item.attempt > 1 for item in pending)

        await until(is_held)
        plain = await self.sagas.start(Greet.run, Plan(world="world", things=[]))
        assert (await plain.result(), self._world.log) == ("hello world", [])
        return handle

    async def wait_until_started(self) -> None:
        async def has_started() -> bool:
            return not await self.list_pending_tasks()

        await until(has_started)


@pytest.fixture
async def site(
    stack_environment: dict[str, str], ledger: Ledger, world: World, monkeypatch: pytest.MonkeyPatch
) -> Site:
    monkeypatch.setattr(TIMINGS, "startup_wait_seconds", 0.1)
    monkeypatch.setattr(TIMINGS, "max_startup_delay_seconds", 0.5)
    address = stack_environment["TEMPORAL_ADDRESS"]
    return Site(address, await new_namespace(address, "startup"), ledger, world)


async def test_unreachable_ledger_holds_only_sagas_until_it_is_back(
    site: Site, ledger_dsn: str, world: World, caplog: pytest.LogCaptureFixture
) -> None:
    async def has_attributes() -> bool:
        return "search_attributes" not in await site.list_pending_tasks()

    login = conninfo_to_dict(ledger_dsn)
    async with relayed(f"{login['host']}:{login['port']}") as (relay, address):
        relay.cut()
        dsn = make_conninfo(ledger_dsn, port=address.partition(":")[2])
        async with await site.create_worker(ledger=dsn, sweeping=None):
            handle = await site.start_held_saga()
            assert "ledger" in await site.list_pending_tasks()
            await until(has_attributes)
            relay.away = False
            assert await handle.result() == ["a"]
            await site.wait_until_started()
    assert [effect.attempt for effect in (await site.sagas.view(handle)).effects] == [1]
    assert world.makes == {"a": 1}
    assert f"unreachable at {address}" in caplog.text
    assert login["password"] not in caplog.text


@pytest.mark.release
@pytest.mark.parametrize("status", [None, RPCStatusCode.INTERNAL, RPCStatusCode.PERMISSION_DENIED])
async def test_failing_schedule_and_attributes_are_retried(
    site: Site, ledger_dsn: str, status: RPCStatusCode | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ledger has been swept, but no sweep is visible. A denial does not pass, so it holds no saga."""
    worker = await site.create_worker(ledger=ledger_dsn, sweeping=Sweeping(every=timedelta(days=3650)))
    await site._ledger.compare(await site.fetch_namespace_id(), None, is_look=True)
    is_repaired = site.break_calls(status, "_schedule", "_search_attributes")
    monkeypatch.setattr(TIMINGS, "workflow_describe_timeout", timedelta(seconds=1))
    monkeypatch.setattr("rescind.cli._doctor._TIMEOUT_SECONDS", 5 if status else 0.1)
    async with client_with_sweeper(site.client), worker:
        is_held = status is not RPCStatusCode.PERMISSION_DENIED
        if is_held:
            handle = await site.start_held_saga()
            await eventually(lambda: bool(site.alerts))
            assert "DescribeSchedule" in site.alerts[0].text
        else:
            handle = await site.sagas.start(MakeThings.run, Plan(world=site._world.name, things=["a"]))
            await handle.result()
        assert await site.list_pending_tasks() == {"schedule", "search_attributes", *["ledger"] * is_held}
        findings = {finding.subject async for finding in _check_ledger(ledger_dsn, site.client)}
        assert ("restore" in findings) is is_held

        is_repaired.set()
        assert await handle.result() == ["a"]
        await site.wait_until_started()
        assert not (await site.client.get_schedule_handle(SWEEP_ID).describe()).schedule.state.paused
        await eventually(lambda: [alert.number for alert in site.alerts] == [1, 0] * is_held)


@pytest.mark.parametrize("status", [None, RPCStatusCode.UNAVAILABLE])
async def test_last_visible_sweep_replaces_an_unreadable_schedule(
    site: Site, ledger: Ledger, ledger_dsn: str, world: World, status, monkeypatch, caplog
) -> None:
    async def is_visible() -> bool:
        query = "WorkflowId = 'sweep' AND ExecutionStatus = 'Completed'"
        return (await site.client.count_workflows(query)).count == 1

    worker = await site.create_worker(ledger=ledger_dsn, sweeping=None)
    site.break_calls(status, "_schedule")
    monkeypatch.setattr(TIMINGS, "workflow_describe_timeout", timedelta(seconds=0.5))
    namespace_id = await site.fetch_namespace_id()
    async with worker:  # a new ledger needs no sweep
        handle = await site.sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
        assert await handle.result() == ["a"]
        await ledger.compare(namespace_id, None, is_look=True)
        await site.client.execute_workflow(
            SweepWorkflow.run, Sweeping(), id="sweep", task_queue=OPERATIONS_QUEUE
        )
    assert "DescribeSchedule" in caplog.text
    await until(is_visible)
    await check_for_restore(site.client, ledger, namespace_id)

    emptied = f"{namespace_id}-emptied"
    can_search = site.break_calls(RPCStatusCode.PERMISSION_DENIED, "list_workflow_executions")
    with pytest.raises(RPCError):
        await check_for_restore(site.client, ledger, emptied)
    can_search.set()
    with pytest.raises(LedgerBehind):
        await check_for_restore(site.client, ledger, emptied)
    assert (await ledger.read_sweeps(emptied)).behind == 2


@pytest.mark.parametrize(
    "change",
    [
        {"password": "wrong"},
        {"dbname": "missing"},
        {"dbname": "postgres"},
        {"connect_timeout": "x"},
        {"sslmode": "requier"},
        {"host": "localhost", "port": "abc"},
        {"port": "99999"},
    ],
)
async def test_configuration_that_cannot_work_fails_before_any_task(
    connect_app: ConnectApp, ledger_dsn: str, task_queue: str, change: dict[str, Any]
) -> None:
    client = await connect_app(TOOLS, ledger=make_conninfo(ledger_dsn, **change))
    handle = await client.start_workflow(
        Greet.run, Plan(world="", things=[]), id=task_queue, task_queue=task_queue
    )
    with pytest.raises(LedgerError):
        async with Worker(client, task_queue=task_queue, workflows=[Greet]):
            await asyncio.Event().wait()
    assert len((await handle.fetch_history()).events) == 2
    await handle.terminate()


@pytest.mark.parametrize(("first", "is_final"), [("no pg_hba.conf entry", True), ("too many clients", False)])
def test_rejection_without_tls_does_not_hide_a_temporary_error(first: str, is_final: bool) -> None:
    cause = f"failed: FATAL: {first} connection failed: FATAL: no pg_hba.conf entry for host, no encryption"
    assert _is_login_rejected(cause) is is_final


@pytest.mark.parametrize("has_started", [False, True])
async def test_failed_start_is_logged_if_the_workers_block_has_exited(
    connect_app: ConnectApp, task_queue: str, has_started: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """The SDK drops the error in that case."""
    with suppress(LedgerError):
        async with Worker(
            await connect_app(TOOLS, ledger="nonsense"), task_queue=task_queue, workflows=[Greet]
        ):
            if has_started:
                await asyncio.sleep(0)
    assert "DSN is malformed" in caplog.text

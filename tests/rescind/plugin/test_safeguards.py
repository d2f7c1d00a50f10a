"""What workers, the console and a first installation need outside development."""

import asyncio
import re
import uuid
from collections.abc import AsyncGenerator, Iterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

import httpx
import pytest
from psycopg.conninfo import make_conninfo
from temporalio import activity
from temporalio.client import Client
from temporalio.converter import DataConverter
from temporalio.worker import Worker

from rescind import PluginConfigurationError, RescindPlugin, Risk, Sensitive, undoable
from rescind._core._timings import TIMINGS
from rescind._core.ledger import _development
from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._app import app as rescind
from rescind.console import _server
from rescind.console._config import ConsoleConfig
from rescind.encryption import KeyRing
from rescind.ledger import install
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an automatic fixture)
from tests.rescind.alerts.pager import Pager
from tests.rescind.encryption.vault import make_keys
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import eventually
from tests.support.app import ConnectApp
from tests.support.commands import invoke
from tests.support.polling import wait_until
from tests.support.postgres_cluster import DurablePostgres


@pytest.fixture(autouse=True)
def no_test_helper(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_development, "_active_test_helpers", [])
    monkeypatch.setattr(TIMINGS, "startup_wait_seconds", 60)
    for name in ("RESCIND_KEYS", "RESCIND_ENCRYPT", "RESCIND_OPERATORS", "RESCIND_CONSOLE_SESSION_KEY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("RESCIND_ALERT_URLS", "")


@pytest.fixture
def production_dsn(ledger_dsn: str) -> str:
    """The shared ledger, in sessions that do not see its server's mark."""
    return make_conninfo(ledger_dsn, options="-c rescind.development=off")


@activity.defn
async def plain(order: str) -> None:
    pass


def declare_sensitive_step() -> Any:
    @activity.defn
    async def pay_out(iban: Sensitive[str]) -> None:
        pass

    undoable(pay_out, undo=None, risk=Risk.HIGH, idempotent=True)
    return pay_out


async def start_and_stop(client: Any, function: Any) -> None:
    worker = Worker(client, task_queue=str(uuid.uuid4()), activities=[function])
    running = asyncio.create_task(worker.run())
    await eventually(lambda: worker.is_running or running.done())
    if not running.done():
        await worker.shutdown()
    await running


@pytest.mark.parametrize(
    ("options", "is_sensitive", "remedy"),
    [
        ({}, False, "RESCIND_ALERT_URLS"),
        ({"alerts": []}, False, None),
        ({"alerts": [Pager()]}, True, "RESCIND_ENCRYPT=0"),
        ({"alerts": [Pager()], "encrypt": False}, True, None),
        ({"alerts": [], "keys": make_keys("first")}, True, None),
    ],
)
async def test_worker_in_production_needs_a_channel_and_keys(
    connect_app: ConnectApp,
    production_dsn: str,
    options: dict[str, Any],
    is_sensitive: bool,
    remedy: str | None,
) -> None:
    client = await connect_app(ledger=production_dsn, operations=False, **options)
    with pytest.raises(PluginConfigurationError, match=remedy) if remedy else nullcontext():
        await start_and_stop(client, declare_sensitive_step() if is_sensitive else plain)


@pytest.mark.parametrize(
    ("options", "is_refused"),
    [({}, True), ({"encrypt": False}, False), ({"keys": f"digest:{'A' * 43}="}, False)],
    ids=["unstated", "declined", "with the digest key"],
)
async def test_worker_with_a_codec_must_say_whether_the_ledger_is_encrypted(
    stack_environment: dict[str, str], production_dsn: str, options: dict[str, Any], is_refused: bool
) -> None:
    client = await Client.connect(
        stack_environment["TEMPORAL_ADDRESS"],
        namespace=await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "codec"),
        data_converter=DataConverter(payload_codec=KeyRing(make_keys("own"))),
        plugins=[RescindPlugin(ledger=production_dsn, sweeping=None, operations=False, alerts=[], **options)],
    )
    with pytest.raises(PluginConfigurationError, match="RESCIND_ENCRYPT=0") if is_refused else nullcontext():
        await start_and_stop(client, plain)


@pytest.mark.parametrize(
    ("options", "variable", "is_refused", "has_policy"),
    [
        ({}, "", True, False),
        ({"operators": False}, "", False, False),
        ({}, "none", False, False),
        ({}, "operators.toml", False, True),
        ({"operators": False}, "operators.toml", False, True),
    ],
)
async def test_critical_step_needs_a_policy_or_an_explicit_choice(
    connect_app: ConnectApp,
    production_dsn: str,
    monkeypatch,
    tmp_path,
    *,
    options,
    variable,
    is_refused,
    has_policy,
) -> None:
    @activity.defn
    async def wire(amount: int) -> None:
        pass

    undoable(wire, undo=None, risk=Risk.CRITICAL, idempotent=True)
    (tmp_path / "operators.toml").write_text('[people."anna@example.com"]\n')
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RESCIND_OPERATORS", variable)
    client = await connect_app(
        own_namespace="critical", ledger=production_dsn, operations=False, alerts=[], **options
    )
    with pytest.raises(PluginConfigurationError, match="operators=False") if is_refused else nullcontext():
        await start_and_stop(client, wire)
    [plugin] = client.config()["plugins"]
    assert bool(plugin._runtime.proof_verifier) is has_policy


async def test_later_worker_with_a_sensitive_step_is_refused(
    connect_app: ConnectApp, production_dsn: str
) -> None:
    client = await connect_app(ledger=production_dsn, operations=False, alerts=[])
    async with Worker(client, task_queue=str(uuid.uuid4()), activities=[plain]) as first:
        await eventually(lambda: first.is_running)
        with pytest.raises(PluginConfigurationError):
            await start_and_stop(client, declare_sensitive_step())


async def test_worker_in_development_needs_nothing(connect_app: ConnectApp, production_dsn: str) -> None:
    step = declare_sensitive_step()
    await start_and_stop(await connect_app(operations=False), step)
    with _development.assume_development():
        await start_and_stop(await connect_app(ledger=production_dsn, operations=False), step)


@asynccontextmanager
async def run_console(
    dsn: str, capsys: pytest.CaptureFixture[str], *, is_published: bool = False
) -> AsyncGenerator[tuple[httpx.AsyncClient, str]]:
    """Yield a client of the application that `serve` has set up, and the path of the link that it has printed."""

    async def connect() -> Any:
        raise Stopped("no Temporal", ExitCode.UNREACHABLE)

    started = list[Any]()

    async def capture(server: Any, sockets: Any) -> None:
        started.append(server.config.app)
        sockets[0].close()

    config = ConsoleConfig(url="http://127.0.0.1:8234")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("uvicorn.Server.serve", capture)
        await _server.serve(config, connect, dsn, "127.0.0.1", 0, is_published_on_loopback=is_published)
    [app] = started
    [link] = re.findall(r":8234(\S*)", capsys.readouterr().out)
    web = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url=config.url, follow_redirects=True)
    async with app.router.lifespan_context(app), web:
        yield web, link


async def test_console_in_production_needs_its_link_once(
    production_dsn: str, capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    async with run_console(production_dsn, capsys) as (web, link):
        assert (await web.get("/health")).status_code == 200
        assert (await web.get("/sagas?token=wrong")).status_code == 401
        assert (await web.post("/decide")).status_code == 401
        page = await web.get(link.replace("/", "/sagas"))
        assert (page.status_code, page.url.raw_path) == (200, b"/sagas")
    async with run_console(production_dsn, capsys) as (restarted, _):
        assert (await restarted.get("/sagas")).status_code == 401
        restarted.cookies = web.cookies
        assert (await restarted.get("/sagas")).status_code == 200
    assert not (tmp_path / ".local/share/rescind/console-key").stat().st_mode & 0o077


async def test_console_needs_no_token_in_development_or_if_published(
    ledger_dsn: str, production_dsn: str, capsys: pytest.CaptureFixture[str]
) -> None:
    for dsn, is_published in ((ledger_dsn, False), (production_dsn, True)):
        async with run_console(dsn, capsys, is_published=is_published) as (web, link):
            assert (link, (await web.get("/sagas")).status_code) == ("", 200)


@pytest.fixture
def primary() -> Iterator[DurablePostgres]:
    """A server without a ledger, from which an asynchronous standby streams."""
    with DurablePostgres("fsync=off") as server, DurablePostgres("fsync=off", standby_of=server):
        wait_until(lambda: server.sql("select 1 from pg_stat_replication where state = 'streaming'"))
        yield server


def test_only_the_first_installation_refuses_an_asynchronous_standby(primary: DurablePostgres) -> None:
    primary.sql("create role admin login", "grant create on database postgres to admin")
    for role in ("postgres", "admin"):  # the second cannot read a standby's state
        refused = invoke(rescind, "ledger", "install", "--dsn", primary.dsn(role))
        assert refused.code != 0
        assert "never-promoted" in refused.err
    assert primary.sql("select to_regnamespace('rescind')") == [(None,)]

    words = ("ledger", "install", "--dsn", primary.dsn(), "--standbys", "never-promoted")
    assert invoke(rescind, *words).code == 0
    install(primary.dsn())

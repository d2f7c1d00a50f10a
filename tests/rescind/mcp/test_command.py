"""The `mcp` command's arguments and failures to start, and the files that proxies share."""

import json
import stat
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from pydantic import BaseModel
from temporalio import activity

from rescind import Call, Request, Result, Risk, Tool
from rescind.evidence import NothingHappened
from rescind.mcp._catalogue_source import CatalogueSource
from rescind.mcp._identity import HistoryOptions, identify_catalogue, identify_upstream
from rescind.mcp._records import StartCommand, UpstreamFolder, list_upstream_ids
from rescind.mcp._responses import CallRejected, ToolCall
from rescind.mcp._upstream import Upstream, UpstreamConfig
from tests.rescind.encryption import vault
from tests.rescind.mcp.proxies import notes_command
from tests.support import forked


@pytest.mark.release
@pytest.mark.parametrize(
    "arguments",
    [
        (),
        ("--url", "http://127.0.0.1:1/mcp", "--", "server"),
        ("--url", "file:///tmp/mcp"),
        ("--url", "http://127.0.0.1:PORT/mcp"),
        ("--url", "http://127.0.0.1:70000/mcp"),
        ("--url", "http://[::1/mcp"),
        ("--url", "http://127.0.0.1:1/mcp", "--header", "Authorization: Bearer hunter2"),
        ("--url", "http://127.0.0.1:1/mcp", "--header", "Authorization=UNSET"),
        ("--timeout", "0", "server"),
        ("--timeout", "nan", "server"),
        ("--declaration", "missing.yaml", "server"),
    ],
    ids=" ".join,
)
def test_invalid_arguments_exit_2_without_side_effects_or_secrets(
    arguments: tuple[str, ...], tmp_path: Path
) -> None:
    """Nothing is started or stored, standard output stays empty, and no secret is repeated."""
    result = forked.run(["-m", "rescind", "mcp", *arguments], {"RESCIND_MCP_DIRECTORY": str(tmp_path)})

    assert (result.code, result.out, list(tmp_path.iterdir())) == (2, "", [])
    assert "hunter2" not in result.err


@pytest.mark.release
@pytest.mark.parametrize(
    "command", [("no-such-server",), (sys.executable, "-c", "pass")], ids=["missing", "exits"]
)
def test_server_that_does_not_start(command: tuple[str, ...], tmp_path: Path) -> None:
    """The proxy exits with a message that names the server."""
    result = forked.run(["-m", "rescind", "mcp", "--", *command], {"RESCIND_MCP_DIRECTORY": str(tmp_path)})

    assert (result.code, result.out) == (4, "")
    assert command[0] in result.err
    assert "Traceback" not in result.err


async def test_server_that_never_answers(caplog: pytest.LogCaptureFixture) -> None:
    """The wait is announced, and ends."""
    config = UpstreamConfig(command=[sys.executable, "-c", "import sys; sys.stdin.read()"])

    with pytest.raises(NothingHappened):
        await Upstream(config, connect_timeout=0.3).__aenter__()

    assert [record.levelname for record in caplog.records if record.name.startswith("rescind")] == ["WARNING"]


async def test_url_that_the_http_client_rejects() -> None:
    """The error is reported although the URL cannot be parsed for the message."""
    with pytest.raises(NothingHappened) as raised:
        await Upstream(UpstreamConfig(url="http://me:hunter2@127.0.0.1:PORT/hunter2")).__aenter__()

    assert "hunter2" not in str(raised.value)


def create_folder(directory: Path, start: StartCommand | None = None) -> UpstreamFolder:
    """Return the folder of an upstream whose proxy has exited."""
    with closing(UpstreamFolder(directory, "a")) as folder:
        folder.create(start or StartCommand.describe_this_process({}, "lock"))
    return folder


def test_start_command_has_no_credentials(tmp_path: Path) -> None:
    """Settings are recorded for the owner only. Of credentials and headers, only the names are."""
    secrets = dict.fromkeys(("CRM", "GITHUB_TOKEN", "api_key"), "hunter2") | {
        "DB": "postgresql://me:hunter2@db/app",
        "CACHE": "redis://:hun ter/2@cache",
    }
    create_folder(
        tmp_path, StartCommand.describe_this_process(secrets | {"PATH": "/bin"}, "lock", secret=["CRM"])
    )

    record = tmp_path / "upstreams/a/start.json"
    recorded = json.loads(record.read_text())
    assert (recorded["env"], set(recorded["omitted"])) == ({"PATH": "/bin"}, set(secrets))
    assert stat.S_IMODE(record.stat().st_mode) == 0o600


def test_start_command_expires_only_when_old_and_unused(tmp_path: Path) -> None:
    """The start command stays while it is recent, a change remains or a proxy runs."""
    folder, expired = create_folder(tmp_path), timedelta(seconds=-1)
    folder.save_checkpoint("start", folder.make_id("000000"))
    folder.delete_expired(timedelta.max, has_changes=False)
    assert list(folder.list_checkpoints()) == ["start"]

    folder.delete_expired(expired, has_changes=True)
    with closing(UpstreamFolder(tmp_path, "a")) as running:
        running.create(StartCommand.describe_this_process({}, "lock"))
        folder.delete_expired(expired, has_changes=False)
    assert (folder.list_checkpoints(), list_upstream_ids(tmp_path)) == ({}, ["a"])

    folder.delete_expired(expired, has_changes=False)
    assert list((tmp_path / "upstreams").iterdir()) == []


def test_records_for_configured_servers_stay(tmp_path: Path) -> None:
    """The per-user backend cannot see their changes."""
    with closing(UpstreamFolder(tmp_path, "a")) as folder:
        folder.create(StartCommand.describe_this_process({}, "lock"), is_per_user=False)

    create_folder(tmp_path).delete_expired(timedelta(seconds=-1), has_changes=False)

    assert list_upstream_ids(tmp_path) == ["a"]


@pytest.mark.parametrize("clock", ["locks/clock", "upstreams/a/clock"])
def test_ids_increase_when_the_clock_goes_back(tmp_path: Path, clock: str) -> None:
    """IDs decide the order of an undo, so they increase across sessions even within one millisecond."""
    folder = create_folder(tmp_path)
    (tmp_path / clock).write_text(str(4 * 10**12))

    ids = [folder.make_id(session) for session in ("ffffff", "000000") * 50]

    assert ids == sorted(set(ids))
    assert (tmp_path / "locks/clock").read_text() == str(4 * 10**12 + len(ids))


@pytest.fixture
def identify(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., str]:
    def identify(
        *command: str,
        cwd: str = "a",
        options: HistoryOptions | None = None,
        bundled: bool = False,
        **env: str,
    ) -> str:
        (tmp_path / cwd).mkdir(exist_ok=True)
        monkeypatch.chdir(tmp_path / cwd)
        config = UpstreamConfig(command=command, env=env, url=None if command else "http://127.0.0.1:1/mcp")
        return identify_upstream(
            "s", config, None, options or HistoryOptions(), is_bundled=bundled
        ).upstream_id

    return identify


def test_history_of_any_server(identify: Callable[..., str], tmp_path: Path) -> None:
    """Every setting counts, except for the variables of a terminal session and those that the user excludes."""
    command, ignoring = ("serve", "--templates", str(tmp_path)), HistoryOptions(ignored_variables=["TOKEN"])
    different = [
        identify(*command),
        identify(*command, cwd="b"),
        identify(*command, "--staging"),
        identify(*command, options=HistoryOptions(name="staging")),
        *(identify(*command, **{name: value}) for name in ("STORE", "TOKEN") for value in "12"),
    ]

    assert len(set(different)) == len(different)
    assert identify(*command) == identify(*command, TERM_SESSION_ID="2", SSH_AUTH_SOCK="/3", PATH="/4")
    assert identify(*command, options=ignoring, TOKEN="1") == identify(*command, options=ignoring, TOKEN="2")


def test_history_of_a_bundled_server(identify: Callable[..., str], tmp_path: Path) -> None:
    """The working directory counts unless the data has an absolute path, and a variable if the command uses it."""
    identify, data = partial(identify, bundled=True), str(tmp_path)

    assert identify("serve", data) == identify("serve", data, cwd="b", OTHER="2")
    for command in (("python", __file__), ("serve", ".", data), ("uvx", "--from", data, "serve")):
        assert identify(*command) != identify(*command, cwd="b")
    assert identify("sh", "-c", "serve $ROOT", ROOT="/a") != identify("sh", "-c", "serve $ROOT", ROOT="/b")


def test_history_of_a_url(identify: Callable[..., str]) -> None:
    """Only the headers count, because nothing else reaches the server."""
    identify = partial(identify, options=HistoryOptions(header_variables={"X-Account": "CRM"}))

    assert identify(CRM="1") == identify(CRM="1", cwd="b", OTHER="2") != identify(CRM="2")


def test_history_of_a_catalogue() -> None:
    """An application's settings select its providers."""
    test, live = (identify_catalogue({"STRIPE_KEY": key}, HistoryOptions()) for key in ("test", "live"))

    assert test.upstream_id != live.upstream_id


async def test_catalogue_rejects_a_call_with_an_ignored_field() -> None:
    class Query(BaseModel):
        currency: str = "eur"

    class Search(Request):
        query: Query

    @activity.defn
    async def search(_: Call[Search]) -> Result:
        return Result()

    tool = Tool(name="shop.search", description="Search.", forward=search, read_only=True)
    source = CatalogueSource([tool], None, identify_catalogue({}, HistoryOptions()))

    correct, misspelt = (
        ToolCall({"name": tool.name, "arguments": {"query": {field: "usd"}}}, 0)
        for field in ("currency", "curency")
    )

    assert not (await source.read(correct)).get("isError")
    with pytest.raises(CallRejected, match=r"query\.curency"):
        await source.read(misspelt)
    with pytest.raises(CallRejected, match=r"query\.curency"):
        source.plan_write(misspelt)


def test_sensitive_fields_of_a_catalogue_are_masked() -> None:
    """Neither the history nor a result shows them."""
    tool = Tool(name="vault.deposit", description="Deposit money.", forward=vault.deposit, risk=Risk.HIGH)
    source = CatalogueSource([tool], None, identify_catalogue({}, HistoryOptions()))

    call = source.describe_call(tool.name, {"mode": "plain", "iban": vault.IBAN})
    result = str(source.format_result(tool.name, {"reference": "plain", "token": vault.TOKEN}))

    assert [("plain" in text, "HIDDEN" in text) for text in (call, result)] == [(True, False)] * 2


@pytest.mark.release
@pytest.mark.parametrize("closes_input", [True, False])
def test_client_vanishes_before_a_response(closes_input: bool, tmp_path: Path) -> None:
    """The response meets a broken pipe. The proxy exits instead of staying behind."""
    servers = {"TEMPORAL_ADDRESS": "127.0.0.1:1"}  # without a ledger, no backend is started
    command = [sys.executable, "-m", "rescind", "mcp", "--", *notes_command(tmp_path)]
    environment, pipe = servers | {"RESCIND_MCP_DIRECTORY": str(tmp_path / "data")}, subprocess.PIPE
    params = {
        "protocolVersion": "2025-11-25",
        "capabilities": {},
        "clientInfo": {"name": "gone", "version": "1"},
    }
    proxy = subprocess.Popen(
        command, env=environment, cwd=forked.ROOT, stdin=pipe, stdout=pipe, text=True, bufsize=1
    )
    with forked.kill_on_exit(proxy), proxy.stdin:
        print(
            json.dumps({"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": params}),
            file=proxy.stdin,
        )
        assert json.loads(proxy.stdout.readline())["id"] == 1
        proxy.stdout.close()
        print(json.dumps({"jsonrpc": "2.0", "id": 2, "method": "tools/list"}), file=proxy.stdin)
        if closes_input:
            proxy.stdin.close()
        assert proxy.wait(120) in (0, 130)

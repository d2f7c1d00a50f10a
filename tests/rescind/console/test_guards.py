"""Unsafe settings stop the console, and unsafe requests are rejected before they reach a server."""

from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
from starlette.responses import Response

from rescind import RescindPlugin
from rescind.cli import ExitCode, Stopped
from rescind.console._app import create_app
from rescind.console._backend import Backend
from rescind.console._config import ConsoleConfig
from rescind.console._cookies import SESSION_COOKIE, Session
from rescind.identity import OperatorPolicy
from tests.docs.errors.sockets import get_refused_address
from tests.rescind.console.conftest import KEYS, POLICY

LOCAL, PUBLIC, WEB_UI = "http://127.0.0.1:8234", "https://rescind.example.com", "https://temporal.example.com"
LOGIN = {"RESCIND_OPERATORS": "operators.toml", "RESCIND_CONSOLE_SESSION_KEY": "k" * 32}
PAYLOADS = {"payloads": [{"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "IlBMQU5URUQi"}]}


@pytest.fixture(autouse=True)
def policy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OperatorPolicy | None:
    monkeypatch.chdir(tmp_path)
    Path("operators.toml").write_text(POLICY.format(issuer=f"http://{get_refused_address()}"))
    Path("keys-only.toml").write_text("[people.anna]")
    return OperatorPolicy.load("operators.toml")


@pytest.mark.parametrize(
    ("host", "is_published", "variables", "problem"),
    [
        ("127.0.0.1", False, {}, None),
        ("::1", False, {}, None),
        ("0.0.0.0", True, {}, None),
        ("0.0.0.0", False, LOGIN | {"RESCIND_CONSOLE_URL": PUBLIC}, None),
        ("0.0.0.0", False, {}, "no login"),
        ("", False, {}, "no login"),
        ("0.0.0.0", False, {"RESCIND_OPERATORS": "keys-only.toml"}, "no login"),
        ("0.0.0.0", True, {"RESCIND_CONSOLE_URL": PUBLIC}, "no login"),
        ("0.0.0.0", False, LOGIN, "unencrypted"),
        ("127.0.0.1", False, LOGIN | {"RESCIND_CONSOLE_URL": "http://rescind.example.com"}, "unencrypted"),
        ("127.0.0.1", False, LOGIN | {"RESCIND_CONSOLE_SESSION_KEY": "short"}, "session key"),
        ("127.0.0.1", False, {"RESCIND_OPERATORS": "missing.toml"}, "operator policy"),
        ("127.0.0.1", False, {"RESCIND_CONSOLE_URL": f"{LOCAL}/console"}, "not an origin"),
        ("127.0.0.1", False, {"RESCIND_WEB_UI_URL": "javascript:0"}, "RESCIND_WEB_UI_URL"),
    ],
)
def test_non_loopback_console_requires_login_and_tls(
    monkeypatch: pytest.MonkeyPatch,
    host: str,
    is_published: bool,
    variables: dict[str, str],
    problem: str | None,
) -> None:
    """Only a console with a login and TLS may leave loopback."""
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    if problem is None:
        config = ConsoleConfig.load(host, 8234, is_published_on_loopback=is_published, command="")
        assert config.has_login == bool(variables)
        return
    with pytest.raises(Stopped, match=problem) as stopped:
        ConsoleConfig.load(host, 8234, is_published_on_loopback=is_published, command="")
    assert stopped.value.code is ExitCode.BAD_INPUT


def test_plugin_rejects_invalid_console_url() -> None:
    with pytest.raises(ValueError, match="not an origin"):
        RescindPlugin(console_url="rescind.example.com")


class NoServers(Backend):
    """Fails the test if a request gets past the guards."""

    async def open_ledger(self):
        pytest.fail("the request reached the ledger")


def open_console(config: ConsoleConfig, session: Session | None) -> httpx.AsyncClient:
    app = create_app(config, NoServers(pytest.fail, "", "default"))
    headers = {"Cookie": write_cookie(config, session).partition(";")[0]} if session else {}
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url=config.url, headers=headers)


def write_cookie(config: ConsoleConfig, session: Session) -> str:
    response = Response()
    SESSION_COOKIE.write(config, response, session)
    return response.headers["set-cookie"]


@pytest.fixture
async def local() -> AsyncIterator[httpx.AsyncClient]:
    async with open_console(ConsoleConfig(url=LOCAL), Session(csrf_token="token")) as web:
        yield web


@pytest.fixture
def public(policy: OperatorPolicy, monkeypatch: pytest.MonkeyPatch) -> ConsoleConfig:
    monkeypatch.setenv("RESCIND_KEYS", KEYS)
    return ConsoleConfig(url=PUBLIC, policy=policy, web_ui=f"{WEB_UI}/ui")


@pytest.mark.parametrize(
    ("host", "status"),
    [
        *((host, 200) for host in ("localhost:9000", "127.0.0.1", "[::1]:8234", "[::1]")),
        *(
            (host, 400)
            for host in ("example.com", "localhost.example.com:8234", "example.com:80@localhost", "")
        ),
    ],
)
async def test_host_without_login(local: httpx.AsyncClient, host: str, status: int) -> None:
    assert (await local.get("/console.css", headers={"Host": host})).status_code == status
    assert (await local.get("/health", headers={"Host": host})).status_code == 200


async def test_host_with_login(public: ConsoleConfig) -> None:
    async with open_console(public, None) as web:
        assert (await web.get("/console.css")).status_code == 200
        assert (await web.get("/console.css", headers={"Host": "localhost"})).status_code == 400


@pytest.mark.parametrize(
    ("headers", "token", "status"),
    [
        ({"Origin": LOCAL, "Sec-Fetch-Site": "same-origin"}, "token", 400),  # passes, and lacks a decision
        ({"Origin": LOCAL}, "", 403),
        ({"Origin": LOCAL}, "töken", 403),
        ({"Origin": "http://127.0.0.1:9"}, "token", 403),
        ({"Origin": "null"}, "token", 403),
        ({"Sec-Fetch-Site": "same-site"}, "token", 403),
        ({"Cookie": ""}, "token", 403),
    ],
)
async def test_form_requires_csrf_token_and_same_origin(
    local: httpx.AsyncClient, headers: dict[str, str], token: str, status: int
) -> None:
    """A form needs both its session's token and the console's own origin."""
    assert (await local.post("/decide", headers=headers, data={"csrf_token": token})).status_code == status


async def test_other_sites_can_only_link(local: httpx.AsyncClient) -> None:
    for destination, status in (("document", 200), ("image", 403), ("iframe", 403)):
        headers = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": destination}
        response = await local.get("/console.css", headers=headers)
        assert response.status_code == status
        assert {"default-src 'none'", "frame-ancestors 'none'"} < set(
            response.headers["content-security-policy"].split("; ")
        )


async def test_oversized_body_returns_413_and_oversized_url_414(local: httpx.AsyncClient) -> None:
    """An endless body is cut off, although it declares no length."""

    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield b"x" * 4096

    assert (await local.post("/decide", content=endless())).status_code == 413
    assert (await local.get("/sagas", params={"q": "x" * 20_000})).status_code == 414


@pytest.mark.parametrize(
    "path",
    [
        "/saga",
        "/saga?id=x&step_offset=-1",
        "/sagas?scope=x",
        "/sagas?last_started=x",
        "/undo/progress?saga=x&run=x",
    ],
)
async def test_invalid_query_returns_400(local: httpx.AsyncClient, path: str) -> None:
    assert (await local.get(path)).status_code == 400


def test_session_cookie_is_host_prefixed_secure_and_http_only(public: ConsoleConfig) -> None:
    cookie = write_cookie(public, Session(name="anna"))
    assert cookie.startswith("__Host-")
    assert {"HttpOnly", "Secure", "SameSite=lax", "Path=/"} < set(cookie.split("; "))


async def test_codec_round_trips_payloads_for_web_ui_with_session(public: ConsoleConfig) -> None:
    """With a session, the Web UI's origin can encode and decode."""
    async with open_console(public, Session(name="anna")) as web:
        web.headers.update({"Origin": WEB_UI, "X-Namespace": "default"})
        preflight = {"Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "x-namespace"}
        assert (await web.options("/codec/decode", headers=preflight)).status_code == 200
        encoded = (await web.post("/codec/encode", json=PAYLOADS)).json()
        assert encoded["payloads"][0]["data"] != PAYLOADS["payloads"][0]["data"]
        decoded = await web.post("/codec/decode", json=encoded)
        assert decoded.json() == PAYLOADS
        assert decoded.headers["access-control-allow-origin"] == WEB_UI
        assert decoded.headers["access-control-allow-credentials"] == "true"
        encoded["payloads"][0]["data"] = "AAAA"
        assert (await web.post("/codec/decode", json=encoded)).status_code == 400
        for body, status in (
            (b"\xff", 400),
            (b"[1]", 400),
            (b'{"payloads": 1}', 400),
            (b" " * 9_000_000, 413),
        ):
            assert (await web.post("/codec/decode", content=body)).status_code == status


async def test_codec_rejects_invalid_session_origin_or_namespace(
    public: ConsoleConfig, local: httpx.AsyncClient
) -> None:
    """Nothing is decoded without a login, with a session that another key signed, or for another origin."""
    assert (await local.post("/codec/decode", json=PAYLOADS)).status_code == 403
    forged = write_cookie(ConsoleConfig(url=PUBLIC, policy=public.policy), Session(name="anna"))
    async with open_console(public, Session(name="anna")) as web:
        for headers, status in (
            ({"Cookie": ""}, 401),
            ({"Cookie": forged.partition(";")[0]}, 401),
            ({"Origin": "https://example.com"}, 403),
            ({"X-Namespace": "other"}, 403),
        ):
            response = await web.post("/codec/decode", json=PAYLOADS, headers=headers)
            assert (response.status_code, list(response.json())) == (status, ["message"])
            assert "access-control-allow-origin" not in response.headers

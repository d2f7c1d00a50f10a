"""The proxy looks like its upstream to a client. test_everything.py covers the rest of the protocol."""

import asyncio
import socket
import subprocess
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import mcp_types as types
import psutil
import pytest
from mcp import Client, MCPError, StdioServerParameters

from rescind_dev.user_directory import get_user_directory
from tests.rescind.mcp.backend.support import wait_until
from tests.rescind.mcp.proxies import (
    NOTES_DECLARATION,
    Proxy,
    connect,
    get_change,
    get_text,
    hold_writes,
    notes_command,
    offer_roots,
    run_notes_proxy,
    run_proxy,
)
from tests.rescind.tools.postgres_fixtures import run
from tests.support.forked import kill_on_exit

OWN_TOOLS = ["rescind_history", "rescind_checkpoint", "rescind_undo"]
NOTIFICATIONS: list[object] = []


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("notes")


@pytest.fixture(scope="module")
async def proxy(proxy_environment: dict[str, str], folder: Path) -> AsyncIterator[Proxy]:
    async def note(message: object) -> None:
        NOTIFICATIONS.append(message)

    async with run_notes_proxy(
        proxy_environment, folder, message_handler=note, list_roots_callback=offer_roots([])
    ) as running:
        yield running


@pytest.fixture(scope="module")
async def direct(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Client]:
    command, *arguments = notes_command(tmp_path_factory.mktemp("direct"))
    async with connect(StdioServerParameters(command=command, args=arguments)) as client:
        yield client


async def list_pages(client: Client) -> list[list[types.Tool]]:
    pages = [await client.list_tools()]
    while pages[-1].next_cursor:
        pages.append(await client.list_tools(cursor=pages[-1].next_cursor))
    return [page.tools for page in pages]


async def test_handshake_and_tools(proxy: Proxy, direct: Client) -> None:
    """Names, schemas and pages are the upstream's, and the last page also has the three added tools."""
    theirs, ours = await list_pages(direct), await list_pages(proxy.client)

    assert len(theirs) > 1
    assert [*ours[:-1], ours[-1][:-3]] == theirs
    assert [tool.name for tool in ours[-1][-3:]] == OWN_TOOLS
    assert proxy.client.server_info == direct.server_info
    assert proxy.client.server_capabilities == direct.server_capabilities
    assert (proxy.client.instructions or "").startswith("Keeps notes.")


REQUESTS: dict[str, Callable[[Client], Awaitable[object]]] = {
    "resources": lambda client: client.list_resources(),
    "next page": lambda client: client.list_resources(cursor="second"),
    "resource": lambda client: client.read_resource("note:///first"),
    "missing resource": lambda client: client.read_resource("note:///none"),
    "unsupported method": lambda client: client.list_resource_templates(),
    "failed read": lambda client: client.call_tool("get", {"name": "none"}),
    "failed write": lambda client: client.call_tool("failLate"),
    "rejected write": lambda client: client.call_tool("reject"),
    "unknown tool": lambda client: client.call_tool("none"),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_results_and_errors_pass_through(proxy: Proxy, direct: Client, name: str) -> None:
    """The client receives what it would receive without the proxy."""

    async def send(client: Client) -> object:
        try:
            return await REQUESTS[name](client)
        except MCPError as error:
            return error.error

    assert await send(proxy.client) == await send(direct)


async def test_proxy_forwards_metadata_progress_and_roots(proxy: Proxy) -> None:
    progress: list[tuple[object, ...]] = []

    async def note(*update: Any) -> None:
        progress.append(update)

    result = await proxy.client.call_tool("describe", meta={"example/trace": "t-1"}, progress_callback=note)  # pyright: ignore[reportArgumentType]

    await wait_until(lambda: progress)
    seen = result.structured_content
    assert (seen["trace"], seen["roots"], progress) == ("t-1", True, [(1, 2, "half")])


def list_notified(kind: type[Any]) -> list[Any]:
    return [item.params for item in NOTIFICATIONS if isinstance(item, kind)]


async def test_resource_subscription_delivers_upstream_updates(proxy: Proxy) -> None:
    """The subscription reaches the upstream, and its update reaches the client."""
    request = types.SubscribeRequest(params=types.SubscribeRequestParams(uri="note:///first"))
    await proxy.client.session.send_request(request, types.EmptyResult)

    await wait_until(lambda: bool(list_notified(types.ResourceUpdatedNotification)))
    assert [update.uri for update in list_notified(types.ResourceUpdatedNotification)] == ["note:///first"]


async def test_undeclared_tools_are_irreversible(proxy: Proxy, folder: Path) -> None:
    """A call is recorded even if it fails or claims to be read-only, and an undo does not pretend otherwise."""
    start = (await proxy.ask("checkpoint"))["checkpoint"]
    change = await proxy.write("append", name="undeclared", text="a")
    await proxy.call("failLate")
    await proxy.call("describe")
    await proxy.call("none")

    entries = (await proxy.ask("history", limit=4))["changes"]
    assert [(entry["state"], entry["reversible"]) for entry in entries] == [
        ("no effect", False),
        *[("applied", False)] * 3,
    ]
    assert await proxy.undo(changes=[change]) == {change: "rejected"}
    assert (await proxy.call("rescind_undo", since=start)).is_error
    assert (folder / "undeclared").read_text() == "a"


async def test_size_limit_applies_only_to_requests(proxy: Proxy, folder: Path) -> None:
    """Only the request is limited: a large before-image is restored, and a large response arrives whole."""
    (folder / "large").write_text("o" * 3_000_000)

    refused = await proxy.call("put", name="large", text="n" * 2_500_000)
    assert refused.is_error
    assert (folder / "large").read_text() == "o" * 3_000_000

    change = await proxy.write("put", name="large", text="small")
    assert await proxy.undo(changes=[change]) == {change: "undone"}
    assert (folder / "large").read_text() == "o" * 3_000_000
    assert get_text(await proxy.call("large")).startswith("x" * 3_000_000)


async def test_resent_calls_with_same_call_id_run_once(proxy: Proxy, folder: Path) -> None:
    """Copies with one call ID run once. Equal arguments alone are separate changes."""

    def append(call_id: str | None) -> Awaitable[types.CallToolResult]:
        meta: Any = call_id and {"claudecode/toolUseId": call_id}
        return proxy.client.call_tool("append", {"name": "resent", "text": "x"}, meta=meta)

    copies = [*await asyncio.gather(append("first"), append("first")), await append("first")]
    assert copies[0] == copies[1] == copies[2]
    assert (folder / "resent").read_text() == "x"

    others = [await append("second"), await append(None), await append(None)]
    assert len({get_change(result) for result in (*copies, *others)}) == 4
    assert (folder / "resent").read_text() == "xxxx"


async def test_upstream_crash_reports_change_id_and_does_not_resend(proxy: Proxy, folder: Path) -> None:
    """A lost response is an error with the change ID and is never resent. An idle upstream is simply restarted."""
    lost = await proxy.call("crash")
    assert lost.is_error
    assert get_change(lost) in get_text(lost)
    assert (await proxy.fetch_states())[get_change(lost)] == "needs an operator"

    upstream = psutil.Process((await proxy.call("describe")).structured_content["pid"])
    upstream.kill()
    await wait_until(lambda: not upstream.is_running())
    await proxy.call("rescind_history")
    await proxy.write("append", name="restarted", text="once")
    assert (folder / "restarted").read_text() == "once"


async def test_lost_response_of_a_declared_write(proxy: Proxy, folder: Path) -> None:
    """Without a response that fits the output schema, the client gets an error, and the change can be undone."""
    upstream = psutil.Process((await proxy.call("describe")).structured_content["pid"])
    with hold_writes(folder, after_effect=True) as is_held:
        call = asyncio.create_task(proxy.call("put", name="lost", text="new"))
        await wait_until(is_held)
        upstream.kill()

    result = await call
    assert result.is_error
    assert await proxy.undo(changes=[get_change(result)]) == {get_change(result): "undone"}
    assert not (folder / "lost").exists()


async def test_cancelled_read_needs_no_operator(proxy: Proxy, folder: Path) -> None:
    """The tool is undeclared, and its server marks it as read-only."""
    (folder / "arrived").unlink(missing_ok=True)
    call = asyncio.create_task(proxy.call("watch"))
    await wait_until((folder / "arrived").exists)
    change = await proxy.fetch_newest_change()

    call.cancel()

    await proxy.wait_for_state(change, "applied", "needs an operator")
    assert (await proxy.fetch_states())[change] == "applied"


async def test_new_upstream_tool_is_announced_and_its_calls_recorded(proxy: Proxy) -> None:
    """The client is notified of a new tool, whose calls are recorded."""
    await proxy.write("grow")
    await wait_until(lambda: list_notified(types.ToolListChangedNotification))

    assert "grown" in [tool.name for page in await list_pages(proxy.client) for tool in page]
    change = await proxy.write("grown")
    assert (await proxy.fetch_states())[change] == "applied"


@pytest.fixture
def port(unused_tcp_port: int) -> int:
    return unused_tcp_port


def is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


@asynccontextmanager
async def serve_http(folder: Path, port: int) -> AsyncGenerator[None]:
    with kill_on_exit(subprocess.Popen([*notes_command(folder), str(port)])):  # noqa: ASYNC220  (does not wait)
        await wait_until(lambda: is_listening(port))
        yield


@pytest.mark.parametrize("mode", ["legacy", "auto"])
async def test_http_upstream_gets_headers_and_undo_survives_restart(
    proxy_environment: dict[str, str], tmp_path: Path, port: int, mode: str
) -> None:
    """In both protocol eras, headers are sent, a write is not sent during an outage, and undo outlives a restart."""
    arguments = ("--url", f"http://127.0.0.1:{port}/mcp", "--header", "Authorization=NOTES")
    environment = proxy_environment | {"NOTES": "t-1"}
    async with AsyncExitStack() as stack:
        async with serve_http(tmp_path, port):
            proxy = await stack.enter_async_context(
                run_proxy(environment, *NOTES_DECLARATION, "--trust-read-only-hints", *arguments, mode=mode)
            )
            assert (await proxy.call("describe")).structured_content["token"] == "t-1"
            change = await proxy.write("put", name="a", text="new")
            assert list(await proxy.fetch_states()) == [change]
            server = (await proxy.ask("history"))["server"]
            assert "t-1" not in (
                get_user_directory() / "upstreams" / server / "start.json"
            ).read_text().split('"')
            if mode == "auto":
                async with proxy.client.listen(tools_list_changed=True) as changes:
                    await proxy.write("grow")
                    await anext(changes)

        assert (await proxy.call("get", name="a")).is_error
        assert (await proxy.call("append", name="a", text="late")).is_error
        assert (await proxy.ask("history"))["changes"][0]["state"] == "no effect"

        async with serve_http(tmp_path, port):
            assert await proxy.undo(changes=[change]) == {change: "undone"}
    assert not (tmp_path / "a").exists()


async def test_killed_call_to_a_url_is_settled(
    proxy_environment: dict[str, str], tmp_path: Path, port: int
) -> None:
    """The call had no deadline. The next proxy gives it one, and commits what the server has applied by then."""
    arguments = (*NOTES_DECLARATION, "--url", f"http://127.0.0.1:{port}/mcp")
    (tmp_path / "hold-after").touch()
    async with serve_http(tmp_path, port):
        async with run_proxy(proxy_environment, *arguments) as proxy:
            call = asyncio.create_task(proxy.call("put", name="a", text="new"))
            await wait_until((tmp_path / "a").exists)
            (change,) = await proxy.fetch_states()
            proxy.process.kill()
            await asyncio.gather(call, return_exceptions=True)
        (tmp_path / "hold-after").unlink()
        async with run_proxy(proxy_environment, *arguments) as proxy:
            expire = (
                "update rescind.effect set landing = '-infinity', landings = null "
                f"where saga like '%/{change}/%' and landing < now() + interval '1 hour' returning 1"
            )
            next_write = asyncio.create_task(proxy.write("put", name="b", text="next"))
            await wait_until(lambda: run(proxy_environment["RESCIND_LEDGER_ADMIN_DSN"], expire))
            await next_write
            await proxy.wait_for_state(change, "applied")

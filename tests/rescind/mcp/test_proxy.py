"""The proxy looks like its upstream to a client."""

import asyncio
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Generator
from contextlib import AsyncExitStack, contextmanager, suppress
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
    PATIENT,
    Proxy,
    connect,
    get_change,
    get_text,
    notes_command,
    run_proxy,
)

pytestmark = pytest.mark.release

OWN_TOOLS = ["rescind_history", "rescind_checkpoint", "rescind_undo"]
NOTIFICATIONS: list[object] = []


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("notes")


@pytest.fixture(scope="module")
async def proxy(proxy_environment: dict[str, str], folder: Path) -> AsyncIterator[Proxy]:
    async def note(message: object) -> None:
        NOTIFICATIONS.append(message)

    async def accept(*_: object) -> types.ElicitResult:
        return types.ElicitResult(action="accept", content={})

    async def sample(_: object, params: types.CreateMessageRequestParams) -> types.CreateMessageResult:
        content = types.TextContent(text=f"{len(params.messages)} pong")
        return types.CreateMessageResult(role="assistant", content=content, model="test")

    async def list_roots(*_: object) -> types.ListRootsResult:
        return types.ListRootsResult(roots=[])

    async with run_proxy(
        proxy_environment | {"NOTES_SETTING": "1"},
        *PATIENT,
        *NOTES_DECLARATION,
        "--",
        *notes_command(folder),
        message_handler=note,
        elicitation_callback=accept,
        sampling_callback=sample,
        list_roots_callback=list_roots,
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
    "prompts": lambda client: client.list_prompts(),
    "prompt": lambda client: client.get_prompt("greet", {"who": "Zoë"}),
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


async def test_proxy_forwards_client_context_but_not_rescind_settings(proxy: Proxy) -> None:
    """Metadata, progress, roots and the environment pass through. Rescind's own settings do not."""
    progress: list[tuple[object, ...]] = []

    async def note(*update: Any) -> None:
        progress.append(update)

    result = await proxy.client.call_tool("describe", meta={"example/trace": "t-1"}, progress_callback=note)  # pyright: ignore[reportArgumentType]

    seen = result.structured_content
    assert (seen["trace"], seen["roots"], progress) == ("t-1", True, [(1, 2, "half")])
    assert "NOTES_SETTING" in seen["variables"]
    assert "RESCIND_LEDGER_DSN" not in seen["variables"]


async def test_elicitation_reaches_the_client(proxy: Proxy) -> None:
    """The upstream can ask the user during a write."""
    assert get_text(await proxy.call("ask")).startswith("accept")


def list_notified(kind: type[Any]) -> list[Any]:
    return [item.params for item in NOTIFICATIONS if isinstance(item, kind)]


async def test_sampling_and_logs_reach_the_client(proxy: Proxy) -> None:
    """The upstream can use the client's model, and its log messages arrive."""
    assert get_text(await proxy.call("chat")).startswith("1 pong")

    await wait_until(lambda: bool(list_notified(types.LoggingMessageNotification)))
    assert [log.data for log in list_notified(types.LoggingMessageNotification)] == ["chatting"]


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
    (folder / "hold-after").touch()
    call = asyncio.create_task(proxy.call("put", name="lost", text="new"))
    await wait_until((folder / "lost").exists)
    upstream.kill()
    (folder / "hold-after").unlink()

    result = await call
    assert result.is_error
    assert await proxy.undo(changes=[get_change(result)]) == {get_change(result): "undone"}
    assert not (folder / "lost").exists()


async def test_cancelled_read_needs_no_operator(proxy: Proxy, folder: Path) -> None:
    """The tool is undeclared, and its server marks it as read-only."""
    (folder / "arrived").unlink(missing_ok=True)
    call = asyncio.create_task(proxy.call("watch"))
    await wait_until((folder / "arrived").exists)
    change = next(iter(await proxy.fetch_states()))

    call.cancel()

    await proxy.wait_for_state(change, "applied", "needs an operator")
    assert (await proxy.fetch_states())[change] == "applied"


async def test_new_upstream_tool_is_announced_and_its_calls_recorded(proxy: Proxy) -> None:
    """The client is notified of a new tool, whose calls are recorded."""
    await proxy.write("grow")
    await wait_until(
        lambda: any(isinstance(item, types.ToolListChangedNotification) for item in NOTIFICATIONS)
    )

    assert "grown" in [tool.name for page in await list_pages(proxy.client) for tool in page]
    change = await proxy.write("grown")
    assert (await proxy.fetch_states())[change] == "applied"


def is_listening(port: int) -> bool:
    with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
        return True
    return False


@contextmanager
def serve_http(folder: Path, port: int) -> Generator[None]:
    with subprocess.Popen([*notes_command(folder), str(port)]) as server:
        try:
            deadline = time.monotonic() + 60
            while not is_listening(port):
                assert server.poll() is None
                assert time.monotonic() < deadline
                time.sleep(0.05)
            yield
        finally:
            server.kill()


@pytest.mark.parametrize("mode", ["legacy", "auto"])
async def test_http_upstream_gets_headers_and_undo_survives_restart(
    proxy_environment: dict[str, str], tmp_path: Path, mode: str
) -> None:
    """In both protocol eras, headers are sent, a write is not sent during an outage, and undo outlives a restart."""
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    arguments = ("--url", f"http://127.0.0.1:{port}/mcp", "--header", "Authorization=NOTES")
    environment = proxy_environment | {"NOTES": "t-1"}
    async with AsyncExitStack() as stack:
        with serve_http(tmp_path, port):
            proxy = await stack.enter_async_context(
                run_proxy(
                    environment,
                    *PATIENT,
                    *NOTES_DECLARATION,
                    "--trust-read-only-hints",
                    *arguments,
                    mode=mode,
                )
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

        with serve_http(tmp_path, port):
            assert await proxy.undo(changes=[change]) == {change: "undone"}
    assert not (tmp_path / "a").exists()


async def test_killed_call_to_a_url_is_settled(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """The call had no deadline. The next proxy gives it one, and commits what the server has applied by then."""
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    arguments = (*PATIENT, *NOTES_DECLARATION, "--url", f"http://127.0.0.1:{port}/mcp")
    (tmp_path / "hold-after").touch()
    with serve_http(tmp_path, port):
        async with run_proxy(proxy_environment, *arguments) as proxy:
            call = asyncio.create_task(proxy.call("put", name="a", text="new"))
            await wait_until((tmp_path / "a").exists)
            (change,) = await proxy.fetch_states()
            proxy.process.kill()
            await asyncio.gather(call, return_exceptions=True)
        (tmp_path / "hold-after").unlink()
        async with run_proxy(proxy_environment, *arguments) as proxy:
            await proxy.write("put", name="b", text="next")
            await proxy.wait_for_state(change, "applied")

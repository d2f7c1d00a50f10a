"""The official `everything` server answers alike with and without the proxy, except for the documented limits."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import mcp_types as types
import pytest
from mcp import Client, MCPError

from tests.rescind.mcp.backend.support import wait_until
from tests.rescind.mcp.proxies import (
    connect,
    get_text,
    offer_roots,
    run_server_proxy,
)
from tests.rescind.mcp.upstreams import everything_server

pytestmark = pytest.mark.release

CALLS: dict[str, dict[str, Any]] = {
    "echo": {"message": "Zoë\n$1"},
    "get-annotated-message": {"messageType": "error", "includeImage": True},
    "get-resource-links": {"count": 2},
    "get-resource-reference": {"resourceType": "Text", "resourceId": 2},
    "get-roots-list": {},
    "get-structured-content": {"location": "Chicago"},
    "get-sum": {"a": 1, "b": 2.5},
    "get-tiny-image": {},
    "simulate-research-query": {"topic": 1},  # invalid, because a valid call takes seconds
    "toggle-simulated-logging": {},
    "toggle-subscriber-updates": {},
    "trigger-elicitation-request": {},
    "trigger-long-running-operation": {"duration": 0.2, "steps": 2},
    "trigger-sampling-request": {"prompt": "ping"},
    "trigger-url-elicitation": {"url": "https://example.invalid/", "elicitationId": "e-1"},  # only displayed
}
NOT_COMPARED = {"get-env": "has a test of its own", "gzip-file-as-resource": "fetches from the network"}
DOCUMENT = "demo://resource/static/document/architecture.md"
CLOCK_TIME = re.compile(r"\d+:\d\d:\d\d(\s?[AP]M)?")


@dataclass
class Side:
    """A client, and what its server has sent to it."""

    client: Client = field(init=False)
    roots: list[Path] = field(default_factory=lambda: [Path("/first")])
    questions: list[object] = field(default_factory=list[object])
    notifications: list[Any] = field(default_factory=list[Any])

    def build_options(self) -> dict[str, Any]:
        async def note(message: object) -> None:
            self.notifications.append(message)

        async def elicit(_: object, params: types.ElicitRequestParams) -> types.ElicitResult:
            self.questions.append(params)
            return types.ElicitResult(action="accept", content={"name": "Ada"})

        async def sample(_: object, params: types.CreateMessageRequestParams) -> types.CreateMessageResult:
            self.questions.append(params)
            return types.CreateMessageResult(
                role="assistant", content=types.TextContent(text="pong"), model="m"
            )

        return {
            "mode": "auto",
            "message_handler": note,
            "elicitation_callback": elicit,
            "sampling_callback": sample,
            "list_roots_callback": offer_roots(self.roots),
        }

    def has_logged(self, text: str) -> bool:
        return any(text in str(getattr(item, "params", "")) for item in self.notifications)


@pytest.fixture(scope="module")
async def sides(proxy_environment: dict[str, str]) -> AsyncIterator[tuple[Side, Side]]:
    server, direct, proxied = everything_server(), Side(), Side()
    async with AsyncExitStack() as stack:
        direct.client = await stack.enter_async_context(connect(server, **direct.build_options()))
        proxy = run_server_proxy(proxy_environment | {"SETTING": "1"}, server, **proxied.build_options())
        proxied.client = (await stack.enter_async_context(proxy)).client
        await wait_until(lambda: all(side.has_logged("1 root(s)") for side in (direct, proxied)))
        yield direct, proxied


async def observe(side: Side, send: Callable[[Client], Awaitable[Any]]) -> object:
    """Return a response and the questions that preceded it, without the change ID and the time of day."""
    side.questions.clear()
    try:
        result = (await send(side.client)).model_dump(mode="json", by_alias=True, exclude_none=True)
    except MCPError as error:
        result = {"error": error.error.model_dump(mode="json")}
    if change := result.get("_meta", {}).pop("rescind/change", None):
        assert result["content"].pop()["text"] == f"Recorded as change {change}."
    result["_meta"] = result.get("_meta") or None
    return CLOCK_TIME.sub("TIME", json.dumps(result, sort_keys=True, ensure_ascii=False)), [*side.questions]


async def test_handshake_and_tools_match(sides: tuple[Side, Side]) -> None:
    """The proxy adds three tools and instructions for them, and offers no tasks."""
    direct, proxied = (side.client for side in sides)
    theirs, ours = (await direct.list_tools()).tools, (await proxied.list_tools()).tools

    assert ours[:-3] == theirs
    assert [tool.name for tool in ours[-3:]] == ["rescind_history", "rescind_checkpoint", "rescind_undo"]
    assert {tool.name for tool in theirs} == {*CALLS, *NOT_COMPARED}
    assert (proxied.server_info, proxied.protocol_version) == (direct.server_info, direct.protocol_version)
    assert proxied.server_capabilities == direct.server_capabilities.model_copy(update={"tasks": None})
    assert direct.instructions
    assert (proxied.instructions or "").startswith(direct.instructions)


@pytest.mark.parametrize("name", CALLS)
async def test_tool_results_and_progress_match(sides: tuple[Side, Side], name: str) -> None:
    async def call(side: Side) -> object:
        progress: list[object] = []

        async def note(*update: Any) -> None:
            progress.append(update)

        result = await observe(
            side, lambda client: client.call_tool(name, CALLS[name], progress_callback=note)
        )  # pyright: ignore[reportArgumentType]
        await wait_until(lambda: len(progress) >= CALLS[name].get("steps", 0))
        return result, progress

    direct, proxied = await asyncio.gather(*map(call, sides))

    assert proxied == direct
    if name in ("trigger-elicitation-request", "trigger-sampling-request"):
        assert sides[1].questions


def send_raw(method: str, **params: Any) -> Callable[[Client], Awaitable[Any]]:
    request = types.Request[dict[str, Any], str](method=method, params=params)
    return lambda client: client.session.send_request(request, types.EmptyResult)


REQUESTS: dict[str, Callable[[Client], Awaitable[Any]]] = {
    "invalid arguments": lambda client: client.call_tool("get-sum", {"a": "one"}),
    "unknown tool": lambda client: client.call_tool("none"),
    "prompts": lambda client: client.list_prompts(),
    "prompt": lambda client: client.get_prompt("args-prompt", {"city": "Köln"}),
    "unknown prompt": lambda client: client.get_prompt("none"),
    "completion": lambda client: client.complete(
        types.PromptReference(name="completable-prompt"), {"name": "department", "value": "E"}
    ),
    "resources": lambda client: client.list_resources(),
    "templates": lambda client: client.list_resource_templates(),
    "resource": lambda client: client.read_resource(DOCUMENT),
    "unknown resource": lambda client: client.read_resource("demo://none"),
    "subscribe": send_raw("resources/subscribe", uri=DOCUMENT),
    "unsubscribe": send_raw("resources/unsubscribe", uri=DOCUMENT),
    "log level": send_raw("logging/setLevel", level="debug"),
    "ping": send_raw("ping"),
    "unknown method": send_raw("example/none"),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_other_requests_match(sides: tuple[Side, Side], name: str) -> None:
    direct, proxied = [await observe(side, REQUESTS[name]) for side in sides]

    assert proxied == direct


async def test_environment_lacks_only_the_settings_of_rescind(sides: tuple[Side, Side]) -> None:
    result = await sides[1].client.call_tool("get-env")
    variables, _ = json.JSONDecoder().raw_decode(get_text(result))

    assert variables["SETTING"] == "1"
    assert [name for name in variables if name.startswith("RESCIND_")] == []


async def test_changed_roots_reach_the_server(sides: tuple[Side, Side]) -> None:
    for side in sides:
        side.roots.append(Path("/second"))
        await side.client.session.send_notification(types.RootsListChangedNotification())
    await wait_until(lambda: all(side.has_logged("2 root(s)") for side in sides))

    direct, proxied = [
        await observe(side, lambda client: client.call_tool("get-roots-list")) for side in sides
    ]

    assert proxied == direct
    assert "file:///second" in str(proxied)

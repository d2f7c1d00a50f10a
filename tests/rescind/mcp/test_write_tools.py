"""All write tools of the official servers through `rescind mcp`, compared on disk.

The client is the official one. The proxy and the server are separate processes, and use the bundled declarations.
"""

import re
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.rescind.mcp.declarations import relay
from tests.rescind.mcp.declarations.worlds import WORLDS, WRITES, Files, Write
from tests.rescind.mcp.proxies import (
    Proxy,
    get_change,
    get_text,
    run_proxy,
    run_rescind,
    run_server_proxy,
)

pytestmark = pytest.mark.release


@dataclass
class ProxiedServer:
    """A server behind the proxy, its data, and the file that makes it lose a response."""

    proxy: Proxy
    world: Any
    marker: Path


@pytest.fixture(scope="module")
async def proxies(tmp_path_factory, proxy_environment):
    async with AsyncExitStack() as stack:
        started = {}
        for name, create_world in WORLDS.items():
            folder = tmp_path_factory.mktemp(name)
            world, marker = create_world(folder), folder / "lose"
            command = [
                sys.executable,
                "-IS",
                relay.__file__,
                str(marker),
                world.server.command,
                *world.server.args,
            ]
            proxy = run_proxy(proxy_environment | (world.server.env or {}), "--", *command)
            started[name] = ProxiedServer(await stack.enter_async_context(proxy), world, marker)
        yield started


@pytest.fixture(params=WRITES, ids=str)
def write(request) -> Write:
    return request.param


@pytest.fixture
def proxied(proxies, write: Write) -> ProxiedServer:
    proxies[write.server].world.reset()
    return proxies[write.server]


async def test_dry_run_shows_diff_and_undo_restores_data(proxied: ProxiedServer, write: Write) -> None:
    """The dry run shows a diff and changes nothing, and the undo restores the data."""
    proxy, world = proxied.proxy, proxied.world
    before = world.read()
    change = await proxy.write(write.tool, **world.complete(write.arguments))
    after = world.read()
    assert after != before
    [preview] = (await proxy.ask("undo", changes=[change], dry_run=True))["changes"]
    assert (preview["status"], bool(preview["diff"]), world.read()) == ("ready", True, after)
    assert await proxy.undo(changes=[change]) == {change: "undone"}
    assert world.read() == before
    assert (await proxy.fetch_states())[change] == "undone"


async def test_undo_after_outside_edit_conflicts_and_keeps_edit(proxied: ProxiedServer, write: Write) -> None:
    """The dry run and the undo report a conflict, and the user's edit is kept."""
    proxy, world = proxied.proxy, proxied.world
    change = await proxy.write(write.tool, **world.complete(write.arguments))
    write.edit(world)
    edited = world.read()
    for is_dry_run in (True, False):
        assert await proxy.undo(changes=[change], dry_run=is_dry_run) == {change: "conflict"}
        assert world.read() == edited
    assert (await proxy.fetch_states())[change] == "applied"


@pytest.fixture
def files(proxies) -> ProxiedServer:
    proxies["filesystem"].world.reset()
    return proxies["filesystem"]


async def test_dry_run_sees_unselected_changes(files: ProxiedServer) -> None:
    """The states are equal, so only the records show that the first undo would remove later work."""
    changes = [await files.proxy.write("write_file", path="a.txt", content=text) for text in "BCBD"]
    for is_dry_run, newest in ((True, "ready"), (False, "undone")):
        assert await files.proxy.undo(changes=changes[:1], dry_run=is_dry_run) == {changes[0]: "conflict"}
        statuses = await files.proxy.undo(changes=changes[::3], dry_run=is_dry_run)
        assert statuses == {changes[3]: newest, changes[0]: "conflict"}
    assert (files.world.root / "a.txt").read_text() == "B"


async def test_calls_without_an_effect_do_not_block_an_undo(files: ProxiedServer) -> None:
    before, change = files.world.read(), await files.proxy.write("write_file", path="a.txt", content="B")
    await files.proxy.call("write_file", path="a.txt", content="B")
    failed = await files.proxy.call("edit_file", path="a.txt", edits=[{"oldText": "C", "newText": "D"}])
    assert failed.is_error
    assert await files.proxy.undo(changes=[change]) == {change: "undone"}
    assert files.world.read() == before


async def test_dry_run_predicts_only_what_it_knows(files: ProxiedServer) -> None:
    (files.world.root / "link").symlink_to("docs")
    proxy, before = files.proxy, files.world.read()
    changes = [await proxy.write("write_file", path=f"{name}/b", content=name) for name in ("link", "docs")]
    assert list((await proxy.undo(changes=changes, dry_run=True)).values()) == ["ready", "ready"]
    changes.append(await proxy.write("move_file", source="docs", destination="moved"))
    preview = await proxy.ask("undo", changes=changes, dry_run=True)
    moved, written, _ = preview["changes"]
    assert (moved["status"], written["status"], written.get("diff")) == ("ready", "depends", None)
    assert preview["stopped_at"] is None
    await proxy.undo(changes=changes)
    assert files.world.read() == before


async def test_conflict_detail_describes_what_changed(files: ProxiedServer) -> None:
    change = await files.proxy.write("move_file", source="a.txt", destination="b")
    files.world.put("a.txt")
    [entry] = (await files.proxy.call("rescind_undo", changes=[change])).structured_content["changes"]
    assert entry["detail"].endswith("the source exists again")


async def test_rule_argument_is_hidden_and_unchecked_undo_is_unverified(
    proxy_environment, tmp_path: Path
) -> None:
    """The client is not offered an argument that the rule sets, and learns that the undo could not be checked."""
    world, declaration = Files(tmp_path), tmp_path / "files.yaml"
    undo = "{tool: write_file, arguments: {path: $request.path, content: ''}}"
    declaration.write_text(f"name: files\ntools: {{write_file: {{with: {{content: $key}}, undo: [{undo}]}}}}")
    async with run_server_proxy(proxy_environment, world.server, "--declaration", str(declaration)) as proxy:
        [tool] = [tool for tool in (await proxy.client.list_tools()).tools if tool.name == "write_file"]
        assert list(tool.input_schema["properties"]) == tool.input_schema["required"] == ["path"]
        change = await proxy.write("write_file", path="b")
        [entry] = (await proxy.ask("undo", changes=[change]))["changes"]
    assert (entry["status"], entry["detail"].partition(":")[0]) == ("undone", "unverified")
    assert len(entry["unverified"]) == 1


async def confirm_as_advised(environment: dict[str, str], message: str) -> None:
    """Confirm an in-doubt git_add with the result that its error message offers."""
    saga, result = re.search(r"show (\S+)`", message)[1], re.search(r"--result '(.*?)'", message)[1]
    confirmed = await run_rescind(environment, "confirm", saga, "git_add#1", "--result", result)
    assert confirmed.code == 0, confirmed


@pytest.mark.one_case
async def test_write_with_lost_response_is_recovered_or_in_doubt(
    proxied: ProxiedServer, write: Write, proxy_environment
) -> None:
    """The server dies after its effect. The change is found and can be undone, or is reported as in doubt."""
    proxy, world = proxied.proxy, proxied.world
    before = world.read()
    proxied.marker.write_text(write.tool)
    result = await proxy.call(write.tool, **world.complete(write.arguments))
    change, after = get_change(result), world.read()
    assert (result.is_error, proxied.marker.exists(), after != before) == (True, False, True)
    state, outcome = (await proxy.fetch_states())[change], await proxy.undo(changes=[change])
    if write.tool == "git_add":  # its declaration cannot tell who staged a file
        assert (state, outcome, world.read()) == ("needs an operator", {change: "rejected"}, after)
        await confirm_as_advised(proxy_environment, get_text(result))
        await proxy.wait_for_state(change, "undone")
        assert world.read() == before
    else:
        assert (state, outcome, world.read()) == ("applied", {change: "undone"}, before)

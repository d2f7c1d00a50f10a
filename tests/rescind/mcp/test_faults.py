"""Killed proxies, slow upstreams and unavailable servers."""

import asyncio
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from mcp import MCPError

from tests.rescind.mcp.backend.support import has_exited, kill_backend, stop_backend, wait_until
from tests.rescind.mcp.proxies import (
    NOTES_DECLARATION,
    PATIENT,
    Proxy,
    get_change,
    get_text,
    notes_command,
    run_proxy,
    run_rescind,
)
from tests.support.stack_fixture import server_binary_variables

pytestmark = pytest.mark.release

FINISHED = ("applied", "no effect", "undone", "needs an operator")

ADJUSTABLE = """
import pathlib, runpy, sys
from rescind.mcp._server import ProxyServer
file = pathlib.Path(sys.argv.pop(1))
ProxyServer.timeout = property(lambda _: float(file.read_text()), lambda *_: None)
runpy.run_module("rescind", run_name="__main__")
"""
"""Runs a proxy that reads its timeout from a file, so that a test can shorten it for single calls."""

TIMEOUTS = ("6", "20", "90")
"""Each outlasts the rule's timeout. The next one is tried if a call did not get far enough in time."""


@pytest.fixture
def user_environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The environment of a new user, without configured servers."""
    directory = tmp_path / "private"
    settings = {"RESCIND_MCP_DIRECTORY": str(directory), "PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    yield server_binary_variables() | settings
    stop_backend(directory)


async def kill_during_write(proxy: Proxy, folder: Path, *, hold: str, is_reached: Path) -> str:
    """Kill only the proxy while its upstream holds a write to the note `a`, and return the change ID."""
    (upstream,) = [child for child in proxy.process.children() if str(folder) in child.cmdline()]
    (folder / "arrived").unlink(missing_ok=True)
    (folder / hold).touch()
    meta: Any = {"claudecode/toolUseId": hold}
    call = asyncio.create_task(proxy.client.call_tool("put", {"name": "a", "text": "abandoned"}, meta=meta))
    await wait_until(is_reached.exists)
    change = next(iter(await proxy.fetch_states()))
    upstream.suspend()  # it cannot notice that its input was closed
    proxy.process.kill()
    with pytest.raises(MCPError):
        await call
    await wait_until(lambda: has_exited(upstream))
    (folder / hold).unlink()
    return change


async def test_kills_and_a_full_restart(user_environment: dict[str, str], tmp_path: Path) -> None:
    """After the proxy and the backend are killed, a manual edit is kept, and earlier changes can be undone."""
    folder = tmp_path / "notes"
    folder.mkdir()
    arguments = (*PATIENT, *NOTES_DECLARATION, *notes_command(folder))
    async with run_proxy(user_environment, *arguments) as proxy:
        for_the_terminal = await proxy.write("put", name="b", text="new")
        await proxy.ask("checkpoint", name="start")
        for_the_chat = await proxy.write("put", name="c", text="new")
        abandoned = await kill_during_write(proxy, folder, hold="hold-before", is_reached=folder / "arrived")
    kill_backend(tmp_path / "private")
    (folder / "a").write_text("edited by hand")

    async with run_proxy(user_environment, *arguments) as proxy:
        await proxy.wait_for_state(abandoned, *FINISHED)
        (entry,) = (await proxy.ask("history", change=abandoned))["changes"]
        assert entry["state"] == "needs an operator"
        assert "not sent" not in entry["detail"]  # it was sent, and the edit hides whether it took effect
        assert await proxy.undo(since="start") == {abandoned: "rejected", for_the_chat: "undone"}
    result = await run_rescind(user_environment, "undo", for_the_terminal)

    assert result.code == 0, result
    assert (folder / "a").read_text() == "edited by hand"
    assert not (folder / "b").exists()
    assert not (folder / "c").exists()


async def test_abandoned_writes_are_settled(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """The next proxy sends no write that had not taken effect, commits one that had, and recognizes its resend."""
    arguments = (*PATIENT, *NOTES_DECLARATION, *notes_command(tmp_path))
    async with run_proxy(proxy_environment, *arguments) as proxy:
        unsent = await kill_during_write(proxy, tmp_path, hold="hold-before", is_reached=tmp_path / "arrived")
    async with run_proxy(proxy_environment, *arguments) as proxy:
        await proxy.wait_for_state(unsent, *FINISHED)
        assert (await proxy.fetch_states())[unsent] == "no effect"
        assert not (tmp_path / "a").exists()
        applied = await kill_during_write(proxy, tmp_path, hold="hold-after", is_reached=tmp_path / "a")
    async with run_proxy(proxy_environment, *arguments) as proxy:
        meta: Any = {"claudecode/toolUseId": "hold-after"}
        resent = await proxy.client.call_tool("put", {"name": "a", "text": "abandoned"}, meta=meta)
        assert get_change(resent) == applied
        assert await proxy.undo(changes=[applied]) == {applied: "undone"}
    assert not (tmp_path / "a").exists()


async def test_timeout_limits_only_the_wait_to_be_sent(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    """A write outlasts the proxy's and its rule's timeout. Timed-out and cancelled writes behind it never run."""
    (timeout := tmp_path / "timeout").write_text("90")
    arguments, program = (*NOTES_DECLARATION, *notes_command(tmp_path)), ("-c", ADJUSTABLE, str(timeout))
    async with run_proxy(proxy_environment, *arguments, program=program) as proxy:
        await proxy.wait_until_recording()
        (tmp_path / "hold-before").touch()
        for seconds in TIMEOUTS:
            timeout.write_text(seconds)
            slow = asyncio.create_task(proxy.call("put", name="a", text="slow"))
            await wait_until(lambda slow=slow: slow.done() or (tmp_path / "arrived").exists())
            if not slow.done():
                break
        timeout.write_text("90")
        change, *_ = changes = list(await proxy.fetch_states())
        with pytest.raises(MCPError):
            await proxy.client.call_tool("put", {"name": "a", "text": "cancelled"}, read_timeout_seconds=0.2)
        read = asyncio.create_task(proxy.call("hang"))
        for longer in TIMEOUTS[TIMEOUTS.index(seconds) :]:
            timeout.write_text(longer)
            refusals = await asyncio.gather(
                proxy.call("put", name="a", text="queued"), proxy.call("rescind_undo", changes=[change])
            )
            if all(change in get_text(result) for result in refusals):
                break
        assert all(result.is_error and change in get_text(result) for result in refusals)
        assert (slow.done(), read.done()) == (False, False)
        read.cancel()

        timeout.write_text("90")
        (tmp_path / "hold-before").unlink()
        assert get_change(await slow) == change
        await proxy.wait_for_state(change, "applied")
        await proxy.call("rescind_undo", changes=[change], dry_run=True)  # waits behind any remaining write
        assert list(await proxy.fetch_states()) == changes
        assert "written" in (await proxy.ask("history", change=change))["changes"][0]["result"]

        # This write's step has begun, but it is still reading the previous state when its time is up.
        (upstream,) = [child for child in proxy.process.children() if str(tmp_path) in child.cmdline()]
        upstream.suspend()
        timeout.write_text("2")
        assert (await proxy.call("put", name="a", text="withdrawn")).is_error
        timeout.write_text("90")
        upstream.resume()
        await proxy.wait_for_state(next(iter(await proxy.fetch_states())), *FINISHED)

        # Once the client has stopped waiting, the rule's timeout ends a write that hangs.
        (tmp_path / "arrived").unlink()
        (tmp_path / "hold-before").touch()
        hanging = asyncio.create_task(proxy.call("put", name="b", text="hanging"))
        await wait_until((tmp_path / "arrived").exists)
        hanging.cancel()
        await proxy.wait_for_state(next(iter(await proxy.fetch_states())), "needs an operator")
    assert (tmp_path / "a").read_text() == "slow"


async def test_backend_that_does_not_respond(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """The handshake, reads and checkpoints work. A write is refused with the reason."""
    (tmp_path / "a").write_text("old")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        (timeout := tmp_path / "timeout").write_text("90")
        arguments, program = (*NOTES_DECLARATION, *notes_command(tmp_path)), ("-c", ADJUSTABLE, str(timeout))
        environment = proxy_environment | {"TEMPORAL_ADDRESS": address}
        async with run_proxy(environment, *arguments, program=program) as proxy:
            assert (await proxy.call("get", name="a")).structured_content == {"text": "old"}
            assert await proxy.ask("checkpoint")
            timeout.write_text("3")
            results = await asyncio.gather(
                proxy.call("put", name="a", text="new"), proxy.call("rescind_history")
            )

    assert all(result.is_error and address in get_text(result) for result in results)
    assert (tmp_path / "a").read_text() == "old"

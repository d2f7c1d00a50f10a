"""Killed proxies, slow upstreams and unavailable servers."""

import asyncio
import os
import select
import socket
from collections.abc import AsyncGenerator, Awaitable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import mcp_types as types
import pytest

from tests.rescind.mcp.backend.support import kill_backend, stop_backend, wait_until
from tests.rescind.mcp.proxies import (
    Proxy,
    get_change,
    get_text,
    hold_writes,
    kill_during,
    run_notes_proxy,
    run_rescind_process,
)
from tests.support.stack_fixture import server_binary_variables

pytestmark = pytest.mark.release

FINISHED = ("applied", "no effect", "undone", "needs an operator")

CLOCKED = ("-m", "tests.rescind.mcp.clocked_proxy")
PROXY_TIMEOUT, RULE_TIMEOUT = 90, 180
"""The seconds in `PATIENT` and in notes.yaml."""


@pytest.fixture
def user_environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The environment of a new user, without configured servers."""
    directory = tmp_path / "private"
    settings = {"RESCIND_MCP_DIRECTORY": str(directory), "PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    yield server_binary_variables() | settings
    stop_backend(directory)


def put_with_id(proxy: Proxy, call_id: str) -> Awaitable[types.CallToolResult]:
    meta: Any = {"claudecode/toolUseId": call_id}
    return proxy.client.call_tool("put", {"name": "a", "text": "abandoned"}, meta=meta)


async def test_kills_and_a_full_restart(user_environment: dict[str, str], tmp_path: Path) -> None:
    """After the proxy and the backend are killed, a manual edit is kept, and earlier changes can be undone."""
    folder = tmp_path / "notes"
    folder.mkdir()
    async with run_notes_proxy(user_environment, folder) as proxy:
        for_the_terminal = await proxy.write("put", name="b", text="new")
        await proxy.ask("checkpoint", name="start")
        for_the_chat = await proxy.write("put", name="c", text="new")
        abandoned = await kill_during(proxy, put_with_id(proxy, "first"), folder)
    kill_backend(tmp_path / "private")
    (folder / "a").write_text("edited by hand")

    async with run_notes_proxy(user_environment, folder) as proxy:
        await proxy.wait_for_state(abandoned, *FINISHED)
        (entry,) = (await proxy.ask("history", change=abandoned))["changes"]
        assert entry["state"] == "needs an operator"
        assert "not sent" not in entry["detail"]  # it was sent, and the edit hides whether it took effect
        assert await proxy.undo(since="start") == {abandoned: "rejected", for_the_chat: "undone"}
    result = await run_rescind_process(user_environment, "undo", for_the_terminal, "--yes")

    assert result.code == 0, result
    assert (folder / "a").read_text() == "edited by hand"
    assert not (folder / "b").exists()
    assert not (folder / "c").exists()


@pytest.mark.trial
async def test_abandoned_writes_are_settled(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """The next proxy sends no write that had not taken effect, commits one that had, and recognizes its resend."""
    async with run_notes_proxy(proxy_environment, tmp_path) as proxy:
        unsent = await kill_during(proxy, put_with_id(proxy, "first"), tmp_path)
    async with run_notes_proxy(proxy_environment, tmp_path) as proxy:
        await proxy.wait_for_state(unsent, *FINISHED)
        assert (await proxy.fetch_states())[unsent] == "no effect"
        assert not (tmp_path / "a").exists()
        applied = await kill_during(proxy, put_with_id(proxy, "second"), tmp_path, after_effect=True)
    async with run_notes_proxy(proxy_environment, tmp_path) as proxy:
        assert get_change(await put_with_id(proxy, "second")) == applied
        assert await proxy.undo(changes=[applied]) == {applied: "undone"}
    assert not (tmp_path / "a").exists()


@asynccontextmanager
async def expect_wait(proxy: Proxy, kind: str) -> AsyncGenerator[None]:
    """Leave the block once the clocked proxy has begun another wait of this kind."""

    async def count_waits() -> int:
        return (await proxy.call("count_waits")).structured_content[kind]

    async def has_begun() -> bool:
        return await count_waits() > before

    before = await count_waits()
    yield
    await wait_until(has_begun)


async def test_timeout_limits_only_the_wait_to_be_sent(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    """A write outlasts the proxy's and its rule's timeout. Timed-out and cancelled writes behind it never run."""
    async with run_notes_proxy(proxy_environment, tmp_path, program=CLOCKED) as proxy:

        async def enqueue(tool: str, **arguments: Any) -> asyncio.Task[types.CallToolResult]:
            async with expect_wait(proxy, "lock"):
                return asyncio.create_task(proxy.call(tool, **arguments))

        read = asyncio.create_task(proxy.call("hang"))
        await wait_until((tmp_path / "arrived").exists)
        with hold_writes(tmp_path) as is_held:
            slow = await enqueue("put", name="a", text="slow")
            await wait_until(is_held)
            change = await proxy.fetch_newest_change()
            queued = [
                await enqueue("put", name="a", text="queued"),
                await enqueue("rescind_undo", changes=[change]),
            ]
            await proxy.call("advance_clock", seconds=RULE_TIMEOUT)
            for refusal in await asyncio.gather(*queued):
                assert refusal.is_error
                assert change in get_text(refusal)
            cancelled = await enqueue("put", name="a", text="cancelled")
            assert (slow.done(), read.done()) == (False, False)
            cancelled.cancel()
            read.cancel()
            await asyncio.wait([cancelled, read])
            await proxy.ask("history")  # the proxy reads the cancellations first

        assert get_change(await slow) == change
        await proxy.call("rescind_undo", changes=[change], dry_run=True)  # waits behind any remaining write
        assert await proxy.fetch_states() == {change: "applied"}
        assert "written" in (await proxy.ask("history", change=change))["changes"][0]["result"]

        # This write's step has begun, but it is still reading the previous state when its time is up.
        (tmp_path / "hold-read").touch()
        withdrawn = await enqueue("put", name="a", text="withdrawn")
        await wait_until((tmp_path / "reading").exists)
        await proxy.call("advance_clock", seconds=PROXY_TIMEOUT)
        assert (await withdrawn).is_error
        (tmp_path / "hold-read").unlink()
        await proxy.wait_for_state(await proxy.fetch_newest_change(), *FINISHED)

        # Once the client has stopped waiting, the rule's timeout ends a write that hangs.
        with hold_writes(tmp_path) as is_held:
            hanging = await enqueue("put", name="b", text="hanging")
            await wait_until(is_held)
            async with expect_wait(proxy, "rule"):
                hanging.cancel()
            await proxy.call("advance_clock", seconds=RULE_TIMEOUT)
            await proxy.wait_for_state(await proxy.fetch_newest_change(), "needs an operator")
    assert (tmp_path / "a").read_text() == "slow"


async def test_backend_that_does_not_respond(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """The handshake, reads and checkpoints work. A write is refused with the reason."""
    (tmp_path / "a").write_text("old")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        environment = proxy_environment | {"TEMPORAL_ADDRESS": address}
        async with run_notes_proxy(environment, tmp_path, program=CLOCKED) as proxy:
            assert (await proxy.call("get", name="a")).structured_content == {"text": "old"}
            assert await proxy.ask("checkpoint")
            await wait_until(lambda: select.select([silent], [], [], 0)[0])  # the proxy is connecting
            calls = asyncio.gather(proxy.call("put", name="a", text="new"), proxy.call("rescind_history"))
            while not calls.done():
                await proxy.call("advance_clock", seconds=PROXY_TIMEOUT)

    assert all(result.is_error and address in get_text(result) for result in await calls)
    assert (tmp_path / "a").read_text() == "old"

"""Two sessions of one server: kills, resumed undos, cancellations and parallel calls."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from tests.rescind.mcp.backend.support import wait_until
from tests.rescind.mcp.proxies import (
    get_change,
    get_text,
    kill_during,
    notes_command,
    run_notes_proxy,
    run_proxy,
)

pytestmark = pytest.mark.trial


def list_writers(folder: Path) -> list[str]:
    """Return the process ID of each write that a server has received."""
    return (folder / "writers").read_text().split() if (folder / "writers").exists() else []


async def test_sessions_and_kills(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """An undo runs in the server that made the write, and a write waits for whatever a killed proxy left behind."""
    note = tmp_path / "a"
    note.write_text("old")
    async with AsyncExitStack() as stack:
        starting = (run_notes_proxy(proxy_environment, tmp_path) for _ in range(3))
        first, second, survivor = sessions = await asyncio.gather(*map(stack.enter_async_context, starting))
        for session in sessions:
            await session.wait_until_recording()
        for requester in (first, second):
            change = await first.write("put", name="a", text="new")
            assert await requester.undo(changes=[change]) == {change: "undone"}
        assert len(list_writers(tmp_path)) == 4
        assert len(set(list_writers(tmp_path))) == 1

        # The repeated write's effect must not be credited to the killed one.
        killed = await kill_during(first, first.call("put", name="a", text="new"), tmp_path)
        repeated = await second.write("put", name="a", text="new")
        states = await second.fetch_states()
        assert (states[killed], states[repeated]) == ("no effect", "applied")
        await second.undo(changes=[killed])
        assert note.read_text() == "new"

        # The resumed undo must end before the next write begins.
        await kill_during(second, second.call("rescind_undo", changes=[repeated]), tmp_path)
        fresh = await survivor.write("put", name="a", text="fresh")
        assert (await survivor.fetch_states())[repeated] == "undone"
        assert note.read_text() == "fresh"
        assert await survivor.undo(changes=[fresh]) == {fresh: "undone"}
        assert note.read_text() == "old"


async def test_undeclared_calls_overlap_each_other_but_not_an_undo(
    proxy_environment: dict[str, str], tmp_path: Path
) -> None:
    """They overlap each other, but not an undo. A cancellation reaches the server and frees it for the undo."""
    async with run_notes_proxy(proxy_environment, tmp_path) as proxy:
        change = await proxy.write("put", name="a", text="new")
        (tmp_path / "hold-before").touch()
        calls = [asyncio.create_task(proxy.call("append", name=name, text="x")) for name in "bcd"]
        await wait_until(lambda: len(list_writers(tmp_path)) == 1 + len(calls))
        undo = asyncio.create_task(proxy.undo(changes=[change]))
        assert (await proxy.fetch_states())[change] == "applied"

        for call in calls:
            call.cancel()

        assert await undo == {change: "undone"}
        states = await proxy.fetch_states()
        assert sorted(states.values()) == [*["needs an operator"] * len(calls), "undone"]
        (tmp_path / "hold-before").unlink()
        await proxy.write("append", name="e", text="x")
        assert [name for name in "abcde" if (tmp_path / name).exists()] == ["e"]


async def test_server_without_declaration(proxy_environment: dict[str, str], tmp_path: Path) -> None:
    """Nothing waits for a call that hangs."""
    async with run_proxy(proxy_environment, *notes_command(tmp_path)) as proxy:
        (tmp_path / "hold-before").touch()
        hanging = asyncio.create_task(proxy.call("append", name="a", text="x"))
        await wait_until((tmp_path / "arrived").exists)

        change = await proxy.write("describe")
        assert await proxy.undo(changes=[change]) == {change: "rejected"}

        (tmp_path / "hold-before").unlink()
        assert not (result := await hanging).is_error, get_text(result)
        assert (await proxy.fetch_states())[get_change(result)] == "applied"

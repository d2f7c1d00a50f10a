"""Starts proxies as separate processes, and talks to them with the official client."""

import asyncio
import json
import sys
import uuid
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import mcp_types as types
import psutil
from mcp import Client, StdioServerParameters

from tests.rescind.mcp.backend.support import wait_until
from tests.support import forked

NOTES_DECLARATION = ("--declaration", str(Path(__file__).with_name("notes.yaml")))
PATIENT = ("--timeout", "90")
"""On a busy machine the first write can take longer than the default allows."""


def notes_command(folder: Path) -> list[str]:
    """Return the command of the notes server."""
    return [sys.executable, str(Path(__file__).with_name("notes_server.py")), str(folder)]


def get_text(result: types.CallToolResult) -> str:
    """Return all text of a result."""
    return "\n".join(block.text for block in result.content if isinstance(block, types.TextContent))


def get_change(result: types.CallToolResult) -> str:
    """Return the change ID of a write."""
    assert result.meta, get_text(result)
    assert "rescind/change" in result.meta, get_text(result)
    return result.meta["rescind/change"]


@dataclass
class Proxy:
    """A running proxy and its client."""

    client: Client
    process: psutil.Process

    async def call(self, tool: str, /, **arguments: Any) -> types.CallToolResult:
        """Call a tool."""
        return await self.client.call_tool(tool, arguments)

    async def write(self, tool: str, /, **arguments: Any) -> str:
        """Make a write that must succeed, and return its change ID."""
        result = await self.call(tool, **arguments)
        assert not result.is_error, get_text(result)
        return get_change(result)

    async def ask(self, tool: str, /, **arguments: Any) -> dict[str, Any]:
        """Call one of the proxy's own tools, and return its structured result."""
        result = await self.call(f"rescind_{tool}", **arguments)
        assert result.structured_content, get_text(result)
        assert json.loads(get_text(result)) == result.structured_content
        return result.structured_content

    async def undo(self, **arguments: Any) -> dict[str, str]:
        """Return the status of each selected change, in the order of the undo."""
        return {entry["id"]: entry["status"] for entry in (await self.ask("undo", **arguments))["changes"]}

    async def fetch_states(self) -> dict[str, str]:
        """Return the state of the newest changes, or nothing while the history is unavailable."""
        history = (await self.call("rescind_history", limit=100)).structured_content or {"changes": []}
        return {entry["id"]: entry["state"] for entry in history["changes"]}

    async def wait_for_state(self, change: str, *states: str) -> None:
        """Wait until a change has one of the states."""

        async def has_state() -> bool:
            return (await self.fetch_states()).get(change) in states

        await wait_until(has_state)

    async def wait_until_recording(self) -> None:
        """Wait until the worker runs."""

        async def has_history() -> bool:
            return not (await self.call("rescind_history")).is_error

        await wait_until(has_history)


@asynccontextmanager
async def connect(server: StdioServerParameters | str, **options: Any) -> AsyncGenerator[Client]:
    """Connect in a task of its own, so that a fixture can close the client and failures are not wrapped in groups."""
    connected, done = asyncio.Future[Client](), asyncio.Event()

    async def run() -> None:
        async with Client(server, **{"mode": "legacy", "cache": None, **options}) as client:
            connected.set_result(client)
            await done.wait()

    task = asyncio.create_task(run())
    try:
        await asyncio.wait([task, connected], return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            task.result()
        yield connected.result()
    finally:
        done.set()
        await asyncio.gather(task, return_exceptions=True)


@asynccontextmanager
async def run_proxy(
    environment: Mapping[str, str],
    *arguments: str,
    program: Sequence[str] = ("-m", "rescind"),
    **options: Any,
) -> AsyncGenerator[Proxy]:
    """Run `rescind mcp ARGUMENTS`. The options are those of `mcp.Client`."""
    mark = uuid.uuid4().hex
    server = StdioServerParameters(
        command=sys.executable,
        args=["-X", mark, *program, "mcp", *arguments],
        env=dict(environment),
        cwd=forked.ROOT,
    )
    async with connect(server, **options) as client:
        children = psutil.Process().children()
        yield Proxy(client, next(child for child in children if mark in _read_command_line(child)))


def _read_command_line(process: psutil.Process) -> list[str]:
    with suppress(psutil.Error):
        return process.cmdline()
    return []


async def run_rescind(environment: Mapping[str, str], *arguments: str) -> forked.CommandResult:
    """Run a `rescind` command."""
    return await asyncio.to_thread(forked.run, ["-m", "rescind", *arguments], environment)

"""Starts proxies as separate processes, and talks to them with the official client."""

import asyncio
import json
import os
import signal
import sys
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import mcp_types as types
import psutil
import pytest
from mcp import Client, MCPError, StdioServerParameters
from mcp.server import MCPServer

from rescind.cli._app import app
from tests.rescind.mcp.backend.support import has_exited, wait_until
from tests.support import forked
from tests.support.commands import invoke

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

    async def fetch_newest_change(self) -> str:
        """Return the ID of the newest change."""
        return (await self.ask("history", limit=1))["changes"][0]["id"]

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
async def connect(server: StdioServerParameters | MCPServer, **options: Any) -> AsyncGenerator[Client]:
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
    cwd: Path = forked.ROOT,
    **options: Any,
) -> AsyncGenerator[Proxy]:
    """Run `rescind mcp ARGUMENTS`. The options are those of `mcp.Client`."""
    mark = uuid.uuid4().hex
    server = StdioServerParameters(
        command=sys.executable,
        args=["-X", mark, *program, "mcp", *PATIENT, *arguments],
        env=dict(environment),
        cwd=cwd,
    )
    async with connect(server, **options) as client:
        children = psutil.Process().children()
        yield Proxy(client, next(child for child in children if mark in _read_command_line(child)))


def run_notes_proxy(
    environment: Mapping[str, str], folder: Path, **options: Any
) -> AbstractAsyncContextManager[Proxy]:
    """Run a proxy of the notes server, with its declaration."""
    return run_proxy(environment, *NOTES_DECLARATION, *notes_command(folder), **options)


def run_server_proxy(
    environment: dict[str, str], server: StdioServerParameters, *arguments: str, **options: Any
) -> AbstractAsyncContextManager[Proxy]:
    """Run a proxy of one of the servers in upstreams.py."""
    command = (*arguments, "--", server.command, *server.args)
    return run_proxy(environment | (server.env or {}), *command, **options)


def offer_roots(roots: list[Path]) -> Callable[[object], Awaitable[types.ListRootsResult]]:
    """Return a `list_roots_callback` that answers with the list's current content."""

    async def list_roots(_: object) -> types.ListRootsResult:
        return types.ListRootsResult.model_validate({"roots": [{"uri": root.as_uri()} for root in roots]})

    return list_roots


def _read_command_line(process: psutil.Process) -> list[str]:
    with suppress(psutil.Error):
        return process.cmdline()
    return []


async def run_rescind(environment: Mapping[str, str], *arguments: str) -> forked.CommandResult:
    """Call a `rescind` command in this process."""
    return await asyncio.to_thread(invoke, app, *arguments, environment=environment)


async def run_rescind_process(environment: Mapping[str, str], *arguments: str) -> forked.CommandResult:
    """Run a command that handles signals or holds the per-user backend until it exits, in the working directory."""
    with TemporaryFile("w+") as out, TemporaryFile("w+") as err:
        with forked.start(
            ["-m", "rescind", *arguments], environment, out=out, err=err, cwd=Path.cwd()
        ) as process:
            code = await asyncio.to_thread(process.wait)
        out.seek(0)
        err.seek(0)
        return forked.CommandResult(code, out.read(), err.read())


@contextmanager
def hold_writes(folder: Path, *, after_effect: bool = False) -> Generator[Callable[[], bool]]:
    """Make the notes server hold writes during the block. Yield a function that returns whether one is being held."""
    names = ("hold-after", "written") if after_effect else ("hold-before", "arrived")
    gate, reached = (folder / name for name in names)
    reached.unlink(missing_ok=True)
    gate.touch()
    try:
        yield reached.exists
    finally:
        gate.unlink()


async def kill_during(
    proxy: Proxy, call: Awaitable[object], folder: Path, *, after_effect: bool = False
) -> str:
    """Kill only the proxy while the notes server holds the call's write, and return the newest change ID."""
    (upstream,) = [child for child in proxy.process.children() if str(folder) in child.cmdline()]
    with hold_writes(folder, after_effect=after_effect) as is_held:
        pending = asyncio.ensure_future(call)
        await wait_until(is_held)
        change = await proxy.fetch_newest_change()
        upstream.suspend()  # it cannot notice that its input was closed
        proxy.process.kill()
        with pytest.raises(MCPError):
            await pending
        await wait_until(lambda: has_exited(upstream))
    return change


async def interrupt_undo(
    environment: Mapping[str, str], folder: Path, *arguments: str
) -> forked.CommandResult:
    """Run `rescind undo`, and press Ctrl-C while the notes server holds its first write."""
    output = folder / "output"
    with output.open("w") as out, hold_writes(folder) as is_held:
        undo = forked.start(["-m", "rescind", "undo", *arguments], environment, out=out)
        await wait_until(is_held)
        os.kill(undo.pid, signal.SIGINT)
        await wait_until(lambda: "Ctrl-C" in output.read_text())
    return forked.CommandResult(await asyncio.to_thread(undo.wait), output.read_text(), "")

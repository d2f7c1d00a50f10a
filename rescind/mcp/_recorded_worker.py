"""Starts a recorded proxy without its client, so that an operator's command finds a worker."""

import asyncio
import os
import re
import tempfile
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import IO, Any, TextIO, cast

import mcp_types as types
from mcp import Client, StdioServerParameters, stdio_client

from rescind import RescindError
from rescind.mcp._records import CHANGE_ID_PATTERN, StartCommand, UpstreamFolder
from rescind.mcp._roots import RootsLog
from rescind.mcp._upstream import describe_error

_START_SECONDS = 90.0
_LOCK_SECONDS = 60.0
_MAX_LOG_CHARS = 1_000
_CLIENT = types.Implementation(name="rescind", version="1")
"""With a name of its own, this process cannot be taken for one of the user's clients."""

_CONNECTION_PREFIXES = ("RESCIND_LEDGER_DSN", "TEMPORAL_")
"""The worker must use the same servers as the command."""


@asynccontextmanager
async def run_recorded_worker(directory: Path, saga_id: str, *, lock: bool) -> AsyncGenerator[None]:
    """Run the proxy that recorded a saga during the block. Do nothing if no proxy with this private folder did.

    Credentials are not recorded, so the proxy gets them from this process's environment. If that gives it another
    configuration, it also gets another upstream ID and task queue, so it cannot touch the saga.

    Args:
        directory: The private folder.
        saga_id: A saga ID or workflow ID. The server gets the roots under which that change was made.
        lock: Make other writes to the upstream wait.

    Raises:
        RescindError: The proxy did not start as it was recorded, or another write did not end.
    """
    match = re.search(r"(?:^|/)mcp/([a-z0-9-]+)/", saga_id)
    folder = match and UpstreamFolder(directory, match[1])
    async with AsyncExitStack() as stack:
        if match and folder and (start := folder.read_start_command()):
            obstacle = _find_obstacle(start)
            if obstacle is None:
                change = re.match(CHANGE_ID_PATTERN, saga_id[match.end() :])
                roots = RootsLog(directory, match[1]).find(change[0] if change else None)
                await stack.enter_async_context(_start_proxy(directory, start, match[1], roots))
            elif not folder.is_in_use():  # an open client's proxy can do the work
                raise RescindError(f"Cannot start the MCP server that made this change: {obstacle}")
            if lock:
                await _acquire_lock(stack, folder, start)
        yield


def _find_obstacle(start: StartCommand) -> str | None:
    if missing := [name for name in start.required if name not in os.environ]:
        return (
            f"these variables are not set: {', '.join(missing)}. They were not recorded, because they look like "
            "credentials. Export them with the values that the client used, and retry."
        )
    if start.needs_cwd and not Path(start.cwd).is_dir():
        return (
            f"its working directory {start.cwd} no longer exists, and the server may depend on it. Restore the "
            "directory, or create it empty if the data is elsewhere, and retry."
        )
    return None


@asynccontextmanager
async def _start_proxy(
    directory: Path, start: StartCommand, upstream_id: str, roots: list[str] | None
) -> AsyncGenerator[None]:
    ready = asyncio.Future[str]()
    done = asyncio.Event()
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        proxy = asyncio.create_task(_run_proxy(_build_parameters(directory, start), roots, log, ready, done))
        try:
            pending: list[asyncio.Future[Any]] = [proxy, ready]
            await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if not ready.done():
                raise _build_start_error(proxy.exception(), start, log)
            if ready.result() != upstream_id:
                raise _build_mismatch_error(start)
            yield
        finally:
            done.set()
            if not ready.done():
                proxy.cancel()
            await asyncio.gather(proxy, return_exceptions=True)


def _build_parameters(directory: Path, start: StartCommand) -> StdioServerParameters:
    recorded = {name: value for name, value in start.env.items() if not name.startswith(_CONNECTION_PREFIXES)}
    env = recorded | {
        name: value
        for name, value in os.environ.items()
        if name.startswith(_CONNECTION_PREFIXES) or name in start.omitted
    }
    env["RESCIND_MCP_DIRECTORY"] = str(directory.absolute())
    cwd = start.cwd if start.needs_cwd or Path(start.cwd).is_dir() else directory
    return StdioServerParameters(command=start.command[0], args=start.command[1:], cwd=cwd, env=env)


async def _run_proxy(
    server: StdioServerParameters,
    roots: list[str] | None,
    log: IO[str],
    ready: asyncio.Future[str],
    done: asyncio.Event,
) -> None:
    """Runs in a task of its own, so that the SDK does not wrap the command's errors in exception groups."""

    async def list_roots(context: object) -> types.ListRootsResult:
        del context
        return types.ListRootsResult.model_validate({"roots": [{"uri": uri} for uri in roots or ()]})

    async with (
        asyncio.timeout(_START_SECONDS) as timeout,
        Client(
            stdio_client(server, errlog=cast("TextIO", log)),
            mode="legacy",
            client_info=_CLIENT,
            list_roots_callback=None if roots is None else list_roots,
        ) as client,
    ):
        # The history is the first thing that needs the worker.
        result = await client.call_tool("rescind_history", {"limit": 1})
        if result.is_error:
            raise RescindError(getattr(result.content[0], "text", ""))
        timeout.reschedule(None)
        ready.set_result(result.structured_content["server"])
        await done.wait()


async def _acquire_lock(stack: AsyncExitStack, folder: UpstreamFolder, start: StartCommand) -> None:
    try:
        async with asyncio.timeout(_LOCK_SECONDS):
            await stack.enter_async_context(folder.open_lock(start.lock).hold())
    except TimeoutError:
        raise RescindError(
            "Another write or undo of this MCP server is still running. Retry later."
        ) from None


def _build_start_error(error: BaseException | None, start: StartCommand, log: IO[str]) -> RescindError:
    log.seek(0)
    reason = log.read()[-_MAX_LOG_CHARS:].strip() or (error and describe_error(error))
    missing = ", ".join(name for name in start.omitted if name not in os.environ)
    hint = (
        f"\nIf it needs any of these credentials, export them in this terminal: {missing}" if missing else ""
    )
    return RescindError(f"Cannot start the MCP server that made this change, in {start.cwd}: {reason}{hint}")


def _build_mismatch_error(start: StartCommand) -> RescindError:
    variables = (
        f", and give {', '.join(start.required)} the values that the client used" if start.required else ""
    )
    return RescindError(
        "The MCP server now starts with another configuration than the one that made this change, so it could reach "
        f"other data. Restore its declaration and directories if they have changed{variables}."
    )

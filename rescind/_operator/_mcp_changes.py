"""Lets the operator commands reach the changes that `rescind mcp` recorded, after its client has closed.

The MCP layer is optional, so it is imported only if the user's folder shows that it has been used.
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Generator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from typing import TYPE_CHECKING, Any

from rescind._core.contract._errors import RescindError
from rescind._core.ledger._discovery import use_local_dev_servers
from rescind._operator._connection import Server
from rescind._operator._errors import ExitCode, Stopped
from rescind.ledger import Ledger, LedgerError
from rescind_dev.settings import CONFIGURED_BY
from rescind_dev.user_directory import get_user_directory, has_backend_data

if TYPE_CHECKING:
    from rescind.mcp._backend import Backend

_held_backends: dict[str, Backend] = {}
"""The per-user backend by its ledger DSN, once a command has started it. It runs until this process has exited."""


def should_use_user_backend() -> bool:
    """Return whether the per-user backend has data, and no other servers are configured or run for this folder."""
    use_local_dev_servers()
    return not any(os.environ.get(name) for name in CONFIGURED_BY) and has_backend_data()


async def start_user_backend() -> Backend:
    """Return the per-user backend, starting it if necessary. Raise `Stopped` if it does not start."""
    if not _held_backends:
        with stop_on_mcp_error():
            from rescind.mcp._backend import hold_user_backend  # noqa: PLC0415  (an optional layer)

            backend = await hold_user_backend()
        _held_backends[backend.ledger_dsn] = backend
    return next(iter(_held_backends.values()))


async def connect_to_user_backend() -> Server:
    """Connect to the per-user backend, starting it if necessary. Raise `Stopped` if that fails."""
    backend = await start_user_backend()
    with stop_on_mcp_error():
        return Server(
            await backend.connect(), f"{backend.address}, the MCP backend", None, backend.ledger_dsn
        )


def build_ledger_options(dsn: str) -> dict[str, Any]:
    """Return the per-user backend's encryption options if `dsn` is its ledger, and otherwise none."""
    backend = _held_backends.get(dsn)
    return backend.build_ledger_options() if backend else {}


def list_change_workflow_ids(change_id: str) -> list[str]:
    """Return the workflow IDs that a change ID from a chat can stand for, one for each recorded upstream."""
    return [f"mcp/{upstream}/{change_id}" for upstream in _list_upstreams()]


def is_mcp_change(saga_id: str) -> bool:
    """Return whether a saga is a change of a recorded upstream."""
    return any(f"mcp/{upstream}/" in saga_id for upstream in _list_upstreams())


async def describe_mcp_changes(ledger: Ledger, saga_ids: Iterable[str]) -> dict[str, tuple[str, list[str]]]:
    """Return the tool and the recorded paths of those sagas that are changes of a recorded upstream."""
    described = dict[str, tuple[str, list[str]]]()
    for saga_id in filter(is_mcp_change, saga_ids):
        from rescind.mcp._resources import get_tool_name, list_paths, read_resources  # noqa: PLC0415  (an optional layer)

        with suppress(LedgerError):  # a list needs no keys
            if (view := await ledger.show(saga_id)) and view.effects:
                effect = view.effects[-1]
                described[saga_id] = get_tool_name(effect), list_paths(read_resources(effect))
    return described


@asynccontextmanager
async def run_upstream_worker(saga_id: str, *, lock: bool) -> AsyncGenerator[None]:
    """Run a worker during the block if the saga is a change of a recorded upstream.

    With `lock`, other writes to the upstream wait. Raises `Stopped` if the worker does not start.
    """
    async with AsyncExitStack() as stack:
        if is_mcp_change(saga_id):
            with stop_on_mcp_error():
                from rescind.mcp._recorded_worker import run_recorded_worker  # noqa: PLC0415  (an optional layer)

                await stack.enter_async_context(run_recorded_worker(get_user_directory(), saga_id, lock=lock))
        yield


def _list_upstreams() -> list[str]:
    with suppress(OSError):
        return sorted(path.name for path in (get_user_directory() / "upstreams").iterdir())
    return []


@contextmanager
def stop_on_mcp_error() -> Generator[None]:
    """Raise `Stopped` if the MCP layer is not installed or fails before anything was changed."""
    try:
        yield
    except ImportError as error:
        raise Stopped(
            f"Cannot use the MCP history in {get_user_directory()}: {error}. Nothing was changed. Use the `rescind` "
            "command of the installation that has the `mcp` extra.",
            ExitCode.UNREACHABLE,
        ) from None
    except RescindError as error:
        raise Stopped(f"{error}\nNothing was changed.", ExitCode.UNREACHABLE) from None

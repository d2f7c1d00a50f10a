"""Calls a command line, such as `rescind` or starter.py, in the test's process.

Use a process (see `forked`) only if it is the subject: its start, its exit, or a signal.
"""

import asyncio
import functools
import io
import sys
import threading
from collections.abc import Generator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

import pytest
import typer

from embedded.environment import only
from rescind.cli import Stopped
from tests.support.forked import CommandResult

LONG_DEADLINES = {
    "rescind._core.alerts._facts._TIMEOUT_SECONDS": 60,
    "rescind._core.temporal_reads._namespace._RPC_TIMEOUT": timedelta(seconds=60),
    "rescind._operator._pollers._POLLER_RECHECKS": 120,
    "rescind._operator._connection.CONNECT_TIMEOUT_SECONDS": 60,
    "rescind._operator._connection.RPC_TIMEOUT": timedelta(seconds=60),
    "rescind.cli._start.RPC_TIMEOUT": timedelta(seconds=60),
    "rescind.cli._watch._LEDGER_TIMEOUT_SECONDS": 60,
    "rescind.cli._watch.PICKUP_TIMEOUT_SECONDS": 60,
}
"""Deadlines of a few seconds, after which a command gives up, or it or an alert omits a detail."""

_STREAMS = ("stdin", "stdout", "stderr")
_streams: ContextVar[Mapping[str, io.TextIOWrapper]] = ContextVar("streams")
_build_command = functools.cache(typer.main.get_command)


@pytest.fixture(autouse=True)
def long_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a busy machine from reaching `LONG_DEADLINES`. Import it into the folder's conftest.py."""
    for name, value in LONG_DEADLINES.items():
        monkeypatch.setattr(name, value)


@pytest.fixture
def no_wait_for_worker(long_deadlines: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a command report at once that its task queue has no worker."""
    monkeypatch.setattr("rescind._operator._pollers._POLLER_RECHECKS", 0)


def invoke(
    app: typer.Typer,
    *words: str,
    environment: Mapping[str, str] | None = None,
    stdin: str = "",
    is_terminal: bool = False,
    has_screen: bool = False,
) -> CommandResult:
    """Run a command to its end. An unexpected exception is raised, not turned into an exit code.

    Args:
        app: The command line.
        words: The arguments.
        environment: Replaces the environment of the whole process during the call. Concurrent calls must omit it.
        stdin: The standard input.
        is_terminal: Whether the standard input is a terminal, on which a command asks for confirmation.
        has_screen: Whether the standard output is a terminal.
    """
    keyboard, screen = (_Terminal if flag else io.BytesIO for flag in (is_terminal, has_screen))
    buffers = [keyboard(stdin.encode()), screen(), io.BytesIO()]
    streams = [io.TextIOWrapper(each, "utf-8", "replace", write_through=True) for each in buffers]
    code: Future[int] = Future()

    def run() -> None:
        _streams.set(dict(zip(_STREAMS, streams, strict=True)))
        try:
            _build_command(app).main(words, prog_name="rescind")
        except SystemExit as ended:
            code.set_result(ended.code)
        except Stopped as stopped:
            typer.echo(str(stopped), err=True)
            code.set_result(stopped.code)
        except BaseException as error:  # noqa: BLE001  (the caller raises it)
            code.set_exception(error)

    with nullcontext() if environment is None else only(environment), _route_streams():
        threading.Thread(target=run, daemon=True).start()  # a command runs its own event loop
        return CommandResult(code.result(), buffers[1].getvalue().decode(), buffers[2].getvalue().decode())


async def invoke_async(app: typer.Typer, *words: str) -> CommandResult:
    """Like `invoke`, for a test whose event loop runs the worker."""
    return await asyncio.to_thread(invoke, app, *words)


@contextmanager
def point_at(address: str, namespace: str, dsn: str) -> Generator[None]:
    """Make commands use this namespace and ledger, and a wide terminal, inside the block."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TEMPORAL_ADDRESS", address)
        patch.setenv("TEMPORAL_NAMESPACE", namespace)
        patch.setenv("RESCIND_LEDGER_DSN", dsn)
        patch.setenv("COLUMNS", "200")
        yield


class _Terminal(io.BytesIO):
    def isatty(self) -> bool:
        return True


class _RoutedStream:
    """A standard stream that gives each running command its own."""

    def __init__(self, name: str) -> None:
        self._name, self.original = name, getattr(sys, name)

    def __getattr__(self, attribute: str) -> Any:
        return getattr(_streams.get({}).get(self._name, self.original), attribute)


_routing_lock = threading.Lock()
_running: list[None] = []


@contextmanager
def _route_streams() -> Generator[None]:
    """Route the standard streams for as long as any command runs."""
    with _routing_lock:
        # A failed test can leave a command running, and pytest replaces the streams before the next test.
        for name in _STREAMS:
            if not isinstance(getattr(sys, name), _RoutedStream):
                setattr(sys, name, _RoutedStream(name))
        _running.append(None)
    try:
        yield
    finally:
        with _routing_lock:
            _running.pop()
            for name in () if _running else _STREAMS:
                if isinstance(stream := getattr(sys, name), _RoutedStream):
                    setattr(sys, name, stream.original)

"""The per-user backend starts on demand and once, recovers from kills, and stops when unused."""

# ruff: noqa: ASYNC220, ASYNC240  (tests may block their event loop)

import asyncio
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import psutil
import pytest

from rescind.mcp._backend import (
    Backend,
    BackendUnavailableError,
    describe_startup,
    ensure_private_directory,
    open_backend,
)
from tests.rescind.mcp.backend.notes import run_worker, write_note
from tests.rescind.mcp.backend.support import (
    find_backend_processes,
    is_backend_running,
    kill_backend,
    stop_backend,
    wait_until,
)

USER = """
import asyncio, sys
from rescind.mcp._backend import open_backend

async def main():
    async with open_backend() as backend:
        await backend.connect()
        print(backend.address, flush=True)
        await asyncio.Future()

asyncio.run(main())
"""


def count_starts(directory: Path) -> int:
    return (directory / "backend" / "log" / "backend.log").read_text().count("Ready;")


async def count_sagas(backend: Backend) -> int:
    async with backend.open_ledger() as ledger:
        return len(await ledger.sagas("", 100))


async def get_failure() -> str:
    with pytest.raises(BackendUnavailableError) as raised:
        async with open_backend():
            pass
    return str(raised.value)


@pytest.mark.release
async def test_several_users_that_start_together_and_are_killed(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They share one backend, which outlives their process groups and stops after its last user has left."""
    monkeypatch.setenv("RESCIND_MCP_IDLE_TIMEOUT", "1s")
    with ExitStack() as stack:
        command = [sys.executable, "-c", USER]
        users = [
            stack.enter_context(
                subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
            )
            for _ in range(3)
        ]
        for user in users:
            stack.callback(user.kill)
        addresses = {user.stdout.readline() for user in users if user.stdout}
        processes = find_backend_processes(directory)[:3]
        async with open_backend() as backend:
            assert addresses == {f"{backend.address}\n"}
            for user in users:
                assert psutil.Process(user.pid).children(recursive=True) == []
                os.killpg(user.pid, signal.SIGKILL)
                assert user.communicate()[0] == ""
            await asyncio.sleep(1.5)  # the idle timeout must not apply while a user remains
            assert await count_sagas(backend) == 0
            assert count_starts(directory) == 1
    await wait_until(lambda: not is_backend_running(directory))
    assert [process for process in processes[1:] if process.is_running()] == []


@pytest.mark.release
async def test_backend_recovers_from_kills_without_data_loss(directory: Path, tmp_path: Path) -> None:
    """A user's worker continues after a server or the backend process is killed. A reboot loses no data."""
    (directory / "backend").mkdir(parents=True, mode=0o700)
    directory.chmod(0o700)
    for leftover in ("temporal.db", "password"):  # of a first start that was killed
        (directory / "backend" / leftover).touch()
    async with open_backend() as backend, run_worker(backend) as client:
        await write_note(client, tmp_path / "before")
        next(each for each in find_backend_processes(directory) if each.name() == "temporal").kill()
        await wait_until(lambda: count_starts(directory) == 2)  # without any call
        find_backend_processes(directory)[0].kill()  # its servers are left over
        await wait_until(lambda: count_starts(directory) == 3)
        await backend.ensure_running()
        await write_note(client, tmp_path / "after")
    kill_backend(directory)
    await wait_until(lambda: not is_backend_running(directory))
    # As after a reboot: the recorded PID and port belong to other programs now.
    pid_file = directory / "backend" / "postgres" / "postmaster.pid"
    pid_file.write_text(f"{os.getpid()}\n{pid_file.read_text().partition(chr(10))[2]}")
    with closing(socket.create_server(("127.0.0.1", int(backend.address.partition(":")[2])))):
        async with open_backend() as restarted:
            assert restarted.address != backend.address
            assert await count_sagas(restarted) == 2
            with pytest.raises(BackendUnavailableError):
                await backend.ensure_running()
    stop_backend(directory)
    for name in ("keys", "temporal.db"):
        (directory / "backend" / name).rename(tmp_path / name)
        assert name in await get_failure()
        assert not (directory / "backend" / name).exists()
        (tmp_path / name).rename(directory / "backend" / name)


@pytest.mark.release
async def test_hanging_download_failure_reaches_all_waiters_and_can_retry(
    directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """The event loop keeps running, every waiting user gets the reason, and the next attempt starts afresh."""
    requested, respond = asyncio.Event(), asyncio.Event()

    async def serve_nothing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            requested.set()
            await respond.wait()
            writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    async with await asyncio.start_server(serve_nothing, "127.0.0.1", 0) as mirror:
        monkeypatch.setenv(
            "RESCIND_CONDA_MIRROR", f"http://127.0.0.1:{mirror.sockets[0].getsockname()[1]}/mirror"
        )
        monkeypatch.setenv("RESCIND_TEMPORAL_BIN", "conda-forge")
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        impatient = asyncio.create_task(get_failure())
        await requested.wait()
        impatient.cancel()
        waiting = asyncio.gather(get_failure(), get_failure())
        assert "first time" in describe_startup()
        respond.set()
        first, second = await waiting
    assert first == second
    assert "Cannot install the Temporal CLI" in first
    monkeypatch.setenv("RESCIND_TEMPORAL_BIN", str(tmp_path / "missing"))
    assert str(tmp_path / "missing") in await get_failure()
    assert capfd.readouterr().out == ""


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("TEMPORAL_ADDRESS", "127.0.0.1:1", "not RESCIND_LEDGER_DSN"),
        ("RESCIND_LEDGER_DSN", "postgresql://127.0.0.1:1/ledger", "not TEMPORAL_ADDRESS"),
        ("TEMPORAL_PROFILE", "missing", "TEMPORAL_PROFILE"),
        ("RESCIND_MCP_RETENTION", "30", "RESCIND_MCP_RETENTION"),
        ("RESCIND_MCP_RETENTION", "0d", "RESCIND_MCP_RETENTION"),
        ("RESCIND_MCP_IDLE_TIMEOUT", "-1s", "RESCIND_MCP_IDLE_TIMEOUT"),
        ("RESCIND_MCP_DIRECTORY", "relative", "RESCIND_MCP_DIRECTORY"),
    ],
)
async def test_invalid_environment_names_variable_and_starts_nothing(
    directory: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: str, expected: str
) -> None:
    """The error names the variable to fix, and nothing is started."""
    monkeypatch.setenv("HOME", str(directory.parent))  # no Temporal profile
    monkeypatch.setenv(name, value)
    assert expected in await get_failure()
    assert not (directory / "backend" / "log").exists()


def test_existing_folder_is_made_private_or_rejected_if_writable(directory: Path) -> None:
    """It is closed to other users, unless they could already have put files there."""
    directory.mkdir()
    (directory / "file").touch()
    directory.chmod(0o755)
    assert stat.S_IMODE(ensure_private_directory().stat().st_mode) == 0o700
    directory.chmod(0o777)
    with pytest.raises(BackendUnavailableError):
        ensure_private_directory()
    shutil.rmtree(directory)
    directory.touch()
    with pytest.raises(BackendUnavailableError):
        ensure_private_directory()
    directory.unlink()

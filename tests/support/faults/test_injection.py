"""Each injector really injects: the planned call takes effect but fails, and the next call is served."""

import asyncio
import os
import subprocess
from pathlib import Path

import httpx
import psycopg
import pytest

from rescind.tools.files import WriteFile, write_file
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import make_call
from tests.rescind.tools.postgres_fixtures import database, run, server
from tests.rescind.tools.webhook import webhook
from tests.support.faults import Fault
from tests.support.faults.files import FileFaults
from tests.support.faults.git import GitFaults
from tests.support.faults.http_proxy import HttpFaults
from tests.support.faults.postgres import PostgresFaults
from tests.support.faults.providers import CHAT

__all__ = ["database", "server"]

pytestmark = pytest.mark.release


async def test_http_proxy_drops_the_planned_response() -> None:
    async with (
        webhook() as hook,
        HttpFaults(f"http://127.0.0.1:{hook.port}", CHAT) as faults,
        httpx.AsyncClient(trust_env=False, timeout=60) as client,
    ):
        await faults.plan("post", [Fault.DROP_AFTER])
        with pytest.raises(httpx.TransportError):
            await client.post(faults.url, json="lost")
        assert (await client.post(faults.url, json="served")).text == "ok"
    assert hook.bodies == ["lost", "served"]


async def test_git_server_drops_the_planned_response(tmp_path: Path) -> None:
    async def git(*words: str) -> subprocess.CompletedProcess[str]:
        command = ["git", "-C", str(tmp_path), "-c", "user.name=a", "-c", "user.email=a@b", *words]
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        return await asyncio.to_thread(
            subprocess.run, command, env=environment, capture_output=True, text=True
        )

    await git("init", "--bare", "remote.git")
    await git("init")
    await git("commit", "--allow-empty", "--message=one")
    async with GitFaults(tmp_path / "remote.git") as faults:
        await faults.plan("create", [Fault.DROP_AFTER])
        assert (await git("push", faults.url, "HEAD:refs/heads/lost")).returncode != 0
        assert (await git("push", faults.url, "HEAD:refs/heads/served")).returncode == 0
    assert (await git("ls-remote", "remote.git")).stdout.split()[1::2] == [
        "refs/heads/lost",
        "refs/heads/served",
    ]


async def test_postgres_proxy_drops_the_planned_response(database: str) -> None:
    async with PostgresFaults(database, {"create": "create table"}) as faults:
        await faults.plan("create", [Fault.DROP_AFTER])
        with pytest.raises(psycopg.OperationalError):
            await asyncio.to_thread(run, faults.through(database), "CREATE TABLE lost ()")
        await asyncio.to_thread(run, faults.through(database), "CREATE TABLE served ()")
    assert run(database, "SELECT count(*) FROM pg_tables WHERE tablename IN ('lost', 'served')") == [(2,)]


async def test_disk_fails_the_planned_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESCIND_FILE_ROOTS", f'{{"app": "{tmp_path}"}}')
    failed, served = (
        make_call(WriteFile(folder="app", path=name, text="x")) for name in ("failed", "served")
    )
    with FileFaults(stands=0) as disk:
        await disk.plan(failed.key, [Fault.ERROR_AFTER])
        with pytest.raises(OSError, match="as planned"):
            await AttemptRunner().run(write_file, failed)
        await AttemptRunner().run(write_file, served)
    assert [(tmp_path / name).read_text() for name in ("failed", "served")] == ["x", "x"]

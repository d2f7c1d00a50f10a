"""The planned call takes effect but fails, and the next is served. The tools' tests show this for git and HTTP."""

import asyncio
from pathlib import Path

import psycopg
import pytest

from rescind.tools.files import WriteFile, write_file
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.fake_providers import make_call
from tests.rescind.tools.postgres_fixtures import database, run, server
from tests.support.faults import Fault
from tests.support.faults.files import FileFaults
from tests.support.faults.postgres import PostgresFaults

__all__ = ["database", "server"]

pytestmark = pytest.mark.release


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

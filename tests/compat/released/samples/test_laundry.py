"""The current code reads and continues what release 0.12.0 added: old values, background last looks and lost undos."""

import json
from pathlib import Path

import pytest

from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.ferry import read_log
from tests.compat.released.samples.record_laundry import LaundrySession
from tests.rescind.ledger.postgres import Server
from tests.support.commands import long_deadlines

__all__ = ["long_deadlines"]

pytestmark = pytest.mark.parametrize("release", list_releases("laundry_ledger.sql.gz"))


@pytest.mark.ci
async def test_steps_read_as_in_the_release(release: str, restore: Restore) -> None:
    dsn = restore("laundry")["RESCIND_LEDGER_DSN"]
    released = json.loads(read_compressed(FOLDER / release / "laundry_views.json.gz"))
    assert find_breaks(released, await read_ledger(dsn)) == []
    async with Ledger(dsn, connections=1) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (len(released["sagas"]), [])


@pytest.mark.release
async def test_open_work_of_a_released_worker_ends_as_in_the_release(
    release: str, server: Server, tmp_path: Path
) -> None:
    with own_temporal() as address:
        session = await LaundrySession.create(server, address, tmp_path)
        async with session.run_worker(FOLDER / f"rescind-{release}.zip"):
            await session.leave_open_work()
        async with session.run_worker():
            await session.finish_open_work()
    assert session.read_logs() == load_snapshot(f"{release}/laundry_logs.json")
    assert set(read_log("alerts", tmp_path)) == {"lost", "late", "undeclared"}
    assert find_breaks(load_snapshot(f"{release}/laundry_commands.json"), session.commands) == []

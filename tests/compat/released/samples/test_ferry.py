"""The current code reads and continues what release 0.6.0 added: pivots, kept locks and unanswered undos."""

import json
from pathlib import Path

import pytest

from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.record_ferry import FerrySession
from tests.rescind.ledger.postgres import Server
from tests.support.commands import long_deadlines

__all__ = ["long_deadlines"]

pytestmark = [pytest.mark.ci, pytest.mark.parametrize("release", list_releases("ferry_ledger.sql.gz"))]


async def list_lock_holders(dsn: str) -> set[str]:
    """Verify the ledger, and return the IDs of the workflows that hold a lock."""
    async with Ledger(dsn, connections=1) as ledger:
        assert (await ledger.verify()).differences == []
        return {lock.saga.split("/")[1] for lock in await ledger.locks()}


async def test_sagas_and_their_locks_read_as_in_the_release(release: str, restore: Restore) -> None:
    dsn = restore("ferry")["RESCIND_LEDGER_DSN"]
    released = json.loads(read_compressed(FOLDER / release / "ferry_views.json.gz"))
    assert find_breaks(released, await read_ledger(dsn)) == []
    assert await list_lock_holders(dsn) == {"unfinished", "final", "keyed"}


@pytest.mark.release
async def test_open_work_of_a_released_worker_goes_forward(
    release: str, server: Server, tmp_path: Path
) -> None:
    """The provider gets the same writes as when the release itself ended these sagas."""
    with own_temporal() as address:
        session = await FerrySession.create(server, address, tmp_path)
        async with session.run_worker(FOLDER / f"rescind-{release}.zip"):
            await session.leave_open_work("ended-")
        async with session.run_worker():
            await session.finish_open_work("ended-")
    logs = json.loads((FOLDER / release / "ferry_logs.json").read_text())
    assert session.read_logs() == {name: log for name, log in logs.items() if name.startswith("ended-")}
    assert find_breaks(load_snapshot(f"{release}/ferry_commands.json"), session.commands) == []
    assert await list_lock_holders(session.environment["RESCIND_LEDGER_DSN"]) == set()

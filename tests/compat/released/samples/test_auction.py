"""The current code reads and continues what release 0.7.0 added: pending steps, holds, keyed pivots and resumes."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.record_auction import HOLD_COMMAND, AuctionSession
from tests.compat.released.samples.test_pantry import end_expired_hold
from tests.rescind.ledger.postgres import Server
from tests.support.commands import long_deadlines

__all__ = ["long_deadlines"]

pytestmark = [pytest.mark.ci, pytest.mark.parametrize("release", list_releases("auction_ledger.sql.gz"))]


async def test_pending_held_and_resumed_steps_read_as_in_the_release(release: str, restore: Restore) -> None:
    dsn = restore("auction")["RESCIND_LEDGER_DSN"]
    views = read_compressed(FOLDER / release / "auction_views.json.gz")
    released = json.loads(views, object_hook=end_expired_hold)
    assert find_breaks(released, await read_ledger(dsn)) == []
    async with Ledger(dsn, connections=1) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (len(released["sagas"]), [])


@pytest.mark.release
async def test_waiting_and_stopped_sagas_of_a_released_worker_end_as_in_the_release(
    release: str, server: Server, tmp_path: Path
) -> None:
    with own_temporal() as address:
        session = await AuctionSession.create(server, address, tmp_path)
        archive = FOLDER / f"rescind-{release}.zip"
        async with session.run_worker(archive):
            await session.leave_open_work("ended-")
            # The current commands need the current ledger, which does not serve every released worker.
            hold = [sys.executable, "-m", "rescind", *HOLD_COMMAND.format("ended-").split()]
            environment = os.environ | session.environment | {"PYTHONPATH": str(archive)}
            await asyncio.to_thread(subprocess.run, hold, env=environment, cwd=tmp_path, check=True)
        async with session.run_worker():
            await session.finish_open_work("ended-")
    logs = json.loads((FOLDER / release / "auction_logs.json").read_text())
    assert session.read_logs() == {name: log for name, log in logs.items() if name.startswith("ended-")}
    commands = load_snapshot(f"{release}/auction_commands.json")
    del commands[HOLD_COMMAND.format("")]
    assert find_breaks(commands, session.commands) == []
    async with Ledger(session.environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        assert ((await ledger.verify()).differences, await ledger.gates()) == ([], [])

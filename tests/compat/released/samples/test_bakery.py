"""The current code reads and continues what release 0.11.0 added: completions by hand and unchecked upserts."""

import json
from pathlib import Path

import psycopg
import pytest

from rescind._core.ledger._facts import FACTS
from rescind.ledger import Ledger
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.ferry import read_log
from tests.compat.released.samples.record_bakery import BakerySession
from tests.rescind.ledger.postgres import Server
from tests.support.commands import long_deadlines

__all__ = ["long_deadlines"]

pytestmark = pytest.mark.parametrize("release", list_releases("bakery_ledger.sql.gz"))


@pytest.mark.ci
async def test_steps_and_their_facts_read_as_in_the_release(release: str, restore: Restore) -> None:
    environment = restore("bakery")
    dsn = environment["RESCIND_LEDGER_DSN"]
    released = json.loads(read_compressed(FOLDER / release / "bakery_views.json.gz"))
    assert find_breaks(released, await read_ledger(dsn)) == []
    async with Ledger(dsn, connections=1) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (len(released["sagas"]), [])
    with psycopg.connect(environment["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
        stored = {
            name for (name,) in connection.execute("select jsonb_object_keys(facts) from rescind.effect")
        }
    assert {"is_completed", "ran_to_end", "was_absent"} <= stored & FACTS.keys()


@pytest.mark.release
async def test_open_sagas_of_a_released_worker_end_as_in_the_release(
    release: str, server: Server, tmp_path: Path
) -> None:
    """But the label that may have existed is now left to an operator, where the release removed it and alerted."""
    with own_temporal() as address:
        session = await BakerySession.create(server, address, tmp_path)
        async with session.run_worker(FOLDER / f"rescind-{release}.zip"):
            await session.leave_open_work()
        async with session.run_worker():
            await session.finish_open_work()
    assert session.read_logs() == load_snapshot(f"{release}/bakery_logs.json") | {"unchecked": "put"}
    assert set(read_log("alerts", tmp_path)) == {"completed", "unchecked"}
    commands = load_snapshot(f"{release}/bakery_commands.json")
    del commands["show unchecked"]
    assert find_breaks(commands, session.commands) == []

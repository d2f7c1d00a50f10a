"""The current code reads and continues what release 0.10.0 added: last looks, found IDs and reviewed replans."""

import base64
import json
from pathlib import Path

import psycopg
import pytest

from rescind._core.ledger._facts import FACTS
from rescind.ledger import Ledger
from rescind.plans._payloads import VALIDATE_REPLAN, ValidateReplanInput
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.record_garage import GarageSession
from tests.compat.released.samples.test_histories import load_histories
from tests.rescind.ledger.postgres import Server
from tests.support.commands import long_deadlines

__all__ = ["long_deadlines"]

pytestmark = pytest.mark.parametrize("release", list_releases("garage_ledger.sql.gz"))


def test_progress_of_a_reviewed_replan_loses_no_field(release: str) -> None:
    events = load_histories(release, "garage")["0-rescind.ExecutePlan"]["events"]
    calls = filter(None, (event.get("activityTaskScheduledEventAttributes") for event in events))
    (call,) = (call for call in calls if call["activityType"]["name"] == VALIDATE_REPLAN.name)
    stored = json.loads(base64.b64decode(call["input"]["payloads"][0]["data"]))
    params = ValidateReplanInput.model_validate(stored)
    assert params.stand.is_reviewed
    assert params.stand.told_repeats
    assert params.model_dump(mode="json", exclude_unset=True) == stored


@pytest.mark.ci
async def test_steps_and_their_facts_read_as_in_the_release(release: str, restore: Restore) -> None:
    environment = restore("garage")
    dsn = environment["RESCIND_LEDGER_DSN"]
    released = json.loads(read_compressed(FOLDER / release / "garage_views.json.gz"))
    assert find_breaks(released, await read_ledger(dsn)) == []
    async with Ledger(dsn, connections=1) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (len(released["sagas"]), [])
    with psycopg.connect(environment["RESCIND_LEDGER_ADMIN_DSN"]) as connection:
        stored = {
            name for (name,) in connection.execute("select jsonb_object_keys(facts) from rescind.effect")
        }
    assert {"compensated_turn", "found_id", "returned_at", "was_stuck"} <= stored & FACTS.keys()


@pytest.mark.release
async def test_last_looks_and_the_replan_of_a_released_worker_end_as_in_the_release(
    release: str, server: Server, tmp_path: Path
) -> None:
    with own_temporal() as address:
        session = await GarageSession.create(server, address, tmp_path)
        async with session.run_worker(FOLDER / f"rescind-{release}.zip"):
            await session.leave_open_work()
        async with session.run_worker():
            await session.finish_open_work()
    logs = load_snapshot(f"{release}/garage_logs.json")
    del logs["still-stuck"]
    assert session.read_logs() == logs
    assert find_breaks(load_snapshot(f"{release}/garage_commands.json"), session.commands) == []
    async with Ledger(session.environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        assert (await ledger.verify()).differences == []
        assert (await ledger.desk(), await ledger.locks()) == ([], [])

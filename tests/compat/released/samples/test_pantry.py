"""The current code reads what release 0.5.0 added to the stored data, and undoes steps under that release's markers."""

import json
import uuid
from datetime import UTC, datetime
from typing import Any

import psycopg
import pytest

from rescind.cli._app import app
from rescind.ledger import Ledger, verify_export
from rescind.sql._table import DEFAULT_TABLE, NAME_SYSTEM
from rescind.testing import own_temporal
from tests.compat.released.compare import FOLDER, find_breaks, list_releases, load_snapshot
from tests.compat.released.samples import TEST_KEYS, read_compressed, read_ledger
from tests.compat.released.samples.conftest import Restore
from tests.compat.released.samples.pantry import run_pantry
from tests.compat.released.samples.record_pantry import PantrySession
from tests.rescind.ledger.postgres import Server
from tests.support.commands import invoke_async, long_deadlines, point_at

__all__ = ["long_deadlines"]

pytestmark = [pytest.mark.ci, pytest.mark.parametrize("release", list_releases("pantry_ledger.sql.gz"))]


def end_expired_hold(entry: dict[str, Any]) -> dict[str, Any]:
    """A hold lasts for at most a week. A step's view omits it afterwards, but the facts in its journal keep it."""
    hold = entry.get("hold") if "key" in entry else None
    if hold and datetime.fromisoformat(hold["until"]) < datetime.now(UTC):
        is_flagged = hold.get("is_forward") and "has_expired_hold" in entry
        return entry | {"hold": None} | ({"has_expired_hold": True} if is_flagged else {})
    return entry


async def test_holds_and_corrected_decisions_read_as_in_the_release(release: str, restore: Restore) -> None:
    dsn = restore("pantry")["RESCIND_LEDGER_DSN"]
    views = read_compressed(FOLDER / release / "pantry_views.json.gz")
    released = json.loads(views, object_hook=end_expired_hold)
    assert find_breaks(released, await read_ledger(dsn)) == []
    async with Ledger(dsn, connections=1, keys=TEST_KEYS) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (len(released["sagas"]), [])


def test_export_with_packed_origins_verifies_without_keys(release: str) -> None:
    lines = read_compressed(FOLDER / release / "pantry_export.jsonl.gz").splitlines(keepends=True)
    assert json.loads(lines[0])["format"] == 1
    assert any(b'"packed"' in line for line in lines)
    verified = verify_export(lines)
    assert (verified.sagas, verified.differences) == (len(lines) - 2, [])  # header and trailer


@pytest.mark.release
async def test_undo_uses_the_recorded_markers_and_notices_the_purged_one(
    release: str, restore: Restore, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A restored database is another system, so the worker is told that it has moved."""
    dsn, database = restore("pantry")["RESCIND_LEDGER_DSN"], server.create_database(uuid.uuid4().hex)
    with psycopg.connect(database) as db:
        db.execute(read_compressed(FOLDER / release / "pantry_database.sql.gz"))

    def query(statement: str) -> list[tuple[Any, ...]]:
        with psycopg.connect(database) as db:
            return db.execute(statement).fetchall()

    ((system,),) = query(NAME_SYSTEM.format(table=DEFAULT_TABLE))
    monkeypatch.setenv("RESCIND_KEYS", TEST_KEYS)
    with own_temporal() as address, point_at(address, "default", dsn):
        async with Ledger(dsn, keys=TEST_KEYS) as ledger:
            sagas = {saga.id.split("/")[1]: saga.id for saga in await ledger.sagas("", 100)}
            moved = {(await ledger.show(sagas["committed"])).effects[0].origin["system"]: system}
            async with run_pantry(address, dsn, database, keys=TEST_KEYS, moved_systems=moved):
                # The second saga's equal call does not hold back the first one's undo, because debits add up.
                for name, code in ("committed", 0), ("encrypted", 0), ("first", 0), ("purged", 3):
                    result = await invoke_async(app, "undo", sagas[name], "--yes")
                    assert result.code == code, (name, result)
            assert (await ledger.verify()).differences == []
    assert dict(query("select * from jars where taken <> 0")) == {"shared": 1, "purged": 1}
    assert query("select meal from labels except select meal from frozen") == []
    refunds = dict(query("select * from payments"))
    assert (refunds["payment for committed"], refunds["payment for encrypted"]) == (1, 1)


@pytest.mark.release
async def test_decisions_print_the_same_json_fields(release: str, server: Server) -> None:
    with own_temporal() as address:
        session = PantrySession(server, uuid.uuid4().hex, address)
        await session.run_decisions()
    released = load_snapshot(f"{release}/pantry_commands.json")
    if release in ("0.5.0", "0.6.0", "0.7.0"):
        # Those releases disputed every manual undo of a database step, because its marker stays.
        resolve = released["resolve disputed add_label#1 --note removed --who anna"]
        resolve["exit code"] = 0
        resolve["fields"][".disagreement: NoneType"] = resolve["fields"].pop(".disagreement: str")
    assert find_breaks(released, session.commands) == []

"""What another session commits while a migration runs is not the migration's change."""

import asyncio

import pytest

from rescind import Grade
from rescind.evidence import Refused
from rescind.tools.postgres.migration import migrate, migrate_back
from tests.rescind.tools.postgres_fixtures import GATE, closed_gate, run, wait_for_sessions
from tests.rescind.tools.test_postgres_migration import call, receipt

THEIRS = """
CREATE SCHEMA other; CREATE TYPE other.mood AS ENUM ('new'); CREATE DOMAIN other.size int;
CREATE TABLE other.things (id serial, note text); COMMENT ON TABLE other.things IS 'old';
CREATE VIEW other.ids AS SELECT id FROM other.things
"""
CHANGES = [
    "ALTER TABLE other.things DROP note",
    "ALTER TABLE other.things RENAME TO items",
    "ALTER SCHEMA other RENAME TO another",
    "COMMENT ON TABLE other.things IS NULL",
    "ALTER TYPE other.mood RENAME VALUE 'new' TO 'old'",
    "ALTER DOMAIN other.size ADD CHECK (VALUE > 0)",
]
"""Each changes a definition without leaving a new version of that object's catalog row."""


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("moment", ["up", "trial", "undo"])
async def test_change_in_another_schema_neither_refuses_nor_conflicts(database, change, moment):
    async def interleave(work):
        with closed_gate(database):
            running = asyncio.create_task(work)
            await wait_for_sessions(database, "PgSleep")
            await asyncio.to_thread(run, database, change)
        return await running

    run(database, THEIRS)
    up = f"CREATE TABLE bills (id int); {GATE if moment == 'up' else ''}"
    made = call(up, f"DROP TABLE bills; {GATE}", restores="exact")
    result = await (migrate(made) if moment == "undo" else interleave(migrate(made)))
    assert all("public.bills" in name for name in result.changes)
    undo = migrate_back(receipt(made, result))
    assert (await (interleave(undo) if moment == "undo" else undo)).grade is Grade.EXACT
    assert run(database, "SELECT to_regclass('bills')") == [(None,)]


@pytest.mark.parametrize("change", CHANGES)
async def test_same_change_by_the_migration_must_be_restored(database, change):
    run(database, THEIRS)
    with pytest.raises(Refused, match=r"does not restore exactly: .*other\."):
        await migrate(call(f"CREATE TABLE bills (id int); {change}", "DROP TABLE bills", restores="exact"))


async def test_script_runs_once_if_its_changes_can_be_traced(database):
    """A second run could exceed the timeout of a long migration. An advisory lock outlives the first run's rollback."""
    run(database, THEIRS)
    once = "DO $$ BEGIN ASSERT NOT pg_advisory_unlock(77); PERFORM pg_advisory_lock(77); END $$"
    up, down = "ALTER TABLE other.things RENAME TO items", "ALTER TABLE other.items RENAME TO things"
    assert "the view other.ids" in (await migrate(call(f"{once}; {up}", down, restores="exact"))).changes

"""The undo of a PostgreSQL step runs in the step's database, with the checks and the session that its trial had."""

import json
import subprocess
from uuid import uuid4

import pytest
from psycopg.conninfo import make_conninfo

from rescind import Call, Grade, Receipt
from rescind.evidence import Conflict, Refused
from rescind.tools.postgres import ADD_COLUMN, MIGRATE, RENAME_TABLE, AddColumn, add_column, drop_column
from rescind.tools.postgres.migration import Migrate, Migration, migrate, migrate_back
from rescind_dev._binaries import find_postgres_bin
from tests.compat.released.compare import load_snapshot
from tests.rescind.tools.postgres_fixtures import run, snapshot
from tests.rescind.tools.postgres_migrations import apply, apply_with_approval, make_call

CREATE = "CREATE TABLE a (id int)", "DROP TABLE a"
COLUMN = AddColumn(database="app", table="orders", column="note", type="text")


def point_at(monkeypatch, address):
    monkeypatch.setenv("RESCIND_DATABASES", json.dumps({"app": address}))


def recreate(server, database, *, restore):
    """Replace the database with another of the same name, which is empty or holds a dump of it."""
    programs, name = find_postgres_bin(), database.rpartition("/")[2]
    dump = subprocess.run([programs / "pg_dump", database], check=True, capture_output=True).stdout
    run(f"{server}/postgres", f"DROP DATABASE {name} WITH (FORCE)")
    run(f"{server}/postgres", f"CREATE DATABASE {name} STRATEGY file_copy")
    if restore:
        subprocess.run([programs / "psql", "-X", database], input=dump, check=True, capture_output=True)


async def read_names():
    request = make_call(*CREATE).request
    return [await tool.system(request) for tool in (MIGRATE, ADD_COLUMN, RENAME_TABLE)]


async def test_system_is_the_same_after_a_step_and_for_an_ordinary_role(database, monkeypatch):
    before, names, role = snapshot(database), await read_names(), f"r{uuid4().hex}"
    assert snapshot(database) == before
    await apply(*CREATE)
    run(database, f"CREATE ROLE {role} LOGIN PASSWORD 'secret'")
    point_at(monkeypatch, make_conninfo(database, user=role, password="secret", application_name="other"))
    assert await read_names() == names
    assert "cluster unknown" not in names[0]
    run(database, "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC")
    assert "cluster unknown" in (await read_names())[1]
    run(database, f"DROP ROLE {role}")


async def test_system_differs_for_an_empty_database_of_the_same_name(server, database):
    names = await read_names()
    await apply(*CREATE)
    recreate(server, database, restore=False)
    assert set(await read_names()).isdisjoint(names)


async def test_system_differs_for_a_copy_under_another_name(server, database, monkeypatch):
    names, name = await read_names(), database.rpartition("/")[2]
    await apply(*CREATE)
    run(f"{server}/postgres", f"CREATE DATABASE {name}_copy TEMPLATE {name} STRATEGY file_copy")
    point_at(monkeypatch, f"{database}_copy")
    assert set(await read_names()).isdisjoint(names)
    run(f"{server}/postgres", f"DROP DATABASE {name}_copy WITH (FORCE)")


async def test_restored_dump_undoes_migrations_in_order_but_not_a_column(server, database):
    call = Call(request=COLUMN, key="k", undo_key="u")
    column = Receipt(call=call, result=await add_column(call))
    # A dump lists the markers by key, which reverses these two.
    scripts = {
        "z": CREATE,
        "y": ("ALTER TABLE a ALTER id SET NOT NULL", "ALTER TABLE a ALTER id DROP NOT NULL"),
    }
    calls = [make_call(*script).model_copy(update={"key": key}) for key, script in scripts.items()]
    receipts = [Receipt(call=call, result=await migrate(call)) for call in calls]
    names = await read_names()
    recreate(server, database, restore=True)
    assert [new == old for new, old in zip(await read_names(), names, strict=True)] == [True, False, False]
    assert [(await migrate_back(receipt)).grade for receipt in reversed(receipts)] == [Grade.EXACT] * 2
    with pytest.raises(Conflict):
        await drop_column(column)


async def test_column_with_the_default_of_its_domain_is_dropped(database):
    run(database, "CREATE DOMAIN level AS int DEFAULT 3")
    call = Call(request=COLUMN.model_copy(update={"type": "level"}), key="k", undo_key="u")
    assert (await drop_column(Receipt(call=call, result=await add_column(call)))).grade is Grade.EXACT


@pytest.mark.parametrize(
    ("up", "down", "max_rows", "reason"),
    [
        (CREATE[0], "DROP TABLE a, empty", "", "would drop the table column public.empty.id"),
        (CREATE[0], "DROP TABLE a; ALTER TABLE empty DROP id", "", "`up` did not create"),
        (
            "INSERT INTO orders SELECT n, 'x' FROM generate_series(10, 30) n",
            "DELETE FROM orders WHERE id >= 10",
            "2",
            "cannot be checked",
        ),
        (
            "ALTER TABLE orders ADD body text; UPDATE orders SET body = repeat('x', 50000)",
            "ALTER TABLE orders DROP body",
            "2",
            "cannot be checked",
        ),
        (f"{CREATE[0]}; PREPARE p AS SELECT 1", "EXECUTE p; DROP TABLE a", "", "does not exist"),
        (f"{CREATE[0]}; DECLARE c CURSOR FOR SELECT 1", "FETCH c; DROP TABLE a", "", "does not exist"),
        (
            "INSERT INTO empty VALUES (nextval('numbers'))",
            "DELETE FROM empty WHERE id = currval('numbers')",
            "",
            "not yet defined",
        ),
        (
            "SET app.id = 7; INSERT INTO empty VALUES (7)",
            "DELETE FROM empty WHERE id = current_setting('app.id')::int",
            "",
            "fails",
        ),
    ],
)
async def test_migration_whose_undo_would_fail_is_rejected_before_commit(
    database, monkeypatch, up, down, max_rows, reason
):
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", max_rows)
    run(database, "CREATE TABLE empty (id int); CREATE SEQUENCE numbers")
    before = snapshot(database)
    with pytest.raises(Refused, match=reason):
        await apply_with_approval(up, down, "equivalent")
    assert snapshot(database) == before


async def test_undo_on_a_connection_with_other_settings_does_what_the_trial_did(database, monkeypatch):
    run(database, "CREATE SCHEMA other; CREATE TABLE other.a (id int); CREATE TABLE log (at timestamptz)")
    before = snapshot(database)
    receipt = await apply(
        f"{CREATE[0]}; INSERT INTO log VALUES ('01/02/2027 12:00')",
        f"{CREATE[1]}; DELETE FROM log WHERE at = '01/02/2027 12:00'",
    )
    options = "-c search_path=other,public -c timezone=Asia/Tokyo -c datestyle=ISO,DMY"
    point_at(monkeypatch, make_conninfo(database, options=options))
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "0")
    assert (await migrate_back(receipt)).grade is Grade.EXACT
    assert snapshot(database) == before


@pytest.mark.parametrize(
    ("up", "down"),
    [
        (f"{CREATE[0]}; SET SESSION AUTHORIZATION pg_monitor", CREATE[1]),
        (f"PREPARE p AS SELECT 1; {CREATE[0]}", f"PREPARE p AS SELECT 1; {CREATE[1]}"),
        (
            CREATE[0],
            "CREATE TABLE b (id int REFERENCES orders INITIALLY DEFERRED); INSERT INTO b VALUES (1); DROP TABLE a, b",
        ),
    ],
)
async def test_state_of_the_session_does_not_reach_the_next_script(database, up, down):
    before = snapshot(database)
    assert (await migrate_back(await apply(up, down))).grade is Grade.EXACT
    assert snapshot(database) == before


async def test_migration_from_postgresql_15_is_undone_on_this_server(database):
    """From version 17 on, a table's owner has one more privilege than the marker's hashes cover."""
    sample = load_snapshot("0.3.0/migration.json")["15"]
    run(database, "DROP TABLE orders;" + "\n".join(sample["dump"]))
    receipt = Receipt[Migrate, Migration].model_validate_json(json.dumps(sample["receipt"]))
    assert (await migrate_back(receipt)).grade is Grade.EXACT


@pytest.mark.parametrize(
    ("setup", "up", "down"),
    [
        ("SELECT", "SET app.tenant = 'secret'", "SELECT current_setting('app.tenant')"),
        (
            "CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', 'x', true)$$;"
            "CREATE FUNCTION tenant() RETURNS text LANGUAGE sql AS $$SELECT current_setting('app.tenant')$$",
            "SELECT enter()",
            "SELECT tenant()",
        ),
        (
            "SELECT",
            "CREATE TABLE log (tag text); CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS "
            "$$BEGIN INSERT INTO public.log VALUES (tg_tag); END$$;"
            "CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION note();"
            "ALTER EVENT TRIGGER audit ENABLE ALWAYS",
            "DROP EVENT TRIGGER audit; DROP FUNCTION note; DROP TABLE log",
        ),
    ],
    ids=["custom setting", "custom setting in functions", "event trigger"],
)
async def test_undo_finds_what_up_left_for_the_trial(database, setup, up, down):
    run(database, setup)
    before, call = snapshot(database), make_call(f"{CREATE[0]}; {up}", f"{down}; {CREATE[1]}")
    result = await migrate(call)
    assert run(database, "SELECT FROM pg_event_trigger WHERE evtenabled <> 'A'") == []
    await migrate_back(Receipt(call=call, result=result))
    assert snapshot(database) == before

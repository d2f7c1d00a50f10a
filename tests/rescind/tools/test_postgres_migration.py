"""Migrations against a real server: all or nothing, taken back only when nobody built on them."""

import asyncio
import re

import psycopg
import pytest
from psycopg import sql

from rescind import Absent, Applied, Call, Grade, Receipt
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.tools.postgres._introspection import TableDefinition, read_table_definitions
from rescind.tools.postgres.migration import Migrate, Migration, find_migration, migrate, migrate_back
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.postgres_fixtures import GATE, closed_gate, run, snapshot, wait_for_sessions

pytestmark = pytest.mark.release

UP = """
CREATE TABLE bills (id int PRIMARY KEY, "order" int REFERENCES orders);
INSERT INTO bills VALUES (1, 1); -- 100 % of them
ALTER TABLE orders ADD COLUMN paid boolean;
CREATE FUNCTION pay(bill int) RETURNS int LANGUAGE sql BEGIN ATOMIC
    SELECT CASE WHEN bill > 0 THEN bill END;
    SELECT bill;
END;
DO $$ BEGIN PERFORM 1; END $$;
"""
DOWN = "DROP FUNCTION pay; ALTER TABLE orders DROP COLUMN paid; DROP TABLE bills;"


def call(up: str = UP, down: str = DOWN, **more: str) -> Call[Migrate]:
    asked = Migrate.model_validate({"database": "app", "name": "bills", "up": up, "down": down, **more})
    return Call(request=asked, key="rsc-1", undo_key="rsc-1-undo")


def receipt(made: Call[Migrate], result: Migration) -> Receipt[Migrate, Migration]:
    return Receipt(call=made, result=result)


async def test_migration_runs_once_and_is_found_and_undone(database: str) -> None:
    """It runs once for two calls, the lookup knows its result, and the undo is graded as was declared."""
    before = snapshot(database)
    result = await migrate(call())
    after = snapshot(database)
    assert run(database, "SELECT * FROM bills") == [(1, 1)]
    assert await migrate(call()) == result
    assert await find_migration(call()) == Applied[Migration](result=result)
    assert snapshot(database) == after
    undone = await migrate_back(receipt(call(), result))
    assert (undone.grade, undone.detail) == (
        Grade.EQUIVALENT,
        "what the migration's own down leaves different",
    )
    assert snapshot(database) == before
    assert (await migrate_back(receipt(call(), result))).grade is Grade.NOTHING
    assert snapshot(database) == before


async def test_exact_migration_is_undone_exactly_after_json_round_trip(database: str) -> None:
    """The undo says so, and the result survives the way through the ledger as JSON."""
    made = call(restores="exact")
    result = Migration.model_validate_json((await migrate(made)).model_dump_json())
    assert (await migrate_back(receipt(made, result))).grade is Grade.EXACT


async def test_migration_failing_midway_leaves_nothing_to_undo(database: str) -> None:
    """Nothing of it stays, and neither down nor the undo touches anything."""
    before = snapshot(database)
    bad = call(
        up="CREATE TABLE bills (id int); INSERT INTO orders VALUES (1, 'again')", down="DROP TABLE orders"
    )
    with pytest.raises(Refused, match="duplicate key"):
        await migrate(bad)
    assert await find_migration(bad) == Absent()
    assert (await migrate_back(receipt(bad, Migration(name="bills", touched={})))).grade is Grade.NOTHING
    assert snapshot(database) == before


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE bills (id int); COMMIT",
        "CREATE TABLE bills (id int);/* a /* nested */ comment */ commit",
        "CREATE TABLE bills (id int); -- a comment\rEND",
        "CREATE INDEX CONCURRENTLY ON orders (item)",
        "create unique index concurrently if not exists i on orders (item)",
        "DROP INDEX CONCURRENTLY orders_item_idx",
        "REINDEX (VERBOSE) TABLE CONCURRENTLY orders",
        "VACUUM orders",
        "SELECT E'it\\'s; '; ROLLBACK",
        "SELECT $a$;$b$; $a$; BEGIN",
        "PREPARE TRANSACTION 'x'",
        "ALTER SYSTEM SET work_mem = '1GB'",
        "CREATE DATABASE other",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT 1; END; COMMIT",
    ],
)
async def test_non_transactional_statement_is_rejected_in_up_and_down(database: str, text: str) -> None:
    """It is refused beforehand, in up and in down."""
    before = snapshot(database)
    for bad in (call(up=text), call(down=text)):
        with pytest.raises(Refused, match="cannot run in a transaction"):
            await migrate(bad)
    assert snapshot(database) == before


@pytest.mark.parametrize(
    "text",
    [
        "COMMENT ON TABLE orders IS 'first; COMMIT; then'",
        'CREATE TABLE "; COMMIT; " (id int)',
        "CREATE TABLE t (id int) /* ; COMMIT; */ -- ; COMMIT;",
        "DO $x$ BEGIN EXECUTE 'SELECT 1'; END; $x$",
    ],
)
async def test_sql_that_only_resembles_transaction_end_is_accepted(database: str, text: str) -> None:
    """It runs."""
    assert (await migrate(call(up=text, down="SELECT 1"))).changed


@pytest.mark.parametrize(
    "theirs",
    [
        "INSERT INTO bills VALUES (2, 2)",
        'UPDATE bills SET "order" = 2',
        "ALTER TABLE bills ADD COLUMN theirs int",
        "ALTER TABLE orders ALTER paid SET DEFAULT false",
        "DROP TABLE bills",
        "CREATE VIEW theirs AS SELECT paid FROM orders",
    ],
)
async def test_undo_after_dependent_external_change_raises_conflict(database: str, theirs: str) -> None:
    """Taking it back is a conflict, and their change survives."""
    result = await migrate(call())
    run(database, theirs)
    after = snapshot(database)
    with pytest.raises(Conflict):
        await migrate_back(receipt(call(), result))
    assert snapshot(database) == after


async def test_rows_of_the_application(database: str) -> None:
    """Rows that came into a table which was there before are no conflict, and stay."""
    result = await migrate(call())
    run(database, "INSERT INTO orders VALUES (3, 'bread')")
    await migrate_back(receipt(call(), result))
    assert run(database, "SELECT count(*) FROM orders") == [(3,)]


async def test_concurrent_changes_to_other_tables_are_ignored(database: str) -> None:
    """What others make, change and drop while `up` runs is not the migration's, and nothing to its undo."""
    run(database, "CREATE TABLE theirs (id int); CREATE TABLE also_theirs (id int)")
    made = call(up=f"CREATE TABLE bills (id int); {GATE}", down="DROP TABLE bills")
    with closed_gate(database):
        running = asyncio.create_task(migrate(made))
        await wait_for_sessions(database, "PgSleep")
        await asyncio.to_thread(
            run, database, "CREATE TABLE newer (id int); ALTER TABLE theirs RENAME TO changed"
        )
    result = await running
    assert [each.definition.name for each in result.touched.values()] == ["public.bills"]
    run(database, "DROP TABLE newer, changed, also_theirs")
    assert (await migrate_back(receipt(made, result))).grade is Grade.EQUIVALENT


THEIRS = """
CREATE TYPE mood AS ENUM ('new'); CREATE FUNCTION one() RETURNS int IMMUTABLE RETURN 1;
CREATE TABLE theirs (id int PRIMARY KEY DEFAULT one() REFERENCES orders, state mood DEFAULT 'new' CHECK (id > 0))
  PARTITION BY RANGE (id);
CREATE TABLE part PARTITION OF theirs FOR VALUES FROM (0) TO (9); CREATE STATISTICS s ON id, state FROM theirs;
CREATE TRIGGER t BEFORE UPDATE ON theirs FOR EACH ROW WHEN (new.id > 0)
  EXECUTE FUNCTION suppress_redundant_updates_trigger();
CREATE VIEW joined AS SELECT item FROM orders JOIN theirs USING (id);
CREATE FUNCTION d() RETURNS bigint RETURN (SELECT count(*) FROM theirs);
CREATE POLICY p ON orders USING (id IN (SELECT id FROM theirs));
CREATE TABLE log (id int); CREATE RULE r AS ON DELETE TO log DO DELETE FROM theirs
"""


async def test_lock_on_unrelated_table_does_not_block_migration_or_undo(database: str) -> None:
    """The lock may start or end at any time, and the marker is the same as without it."""
    run(database, THEIRS)
    up, down = "CREATE TABLE bills (id int); ALTER TABLE orders ADD paid bool", "ALTER TABLE orders DROP paid"
    made = call(f"{up}; {GATE}", f"DROP TABLE bills; {down}", restores="exact")
    with psycopg.connect(database) as theirs:
        with closed_gate(database):
            running = asyncio.create_task(migrate(made))
            await wait_for_sessions(database, "PgSleep")
            theirs.execute("LOCK TABLE theirs")
        result = await running
        assert await find_migration(made) == Applied[Migration](result=result)
        assert (await migrate_back(receipt(made, result))).grade is Grade.EXACT
        assert (await migrate(made)).changes == result.changes
    assert (await migrate_back(receipt(made, result))).grade is Grade.EXACT


@pytest.mark.parametrize(
    ("up", "down"),
    [
        ("ALTER TYPE mood RENAME TO m", "ALTER TYPE m RENAME TO mood"),
        ("ALTER TYPE mood RENAME VALUE 'new' TO 'old'", "ALTER TYPE mood RENAME VALUE 'old' TO 'new'"),
        ("ALTER FUNCTION one RENAME TO uno", "ALTER FUNCTION uno RENAME TO one"),
        ("ALTER TABLE orders RENAME item TO thing", "ALTER TABLE orders RENAME thing TO item"),
        ("GRANT SELECT ON joined TO public", "REVOKE SELECT ON joined FROM public"),
        ("COMMENT ON FUNCTION d IS 'x'", "COMMENT ON FUNCTION d IS NULL"),
    ],
)
async def test_change_to_a_definition_that_a_lock_hides_is_retried(database: str, up: str, down: str) -> None:
    run(database, THEIRS)
    made = call(up, down, restores="exact")
    with psycopg.connect(database) as theirs, pytest.raises(NothingHappened):  # noqa: PT012  (holds the lock)
        theirs.execute("LOCK TABLE theirs")
        await migrate(made)
    result = await migrate(made)
    with psycopg.connect(database) as theirs, pytest.raises(NothingHappened):  # noqa: PT012  (holds the lock)
        theirs.execute("LOCK TABLE theirs")
        await migrate_back(receipt(made, result))
    assert (await migrate_back(receipt(made, result))).grade is Grade.EXACT


async def test_commit_waits_for_the_disk_in_a_database_that_does_not(database: str) -> None:
    run(database, f"ALTER DATABASE {database.rpartition('/')[2]} SET synchronous_commit = off")
    await migrate(
        call("CREATE TABLE bills AS SELECT current_setting('synchronous_commit')", "DROP TABLE bills")
    )
    assert run(database, "TABLE bills") == [("local",)]


async def test_others_drop_their_tables_meanwhile(database: str) -> None:
    """Neither the migration nor its undo is taken for the one who did."""
    run(database, "CREATE TABLE theirs AS SELECT 1; CREATE TABLE also_theirs AS SELECT 1")
    made = call(f"CREATE TABLE bills (id int); {GATE}", f"DROP TABLE bills; {GATE}")
    with closed_gate(database):
        running = asyncio.create_task(migrate(made))
        await wait_for_sessions(database, "PgSleep")
        await asyncio.to_thread(run, database, "DROP TABLE theirs")
    result = await running
    with closed_gate(database):
        undoing = asyncio.create_task(migrate_back(receipt(made, result)))
        await wait_for_sessions(database, "PgSleep")
        await asyncio.to_thread(run, database, "DROP TABLE also_theirs")
    assert (await undoing).grade is Grade.EQUIVALENT


async def test_everything_that_a_migration_can_change(database: str) -> None:
    """Its undo compares each table that was made, altered, renamed, indexed, or got a trigger or a constraint."""
    tables = ("altered", "renamed", "indexed", "triggered", "checked", "referred")
    for table in tables:
        run(database, f"CREATE TABLE {table} (id int PRIMARY KEY); CREATE INDEX ON {table} (id)")
    result = await migrate(
        call(
            up="""
            CREATE TABLE made (id int REFERENCES referred);
            ALTER TABLE altered ADD COLUMN more text;
            ALTER TABLE renamed RENAME TO named;
            CREATE UNIQUE INDEX ON indexed (id);
            CREATE TRIGGER t BEFORE UPDATE ON triggered FOR EACH ROW
                EXECUTE FUNCTION suppress_redundant_updates_trigger();
            ALTER TABLE checked ADD CHECK (id > 0);
            CREATE VIEW seen AS SELECT id FROM orders;
            """,
            down="DROP TABLE made",
        )
    )
    names = {each.definition.table for each in result.touched.values()}
    assert names == {"made", "altered", "named", "indexed", "triggered", "checked", "seen"}


async def test_incomplete_down_is_rejected_if_exact_else_reports_residue(database: str) -> None:
    """Declared exact it is refused before anything is committed; else the undo names what is left."""
    before = snapshot(database)
    up = "CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE shelf (id int); CREATE TABLE book (id int, m mood)"
    with pytest.raises(
        Refused, match=r"the table public.book still exists, the type public.mood still exists"
    ):
        await migrate(call(up, "DROP TABLE shelf", restores="exact"))
    assert snapshot(database) == before
    sloppy = call(up, "DROP TABLE shelf")
    undone = await migrate_back(receipt(sloppy, await migrate(sloppy)))
    assert undone.grade is Grade.RESIDUE
    assert "public.book still exists" in (undone.detail or "")


@pytest.mark.parametrize(
    ("up", "down", "lost"),
    [
        ("TRUNCATE orders", "SELECT 1", "rows of public.orders"),
        ("DELETE FROM orders WHERE id = 1", "SELECT 1", "rows of public.orders"),
        ("TRUNCATE orders; INSERT INTO orders VALUES (9, 'x')", "SELECT 1", "rows of public.orders"),
        ("DROP TABLE orders", "CREATE TABLE orders (id int)", "rows of public.orders"),
        ("UPDATE orders SET item = 'x'", "SELECT 1", "column item of public.orders"),
        ("CREATE TABLE a (id int)", "DROP TABLE a, orders", "rows of public.orders"),
        ("CREATE TABLE a (id int)", "DROP TABLE a; TRUNCATE orders", "rows of public.orders"),
        ("INSERT INTO orders VALUES (9, 'x')", "DELETE FROM orders", "rows of public.orders"),
        ("ALTER TABLE orders DROP item", "ALTER TABLE orders ADD item text", "column item of public.orders"),
    ],
)
async def test_data_that_is_lost_for_good(database: str, up: str, down: str, lost: str) -> None:
    """It is refused unless the migration says so, and then its undo does."""
    before = snapshot(database)
    with pytest.raises(Refused, match=lost):
        await migrate(call(up, down))
    assert snapshot(database) == before
    known = call(up, down, restores="residue", difference="old orders")
    undone = await migrate_back(receipt(known, await migrate(known)))
    assert (undone.grade, lost in (undone.detail or "")) == (Grade.RESIDUE, True)


_FURNITURE = """
CREATE FUNCTION f(int) RETURNS int LANGUAGE sql AS 'SELECT 1';
CREATE TRIGGER t BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
CREATE TABLE parts (id int) PARTITION BY RANGE (id); CREATE TABLE part (id int);
CREATE TABLE prices (id int PRIMARY KEY, price numeric); INSERT INTO prices VALUES (1, 1.75);
CREATE SEQUENCE numbers START 50; SELECT nextval('numbers');
"""


@pytest.mark.parametrize(
    ("up", "left"),
    [
        ("ALTER TABLE orders DISABLE TRIGGER t", "the trigger t on public.orders was not restored"),
        ("GRANT SELECT ON orders TO pg_monitor", "the table public.orders was not restored"),
        ("GRANT SELECT (id) ON orders TO pg_monitor", "column public.orders.id was not restored"),
        (
            "CREATE RULE r AS ON DELETE TO orders DO INSTEAD NOTHING",
            "the rule r on public.orders still exists",
        ),
        (
            'ALTER TABLE orders ALTER item TYPE text COLLATE "C"',
            "column public.orders.item was not restored",
        ),
        (
            "ALTER TABLE parts ATTACH PARTITION part FOR VALUES FROM (1) TO (9)",
            "the table public.part was not restored",
        ),
        ("GRANT CREATE ON SCHEMA public TO pg_monitor", "the schema public was not restored"),
        (
            "GRANT EXECUTE ON FUNCTION f(int) TO pg_monitor",
            r"the function public.f\(integer\) was not restored",
        ),
        ("GRANT USAGE ON SEQUENCE numbers TO pg_monitor", "the sequence public.numbers was not restored"),
        ("SELECT setval('numbers', 7)", "the sequence public.numbers was reset to 7"),
        ("INSERT INTO orders VALUES (9, 'x')", "1 rows remain in public.orders"),
        ("COMMENT ON FUNCTION f(int) IS 'x'", "function public.f.integer. was not restored"),
        ("CREATE PUBLICATION p FOR TABLE orders", "the publication p still exists"),
        (
            "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO pg_monitor",
            "the default acl .* still exists",
        ),
        ("SELECT lo_create(0)", "catalog pg_largeobject_metadata was not restored"),
    ],
)
async def test_each_kind_of_leftover_from_down_is_reported_as_residue(
    database: str, up: str, left: str
) -> None:
    """Whatever it is, an undo that leaves it is not called exact, and names it."""
    run(database, _FURNITURE)
    with pytest.raises(Refused, match=f"does not restore exactly: .*{left}"):
        await migrate(call(up, "SELECT 1", restores="exact"))
    sloppy = call(up, "SELECT 1")
    undone = await migrate_back(receipt(sloppy, await migrate(sloppy)))
    assert (undone.grade, bool(re.search(left, undone.detail or ""))) == (Grade.RESIDUE, True)


@pytest.mark.parametrize(
    ("up", "down"),
    [
        (
            "GRANT SELECT ON orders TO pg_monitor; GRANT USAGE ON SEQUENCE numbers TO pg_monitor",
            "REVOKE SELECT ON orders FROM pg_monitor; REVOKE USAGE ON SEQUENCE numbers FROM pg_monitor",
        ),
        ("ALTER TABLE orders DISABLE TRIGGER t", "ALTER TABLE orders ENABLE TRIGGER t"),
        (
            "CREATE TABLE a (o int REFERENCES orders); COMMENT ON TABLE a IS 'x'; INSERT INTO a VALUES (1)",
            "DROP TABLE a",
        ),
        ("ALTER TABLE orders ADD a uuid DEFAULT gen_random_uuid()", "ALTER TABLE orders DROP a"),
        ("INSERT INTO orders VALUES (8, 'a'), (9, 'b')", "DELETE FROM orders WHERE id IN (8, 9)"),
        (
            "CREATE TABLE old AS TABLE orders; DELETE FROM orders",
            "INSERT INTO orders TABLE old; DROP TABLE old",
        ),
        ("DELETE FROM orders WHERE id = 1", "INSERT INTO orders VALUES (1, 'tea')"),
        ("CREATE PUBLICATION p FOR TABLE orders", "DROP PUBLICATION p"),
        (
            "ALTER TABLE orders RENAME TO o; ALTER TABLE o RENAME item TO i",
            "ALTER TABLE o RENAME i TO item; ALTER TABLE o RENAME TO orders",
        ),
    ],
)
async def test_undo_with_complete_down_is_graded_exact(database: str, up: str, down: str) -> None:
    """Its undo is exact, and nothing in the way of comparing makes it less."""
    run(database, _FURNITURE)
    before = snapshot(database)
    made = call(up, down, restores="exact")
    assert (await migrate_back(receipt(made, await migrate(made)))).grade is Grade.EXACT
    assert snapshot(database) == before


async def test_trial_of_down_and_rejected_migration_leave_sequences_unchanged(database: str) -> None:
    """Trying `down` does not set them, and neither does a migration that is refused."""
    run(database, _FURNITURE)
    made = call("CREATE TABLE a (id int)", "DROP TABLE a; SELECT setval('numbers', 3)")
    await migrate(made)
    assert run(database, "SELECT last_value FROM numbers") == [(50,)]
    refused = call("SELECT setval('numbers', 7); CREATE TABLE b (id int)", "DROP TABLE c")
    before = snapshot(database)
    with pytest.raises(Refused, match="`down` of the migration 'bills' fails"):
        await migrate(refused.model_copy(update={"key": "rsc-2"}))
    assert snapshot(database) == before
    assert run(database, "SELECT last_value FROM numbers") == [(50,)]


@pytest.mark.parametrize(
    ("up", "down", "theirs", "said"),
    [
        (
            "ALTER TABLE orders ADD paid int",
            "ALTER TABLE orders DROP paid",
            "UPDATE orders SET paid = 1",
            "the column paid",
        ),
        (
            "ALTER TABLE orders ADD paid int; UPDATE orders SET paid = id",
            "ALTER TABLE orders DROP paid",
            "INSERT INTO orders VALUES (3, 'rice', 3)",
            "the column paid",
        ),
        (
            "INSERT INTO empty VALUES (1)",
            "DELETE FROM empty",
            "INSERT INTO empty VALUES (2)",
            "1 rows of public.empty",
        ),
        (
            "CREATE TABLE a (id int)",
            "DROP TABLE a; TRUNCATE empty",
            "INSERT INTO empty VALUES (2)",
            "1 rows of public.empty",
        ),
    ],
)
async def test_undo_that_would_delete_later_data_raises_conflict(
    database: str, up: str, down: str, theirs: str, said: str
) -> None:
    """`down` would delete it: a conflict, and it stays."""
    run(database, "CREATE TABLE empty (id int)")
    result = await migrate(made := call(up, down))
    run(database, theirs)
    after = snapshot(database)
    with pytest.raises(Conflict, match=f"would delete data written to .* after the migration: .*{said}"):
        await migrate_back(receipt(made, result))
    assert snapshot(database) == after


async def test_columns_that_fill_themselves(database: str) -> None:
    """A time or a number that the server gives to new rows cannot be generated again, so it is data."""
    before = snapshot(database)
    up = "ALTER TABLE orders ADD at timestamptz DEFAULT now(), ADD number int GENERATED ALWAYS AS IDENTITY"
    result = await migrate(made := call(up, "ALTER TABLE orders DROP at, DROP number", restores="exact"))
    run(database, "INSERT INTO orders VALUES (3, 'rice')")
    with pytest.raises(Conflict):
        await migrate_back(receipt(made, result))
    run(database, "DELETE FROM orders WHERE id = 3")
    await migrate_back(receipt(made, result))
    assert snapshot(database) == before


async def test_undo_after_function_replacement_raises_conflict(database: str) -> None:
    """`down` would drop their work: a conflict."""
    result = await migrate(call())
    run(database, "CREATE OR REPLACE FUNCTION pay(bill int) RETURNS int LANGUAGE sql AS 'SELECT 7'")
    with pytest.raises(Conflict, match="the function"):
        await migrate_back(receipt(call(), result))
    assert run(database, "SELECT pay(1)") == [(7,)]


async def test_migration_that_clears_search_path_is_undone(database: str) -> None:
    """The files of pg_dump begin so; definitions are compared by their full names all the same."""
    before = snapshot(database)
    up = "SELECT pg_catalog.set_config('search_path', '', false); CREATE TYPE public.mood AS ENUM ('good');"
    made = call(
        f"{up} CREATE TABLE public.diary (m public.mood)", "DROP TABLE public.diary; DROP TYPE public.mood"
    )
    await migrate_back(receipt(made, await migrate(made)))
    assert snapshot(database) == before


async def test_lock_timeout_applies_even_if_up_disables_timeouts(database: str) -> None:
    """The files of pg_dump do: nobody waits behind a migration that waits for a lock, all the same."""
    up = """
    SET statement_timeout = 0; set lock_timeout to 0; SET LOCAL transaction_timeout = 0;
    CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
      SET lock_timeout = 0;
      RETURN 1; END $$;
    ALTER TABLE orders ADD more int
    """
    made = call(up, "DROP FUNCTION f; ALTER TABLE orders DROP more")
    with psycopg.connect(database) as reader:
        reader.execute("SELECT * FROM orders")
        with pytest.raises(NothingHappened, match="Another session is using the table"):
            await AttemptRunner().run_async(migrate, made)
    await migrate(made)
    assert "SET lock_timeout = 0;" in run(database, "SELECT prosrc FROM pg_proc WHERE proname = 'f'")[0][0]


async def test_undo_of_legacy_result_succeeds_but_is_not_graded_exact(database: str) -> None:
    """It is taken back by what it has, and not called exact: what was there before was not kept."""
    made = call(restores="exact")
    result = await migrate(made)
    touched = {}
    for oid, each in result.touched.items():
        (short,) = (await _as_before(database, oid)).values()
        touched[oid] = each.model_copy(update={"definition": short})
    old = result.model_copy(update={"touched": touched, "changes": None})
    comment = sql.SQL("COMMENT ON VIEW rescind_marks.{} IS {}")
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute(comment.format(sql.Identifier("rsc-1"), sql.Literal(old.model_dump_json())))
    assert (await migrate_back(receipt(made, old))).grade is Grade.UNVERIFIED


async def _as_before(database: str, oid: int) -> dict[int, TableDefinition]:
    """A definition with the hash that earlier versions made."""
    async with await psycopg.AsyncConnection.connect(database) as connection, connection.cursor() as cursor:
        return await read_table_definitions(cursor, oid, like="")

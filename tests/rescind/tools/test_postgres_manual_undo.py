"""A marker says what a step did. The undo reads the database to learn what is left of that."""

import pytest

from rescind import Grade
from rescind.evidence import Conflict
from rescind.tools.postgres import add_column, drop_column, rename_table, rename_table_back
from rescind.tools.postgres._footprint import MAX_LISTED_ENTRIES
from rescind.tools.postgres.migration import migrate_back
from tests.rescind.tools.postgres_fixtures import run, snapshot
from tests.rescind.tools.postgres_migrations import apply, dump_rows
from tests.rescind.tools.test_postgres import added, adding, renamed, renaming

CENTS = "UPDATE price SET amount = amount * 100", "UPDATE price SET amount = amount / 100"
KEYLESS = "DELETE FROM log WHERE line = 'a'", "INSERT INTO log VALUES ('a')"
TABLE = "CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES", "DROP TABLE t"
COLUMN = "ALTER TABLE price ADD note text", "ALTER TABLE price DROP note"
INDEX = "CREATE INDEX i ON price (amount)", "DROP INDEX i"
FUNCTION = "CREATE FUNCTION f() RETURNS int RETURN 1", "DROP FUNCTION f"
BOTH = f"{COLUMN[0]}; {CENTS[0]}", f"{COLUMN[1]}; {CENTS[1]}"
RENAME = "ALTER TABLE price RENAME TO cost", "ALTER TABLE cost RENAME TO price"
INSERT = "INSERT INTO price VALUES (0, 7)"
DROP_MARKERS = "DROP SCHEMA rescind_marks CASCADE"


@pytest.fixture(autouse=True)
def prices(database):
    run(
        database,
        """CREATE TABLE price (id int PRIMARY KEY, amount numeric(12, 2)); CREATE TABLE log (line text);
        INSERT INTO price VALUES (1, 19), (2, 250), (3, 4); INSERT INTO log VALUES ('a')""",
    )


@pytest.mark.parametrize(
    ("scripts", "later", "grade"),
    [
        *((each, "", Grade.NOTHING) for each in (TABLE, COLUMN, FUNCTION, BOTH, RENAME)),
        *((each, "", Grade.UNVERIFIED) for each in (CENTS, KEYLESS)),
        *((each, INSERT, Grade.UNVERIFIED) for each in (CENTS, COLUMN, BOTH)),
        (CENTS, "DROP TABLE price", Grade.NOTHING),
    ],
)
async def test_reverted_migration_only_loses_its_marker(database, scripts, later, grade):
    receipt = await apply(*scripts)
    run(database, f"{scripts[1]}; {later}")
    before = dump_rows(database)
    assert ((await migrate_back(receipt)).grade, dump_rows(database)) == (grade, before)
    assert run(database, "SELECT to_regnamespace('rescind_marks')") == [(None,)]


@pytest.mark.parametrize(
    ("scripts", "by_hand"),
    [
        (CENTS, f"{CENTS[1]} WHERE id = 1"),
        (CENTS, f"{CENTS[1]}; UPDATE price SET amount = 5 WHERE id = 1"),
        (KEYLESS, f"{KEYLESS[1]}, ('b')"),
        (BOTH, CENTS[1]),
        (BOTH, COLUMN[1]),
        (TABLE, "ALTER TABLE t RENAME TO u"),
        (COLUMN, "ALTER TABLE price RENAME note TO remark"),
        (INDEX, "ALTER INDEX i RENAME TO j"),
        (FUNCTION, "ALTER FUNCTION f RENAME TO g"),
        (TABLE, DROP_MARKERS),
        (COLUMN, DROP_MARKERS),
    ],
)
async def test_partly_reverted_renamed_or_unmarked_migration_is_a_conflict(database, scripts, by_hand):
    receipt = await apply(*scripts)
    run(database, by_hand)
    before = snapshot(database)
    with pytest.raises(Conflict):
        await migrate_back(receipt)
    assert snapshot(database) == before


async def test_reverted_values_that_are_too_many_to_list_are_not_converted_again(database):
    run(database, f"INSERT INTO price SELECT n, n FROM generate_series(4, {MAX_LISTED_ENTRIES + 9}) AS n")
    receipt = await apply(*CENTS)
    run(database, f"{CENTS[1]}; {INSERT}")
    await migrate_back(receipt)
    assert run(database, "SELECT amount FROM price WHERE id = 1") == [(19,)]


async def test_down_still_runs_for_later_rows_if_it_leaves_the_originals_alone(database):
    receipt = await apply(*(f"UPDATE price SET amount = {a} WHERE amount = {b}" for a, b in ((7, 4), (4, 7))))
    run(database, f"UPDATE price SET amount = 4 WHERE id = 3; {INSERT}")
    await migrate_back(receipt)
    assert run(database, "SELECT amount FROM price WHERE id IN (0, 3)") == [(4,), (4,)]


async def test_reverted_migration_blocks_no_earlier_one_and_stays_reverted(database):
    before, first = snapshot(database), await apply(*COLUMN)
    later = await apply(*(f"ALTER TABLE price ALTER note TYPE {name}" for name in ("varchar(9)", "text")))
    run(database, later.call.request.down)
    assert (await migrate_back(first)).grade is Grade.EXACT
    await migrate_back(later)
    assert snapshot(database) == before


async def test_table_tools_without_their_markers_report_a_conflict(database):
    column = added(adding(), await add_column(adding()))
    table = renamed(renaming(key="b"), await rename_table(renaming(key="b")))
    run(database, DROP_MARKERS)
    for undo, receipt in ((drop_column, column), (rename_table_back, table)):
        with pytest.raises(Conflict):
            await undo(receipt)


async def test_repeated_undo_is_clean_after_another_saga_made_the_same_change(database):
    migration, table = await apply(*COLUMN), renamed(renaming(), await rename_table(renaming()))
    await migrate_back(migration), await rename_table_back(table)
    await apply(*COLUMN), await rename_table(renaming(key="b"))
    assert {(await migrate_back(migration)).grade, (await rename_table_back(table)).grade} == {Grade.NOTHING}

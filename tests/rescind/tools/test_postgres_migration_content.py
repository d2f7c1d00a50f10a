"""A migration and its undo are judged by the schema and the values, whatever statements produce them."""

import json
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from rescind import Call, Grade, Receipt
from rescind._core.protocol._payloads import StepNeedsApproval
from rescind.evidence import Conflict, Refused
from rescind.tools.postgres import (
    AddColumn,
    RenameTable,
    add_column,
    drop_column,
    rename_table,
    rename_table_back,
)
from rescind.tools.postgres._footprint import MAX_LISTED_ENTRIES
from rescind.tools.postgres.migration import migrate_back
from tests.rescind.tools.postgres_fixtures import run, snapshot
from tests.rescind.tools.postgres_migrations import SHOP, apply, apply_with_approval, dump_rows

pytestmark = pytest.mark.release

BACKFILL = (
    "ALTER TABLE client ADD label text; UPDATE client SET label = name",
    "ALTER TABLE client DROP label",
)
EMPTY_COLUMN = "ALTER TABLE client ADD label text", "ALTER TABLE client DROP label"
SEED = "INSERT INTO client VALUES (9, 'seed')", "DELETE FROM client WHERE id = 9"
TIMESTAMP = "ALTER TABLE client ADD at timestamptz DEFAULT now()", "ALTER TABLE client DROP at"
CENTS = "UPDATE client SET credit = credit * 100", "UPDATE client SET credit = credit / 100"
MOVE = tuple(
    f"ALTER TABLE client ADD {new} text; UPDATE client SET {new} = {old}; ALTER TABLE client DROP {old}"
    for old, new in (("phone", "mobile"), ("mobile", "phone"))
)
BACKUP = (
    "CREATE TABLE saved AS TABLE tag; UPDATE tag SET label = 'x'",
    "DELETE FROM tag; INSERT INTO tag TABLE saved; DROP TABLE saved",
)
SWAP = "; ".join(f"ALTER TABLE client RENAME {pair}" for pair in ("name TO x", "phone TO name", "x TO phone"))


@pytest.fixture
def shop(database):
    run(database, SHOP)
    return database


@pytest.mark.parametrize(
    ("up", "down", "lost"),
    [
        (
            "ALTER TABLE client ADD IF NOT EXISTS phone text",
            "ALTER TABLE client DROP IF EXISTS phone",
            "phone",
        ),
        (
            "ALTER TABLE client RENAME phone TO mobile",
            "ALTER TABLE client DROP mobile, ADD phone text",
            "phone",
        ),
        ("DROP TABLE tag", "CREATE TABLE tag (id int); INSERT INTO tag VALUES (0)", "rows of public.tag"),
        (
            "ALTER TABLE client ALTER credit TYPE int",
            "ALTER TABLE client ALTER credit TYPE numeric(10,2)",
            "credit",
        ),
        ("UPDATE client SET name = 'x'", "UPDATE client SET name = 'y'", "column name"),
        ("UPDATE client SET name = nullif(name, '')", "SELECT 1", "column name"),
        ("UPDATE client SET phone = translate(phone, '12', '21')", "SELECT 1", "phone"),
        (
            "DELETE FROM client WHERE id = 2",
            "INSERT INTO client VALUES (2, 'Bo', '222', 4)",
            "other..Note",
        ),
        ('DELETE FROM other."Note %"', """INSERT INTO other."Note %" VALUES (2, '{}')""", "other..Note"),
        ("INSERT INTO job VALUES (1)", "DELETE FROM job", "label of public.tag"),
        ("DO $$ BEGIN EXECUTE 'TRUNCATE ev' || 'ent'; END $$", "SELECT 1", "event_high.*event_low"),
        ("DROP SCHEMA other CASCADE", "CREATE SCHEMA other", "other..Note"),
        ("DROP SEQUENCE tag_id_seq CASCADE", "CREATE SEQUENCE tag_id_seq", "sequence public.tag_id_seq"),
    ],
)
@pytest.mark.one_case
async def test_data_loss_needs_approval_and_undo_reports_residue(shop, up, down, lost):
    """Nothing is committed until the named loss is approved, and the undo then reports it."""
    before = snapshot(shop)
    with pytest.raises(StepNeedsApproval, match=lost):
        await apply(up, down)
    assert snapshot(shop) == before
    receipt, _ = await apply_with_approval(up, down)
    undone = await migrate_back(receipt)
    assert undone.grade is Grade.RESIDUE
    assert receipt.result.lost[0] in undone.detail


@pytest.mark.parametrize(
    ("setup", "up", "down"),
    [
        ("SELECT lo_from_bytea(7, 'x')", "SELECT lo_unlink(7)", "SELECT lo_from_bytea(7, 'y')"),
        (
            "CREATE TYPE pair AS (a int, b int); CREATE TABLE t AS SELECT (1, 2)::pair AS p",
            "ALTER TYPE pair DROP ATTRIBUTE b",
            "ALTER TYPE pair ADD ATTRIBUTE b int",
        ),
        (
            "CREATE TABLE t AS SELECT pi() AS p",
            "SET extra_float_digits = -9; UPDATE t SET p = p + 1e-12",
            "SELECT 1",
        ),
        ("CREATE TYPE e AS ENUM ('a')", "ALTER TYPE e ADD VALUE 'b'; DELETE FROM orders", "SELECT 'b'::e"),
    ],
)
async def test_indirect_data_loss_needs_approval(database, setup, up, down):
    """Large objects, composite types, session settings and an untestable `down` hide nothing."""
    run(database, setup)
    with pytest.raises(StepNeedsApproval):
        await apply(up, down)


@pytest.mark.parametrize(
    ("migration", "edit"),
    [
        (BACKFILL, "UPDATE client SET label = 'edited' WHERE id = 1"),
        (BACKFILL, "UPDATE client SET label = NULL WHERE id = 1"),
        (SEED, "UPDATE client SET phone = '333' WHERE id = 9"),
        (SEED, 'INSERT INTO other."Note %" VALUES (9)'),
        (TIMESTAMP, "UPDATE client SET at = '2001-01-01' WHERE id = 1"),
        (CENTS, "UPDATE client SET credit = 0.01 WHERE id = 1"),
        (BACKUP, "UPDATE tag SET label = 'edited'"),
        (BACKUP, "DELETE FROM tag"),
        (EMPTY_COLUMN, "CREATE INDEX ON client (label)"),
        (
            ("ALTER TABLE event ADD n int", "ALTER TABLE event DROP n"),
            "INSERT INTO event VALUES (12, 'c', 1)",
        ),
        (
            ("SELECT setval('tag_id_seq', 50)", "SELECT setval('tag_id_seq', 1)"),
            "INSERT INTO tag DEFAULT VALUES",
        ),
    ],
)
async def test_undo_after_later_edit_raises_conflict(shop, migration, edit):
    """The undo changes nothing, even if the migration declared a loss."""
    receipt = await apply(*migration, restores="residue")
    run(shop, edit)
    edited = snapshot(shop), run(shop, "SELECT last_value FROM tag_id_seq")
    with pytest.raises(Conflict):
        await migrate_back(receipt)
    assert (snapshot(shop), run(shop, "SELECT last_value FROM tag_id_seq")) == edited


@pytest.mark.parametrize(
    ("migration", "edit", "grade", "survivor"),
    [
        (
            BACKFILL,
            "UPDATE client SET name = 'new'; DELETE FROM client WHERE id = 2",
            Grade.EXACT,
            "name = 'new'",
        ),
        (BACKFILL, "CREATE INDEX ON client (name); INSERT INTO client VALUES (7)", Grade.EXACT, "id = 7"),
        (BACKFILL, "VACUUM FULL client", Grade.EXACT, "id = 1"),
        (SEED, "UPDATE client SET name = 'new' WHERE id = 1", Grade.EXACT, "name = 'new'"),
        (CENTS, "INSERT INTO client (id, credit) VALUES (7, 950)", Grade.UNVERIFIED, "credit = 9.5"),
        (MOVE, "UPDATE client SET mobile = 'new'", Grade.UNVERIFIED, "phone = 'new'"),
        (MOVE, "SELECT 1", Grade.EQUIVALENT, "phone = '111'"),
        (
            (SEED[0], "DELETE FROM client WHERE name = 'seed'"),
            "UPDATE client SET name = 'x'",
            Grade.RESIDUE,
            "id = 9",
        ),
    ],
)
async def test_undo_succeeds_when_down_preserves_later_edit(shop, migration, edit, grade, survivor):
    """It is no conflict, and the grade shows how much could be compared."""
    receipt = await apply(*migration)
    run(shop, edit)
    assert (await migrate_back(receipt)).grade is grade
    assert run(shop, f"SELECT 1 FROM client WHERE {survivor}")


@pytest.mark.parametrize(
    "steps",
    [
        [
            (
                "ALTER TABLE client ADD debt numeric(10,2) DEFAULT '0' NOT NULL",
                "ALTER TABLE client DROP debt",
            )
        ],
        [
            ("CREATE VIEW v AS SELECT id FROM client", "DROP VIEW v"),
            (
                "DROP VIEW v; CREATE VIEW v AS SELECT id, name FROM client",
                "DROP VIEW v; CREATE VIEW v AS SELECT id FROM client",
            ),
        ],
        [BACKFILL, BACKFILL[::-1]],
        [
            ("CREATE TABLE t AS SELECT 1 AS n", "DROP TABLE t"),
            ("DROP TABLE t", "CREATE TABLE t AS SELECT 1 AS n"),
        ],
        [
            (
                "SET timezone = 'Asia/Tokyo'; SET search_path = other; CREATE TABLE t AS TABLE public.tag",
                "DROP TABLE other.t",
            )
        ],
        [BACKUP, CENTS, TIMESTAMP, (SWAP, SWAP)],
        [("CREATE EXTENSION citext", "DROP EXTENSION citext")],
        [("ALTER SCHEMA other RENAME TO moved", "ALTER SCHEMA moved RENAME TO other")],
        [
            (
                "ALTER TABLE event DETACH PARTITION event_high",
                "ALTER TABLE event ATTACH PARTITION event_high DEFAULT",
            )
        ],
    ],
)
async def test_correct_migrations_are_undone_exactly(shop, steps):
    """New object IDs, column numbers and spellings of a value make no difference."""
    before = snapshot(shop)
    for receipt in reversed([await apply(*step) for step in steps]):
        assert (await migrate_back(receipt)).grade is Grade.EXACT
    assert snapshot(shop) == before


async def test_trials_use_up_no_ids(shop):
    """A row gets the ID that a single run would give it, although `up` ran again for a table found late."""
    up = "INSERT INTO tag (label) VALUES ('b'); DO 'BEGIN UPDATE client SET name = name; END'"
    receipt = await apply(up, "DELETE FROM tag WHERE id = 2")
    assert run(shop, "SELECT id FROM tag WHERE label = 'b'") == [(2,)]
    assert (await migrate_back(receipt)).grade is Grade.EQUIVALENT


async def test_down_that_depends_on_session_of_up_is_rejected(shop):
    """It is rejected, because the undo runs in another session."""
    with pytest.raises(Refused, match="does not exist at line 2"):
        await apply("CREATE TEMP TABLE saved AS TABLE tag; DELETE FROM tag", "\nINSERT INTO tag TABLE saved")


async def test_undo_conflicts_with_later_no_op_migration_of_same_table(database):
    """The table stays, although the later migration changed nothing."""
    migration = "CREATE TABLE IF NOT EXISTS t (id int)", "DROP TABLE t", "equivalent"
    first = await apply(*migration)
    await apply(*migration)
    with pytest.raises(Conflict):
        await migrate_back(first)


async def test_undo_of_large_backfill_conflicts_only_on_edit_of_new_column(shop):
    """Its checksum still separates an edit of the new column from other writes."""
    run(shop, f"INSERT INTO client SELECT n, n FROM generate_series(10, {MAX_LISTED_ENTRIES + 20}) n")
    receipt = await apply(*BACKFILL)
    run(shop, "UPDATE client SET label = 'edited' WHERE id = 50")
    with pytest.raises(Conflict):
        await migrate_back(receipt)
    run(shop, "DELETE FROM client WHERE id = 50; UPDATE client SET phone = 'new'")
    assert (await migrate_back(receipt)).grade is Grade.EXACT


@pytest.mark.parametrize(
    ("up", "down"),
    [
        CENTS,
        SEED,
        BACKFILL,
        (SWAP, "SELECT 1"),
        ("ALTER TABLE client DROP phone", "ALTER TABLE client ADD phone text"),
        (
            "CREATE TABLE saved AS SELECT generate_series(1, 9); " + CENTS[0],
            CENTS[1] + "; DROP TABLE saved",
        ),
    ],
)
async def test_changing_a_table_above_the_limit(shop, monkeypatch, up, down):
    """It needs approval, and the undo is unverified."""
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "2")
    receipt, reason = await apply_with_approval(up, down)
    assert "public.client" in reason
    assert (await migrate_back(receipt)).grade is Grade.UNVERIFIED


async def test_migration_does_not_lock_table_above_row_limit(shop, monkeypatch):
    """Another session's open write does not hold up the migration."""
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "2")
    with psycopg.connect(shop) as writer:
        writer.execute("UPDATE client SET name = 'x' WHERE id = 1")
        receipt, _ = await apply_with_approval(*SEED)
        await migrate_back(receipt)


async def test_adding_to_a_table_above_the_limit(shop, monkeypatch):
    """It needs no approval, and later values in the new column are still a conflict."""
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "2")
    assert (
        await migrate_back(await apply("CREATE INDEX i ON client (name)", "DROP INDEX i"))
    ).grade is Grade.EXACT
    receipt = await apply(*EMPTY_COLUMN)
    run(shop, "UPDATE client SET label = 'edited' WHERE id = 3")
    with pytest.raises(Conflict):
        await migrate_back(receipt)
    run(shop, "UPDATE client SET label = NULL")
    assert (await migrate_back(receipt)).grade is Grade.UNVERIFIED


async def test_undo_conflicts_on_outgrown_table_until_row_limit_is_raised(shop, monkeypatch):
    """No approval covers an unchecked undo, so it waits for a higher limit."""
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "9")
    receipt = await apply(*SEED)
    run(shop, "INSERT INTO client SELECT generate_series(10, 50)")
    with pytest.raises(Conflict, match="RESCIND_MIGRATION_MAX_ROWS"):
        await migrate_back(receipt)
    monkeypatch.delenv("RESCIND_MIGRATION_MAX_ROWS")
    assert (await migrate_back(receipt)).grade is Grade.EXACT


async def test_unprivileged_role_migrates_but_hidden_rows_need_approval(shop, monkeypatch):
    """Tables that it cannot read are no obstacle, and rows that a policy hides are not taken for absent."""
    role = f"r{uuid4().hex}"
    run(shop, f"CREATE ROLE {role} LOGIN PASSWORD 'x'; CREATE SCHEMA rescind_marks AUTHORIZATION {role}")
    run(shop, f"GRANT ALL ON SCHEMA public TO {role}; ALTER TABLE client OWNER TO {role}")
    monkeypatch.setenv("RESCIND_DATABASES", json.dumps({"app": make_conninfo(shop, user=role, password="x")}))
    assert (await migrate_back(await apply(*BACKFILL))).grade is Grade.EXACT
    run(shop, "ALTER TABLE client ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    with pytest.raises(StepNeedsApproval):
        await apply(*MOVE)
    run(shop, f"DROP OWNED BY {role} CASCADE; DROP ROLE {role}")


@pytest.mark.parametrize(
    ("migration", "own", "edit", "is_safe"),
    [
        (
            ("ALTER TABLE client ADD IF NOT EXISTS phone text", "ALTER TABLE client DROP phone"),
            {},
            "",
            False,
        ),
        (("ALTER TABLE tag ADD IF NOT EXISTS at timestamptz", "ALTER TABLE tag DROP at"), {}, "", False),
        (BACKFILL, {"values": {"5": 3}}, "", True),
        (BACKFILL, {"values": {"5": 3}}, "UPDATE client SET label = 'edited' WHERE id = 1", False),
        (TIMESTAMP, {"values": {"5": 0}}, "", True),
        (TIMESTAMP, None, "", True),
        (
            (f"{TIMESTAMP[0]}; UPDATE client SET at = to_timestamp(phone::int), phone = NULL", TIMESTAMP[1]),
            {"values": {"5": 0}},
            "",
            False,
        ),
        (
            (
                "ALTER TABLE tag ADD IF NOT EXISTS at timestamptz DEFAULT now(), ADD u uuid DEFAULT gen_random_uuid()",
                "ALTER TABLE tag DROP at, DROP u",
            ),
            None,
            "",
            False,
        ),
        (("INSERT INTO client VALUES (9, random())", SEED[1]), None, "", True),
        ((SEED[0], "DELETE FROM client"), None, "", False),
        (("INSERT INTO client VALUES (9, random())", SEED[1]), {"rows": 1}, "", True),
        (SEED, {"rows": 1}, "UPDATE client SET phone = '333' WHERE id = 9", False),
    ],
)
async def test_marker_without_checksums_is_undone_only_if_no_data_is_lost(
    shop, migration, own, edit, is_safe
):
    """A migration of 0.1.0 or 0.2.0 is undone only if that destroys nothing, and is never graded exact."""
    receipt, _ = await apply_with_approval(*migration)
    run(shop, SHOP)
    before, oid = dump_rows(shop), run(shop, "SELECT 'client'::regclass::oid")[0][0]
    marker = {
        "name": "m",
        "touched": {},
        "changes": {},
        "own": own and {name: {oid: count} for name, count in own.items()},
    }
    view = f'VIEW rescind_marks."{receipt.call.key}"'
    run(shop, f"{migration[0]}; CREATE SCHEMA rescind_marks; CREATE {view} AS SELECT 1")
    run(shop, f"COMMENT ON {view} IS '{json.dumps(marker)}'; {edit}")
    if is_safe:
        assert (await migrate_back(receipt)).grade is Grade.UNVERIFIED
        assert dump_rows(shop) == before
    else:
        with pytest.raises(Conflict):
            await migrate_back(receipt)


async def test_add_column_with_a_numeric_default(database):
    """0.00 is the default 0, and not data."""
    request = AddColumn(database="app", table="orders", column="credit", type="numeric(10,2)", default=0)
    call = Call(request=request, key="k", undo_key="u")
    assert (await drop_column(Receipt(call=call, result=await add_column(call)))).grade is Grade.EXACT


async def test_later_migrations_set_the_same_values_again(shop):
    """The values are equal, but they now belong to the last migration."""
    receipts = [await apply(*step) for step in (CENTS, CENTS[::-1], CENTS)]
    with pytest.raises(Conflict):
        await migrate_back(receipts[0])
    assert {(await migrate_back(receipt)).grade for receipt in reversed(receipts)} == {Grade.EXACT}


async def test_later_steps_set_the_same_name_again(database):
    """The name is equal, but it now belongs to the last step."""
    requests = [
        RenameTable(database="app", table=old, to=new)
        for old, new in (("orders", "a"), ("a", "b"), ("b", "a"))
    ]
    calls = [Call(request=request, key=request.table, undo_key="u") for request in requests]
    receipts = [Receipt(call=call, result=await rename_table(call)) for call in calls]
    with pytest.raises(Conflict):
        await rename_table_back(receipts[0])
    assert {(await rename_table_back(receipt)).grade for receipt in reversed(receipts)} == {Grade.EXACT}


@pytest.mark.parametrize(
    "columns",
    ["repeat('x', 50000) AS body", ", ".join(f"0 AS c{n}" for n in range(40))],
    ids=["long", "many"],
)
async def test_wide_rows_count_towards_the_limit(database, monkeypatch, columns):
    """Compressed values and many columns make a table with few rows too costly to scan under a lock."""
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "100")
    run(database, f"CREATE TABLE t AS SELECT n, {columns} FROM generate_series(1, 50) AS n")
    with pytest.raises(StepNeedsApproval):
        await apply("UPDATE t SET n = n + 1", "UPDATE t SET n = n - 1")


async def test_up_takes_its_tables_over_the_limit(database, monkeypatch):
    """The undo still compares them."""
    monkeypatch.setenv("RESCIND_MIGRATION_MAX_ROWS", "2")
    receipt = await apply("INSERT INTO orders VALUES (9, 'x')", "DELETE FROM orders WHERE id = 9")
    assert (await migrate_back(receipt)).grade is Grade.EXACT

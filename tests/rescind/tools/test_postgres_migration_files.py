"""Migration files are read as their tools write them, and ambiguous ones are rejected with their line."""

import pytest
from pydantic import ValidationError

from rescind import Grade
from rescind.evidence import Refused
from rescind.parsing._validate_input import validate_new_input
from rescind.tools.postgres._migration_file import parse_down, parse_up
from rescind.tools.postgres.migration import Migrate, migrate_back
from tests.rescind.tools.postgres_fixtures import run, snapshot
from tests.rescind.tools.postgres_migrations import apply

UP, DOWN = "CREATE TABLE book (id int)", "DROP TABLE IF EXISTS book"
DBMATE = f"-- migrate:up\n{UP};\n\n-- migrate:down\n{DOWN};\n"
GOOSE = f"-- +goose Up\n-- +goose StatementBegin\n{UP};\n-- +goose StatementEnd\n-- +goose Down\n{DOWN};"
ALEMBIC = (
    f"BEGIN;\nCREATE TABLE alembic_version (version_num varchar(32) PRIMARY KEY);\n-- Running upgrade  -> a1\n{UP};\n"
    "INSERT INTO alembic_version VALUES ('a1') RETURNING alembic_version.version_num;\nCOMMIT;\n",
    f"BEGIN;\n-- Running downgrade a1 -> \n{DOWN};\nDROP TABLE alembic_version;\nCOMMIT;\n",
)
PRISMA = (
    f"/*\n Warnings: it's new\n*/\n-- AlterEnum\nBEGIN;\nCREATE TYPE \"Role\" AS ENUM ('A');\nCOMMIT;\n{UP};",
    f'{DOWN}; DROP TYPE "Role"',
)


@pytest.mark.parametrize("save", [str, lambda text: text and "\ufeff" + text.replace("\n", " \r\n")])
@pytest.mark.parametrize(
    ("up", "down"),
    [
        (f"BEGIN;\n{UP};\nCOMMIT;\n", f"start transaction;\n{DOWN};\nend work"),
        (DBMATE, ""),
        (DBMATE, DBMATE),
        (DBMATE, DOWN),
        (GOOSE, ""),
        (f"-- +migrate Down\n{DOWN}\n-- +migrate Up\nBEGIN; {UP}; COMMIT", ""),
        (f"-- Up Migration\n{UP};\n-- Down Migration\n{DOWN};", ""),
        (f"\\restrict k\nSET lock_timeout = 0;\n{UP};\n/*\n-- migrate:down\n*/\n\\unrestrict k", DOWN),
    ],
)
def test_sections_and_transaction_blocks(up, down, save):
    """Only the statements of the right direction remain, also in a file saved on Windows."""
    assert [statement.text for statement in parse_up(save(up))] == [UP]
    assert [statement.text for statement in parse_down(save(up), save(down))] == [DOWN]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT '\n-- migrate:down\n${name}', 'a\\', E'\\';'",
        "DO $x$ BEGIN\n-- +goose Down\nCOMMIT; END $x$",
        "CREATE RULE r AS ON DELETE TO t DO (SELECT 1; SELECT 2)",
        "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END AS case; END",
    ],
)
def test_text_inside_a_statement(statement):
    """Semicolons and markers there are left alone."""
    assert [parsed.text for parsed in parse_up(f"{statement}; {UP}")] == [statement, UP]


@pytest.mark.parametrize(
    ("up", "line"),
    [
        (f"\nBEGIN;\n{UP};", 2),
        (f"{UP};\r\nCOMMIT;", 2),
        (f"BEGIN;\n{UP};\nROLLBACK;", 3),
        (f"BEGIN;\nBEGIN;\n{UP};\nCOMMIT;", 2),
        (f"BEGIN READ ONLY;\n{UP};\nCOMMIT;", 1),
        (DBMATE + DBMATE, 6),
        (f"\n{UP};\n{DBMATE}", 2),
        (DBMATE.replace("EXISTS book", "EXISTS other"), 5),
        (DBMATE.replace(":down", ":dwon"), 4),
        (DBMATE.replace(":up", ":up transaction:false"), 1),
        (f"\n-- migrate:down\n{DOWN}", 2),
        (f"-- +goose NO TRANSACTION\n{GOOSE}", 1),
        (f"-- +goose ENVSUB ON\n{GOOSE}", 1),
        (f"{UP};\n-- //@UNDO\n{DOWN};", 2),
        (f"-- Up\n{UP};\n-- Down\n{DOWN};", 3),
        ("".join(ALEMBIC), 8),
        ("\nCREATE TABLE app_${tenant} (id int)", 2),
        (f"{UP};\n\\i more.sql", 2),
        (f"{UP};\nSELECT 'open", 2),
        (f"{UP};\n/* open", 2),
        (f"{UP};\nSELECT (1; COMMIT", 2),
        ("\nCREATE TABLE book\xa0(id int)", 2),
        ("-- empty", 1),
        (f"{UP} PARTITION BY LIST (id); CREATE TABLE p PARTITION OF book DEFAULT;\n{DOWN}", 2),
        (f"{UP};\n/* Down */\n{DOWN};", 3),
        (f"CREATE EXTENSION IF NOT EXISTS citext; {DOWN}; {UP}; CREATE INDEX ON book (id);\n{DOWN}", 2),
        (
            f'{UP}; INSERT INTO book VALUES (1); CREATE VIEW v AS TABLE book;\nDROP TABLE public."book" CASCADE',
            2,
        ),
        ("ALTER TABLE t ADD a int, ADD UNIQUE (a); UPDATE t SET a = 1;\nALTER TABLE t DROP COLUMN a", 2),
        ("CREATE INDEX i ON s.t (a); CREATE TYPE e AS ENUM ();\nDROP TYPE e; DROP INDEX s.i", 2),
        ("CREATE SCHEMA s; CREATE TABLE s.t (); GRANT ALL ON s.t TO app;\nDROP SCHEMA s CASCADE", 2),
        (
            "CREATE FUNCTION f(n int = 1) RETURNS trigger AS ''; "
            "CREATE TRIGGER g AFTER INSERT ON t EXECUTE FUNCTION f();\nDROP TRIGGER g ON t; DROP FUNCTION f(int)",
            2,
        ),
    ],
)
def test_ambiguous_migration_file_is_rejected_with_line_number(up, line):
    """New input is rejected with its line, and a stored request stays readable."""
    arguments = {"database": "app", "name": "m", "up": up, "down": DOWN}
    with pytest.raises(ValidationError) as caught:
        validate_new_input(Migrate, arguments)
    assert [detail["ctx"]["error"].line for detail in caught.value.errors()] == [line]
    assert Migrate(**arguments).up == up


@pytest.mark.parametrize(
    "up",
    [
        f"{UP}; UPDATE t SET a = id FROM book; {DOWN}",
        f"CREATE TABLE kept (); {UP}; INSERT INTO book VALUES (1); {DOWN}",
        f"{UP}; INSERT INTO book SELECT migrate_rows(); {DOWN}",
        f"CREATE TABLE book AS WITH gone AS (DELETE FROM t RETURNING *) TABLE gone; {DOWN}",
        f"{UP}; {DOWN}, other",
        f"{UP}; CREATE INDEX ON t (book); {DOWN}",
        f"{UP}; CREATE TABLE kept AS TABLE book; {DOWN} CASCADE",
        "CREATE SCHEMA IF NOT EXISTS s; DROP TABLE s.old",
        f"{UP}; {DOWN}; {UP}",
        "CREATE EXTENSION IF NOT EXISTS citext; CREATE TEMP TABLE t (); DROP TABLE t",
        "CREATE OR REPLACE VIEW v AS TABLE t; DROP VIEW v",
        f"{DOWN}; {UP}",
        f"{UP}; SET search_path = old; {DOWN}",
        "CREATE VIEW v AS TABLE t; DELETE FROM v; DROP VIEW v",
        "CREATE FUNCTION f(a int, b int) RETURNS int RETURN 1; DROP FUNCTION f(int)",
        "ALTER TABLE t ADD c int; UPDATE t SET c = a, a = b; ALTER TABLE t DROP c",
        "ALTER TABLE t ADD CONSTRAINT c CHECK (a IS NOT NULL), ALTER a SET NOT NULL; ALTER TABLE t DROP CONSTRAINT c",
    ],
)
def test_up_that_drops_its_own_object_beside_real_changes_is_accepted(up):
    assert len(parse_up(up)) == up.count(";") + 1


@pytest.mark.parametrize(
    ("up", "down"),
    [
        (UP, DOWN),
        ("ALTER TABLE orders RENAME TO sales", "ALTER TABLE sales RENAME TO orders"),
        ("INSERT INTO orders VALUES (3, 'jam')", "DELETE FROM orders WHERE id = 3"),
    ],
)
async def test_up_that_ends_with_its_down_is_rejected(database, up, down):
    before = snapshot(database)
    with pytest.raises(Refused, match="line 3 "):
        await apply(f"{up};\n-- Rollback (run manually)\n{down};", down)
    assert snapshot(database) == before


SEEDED = f"{UP}; INSERT INTO book VALUES (abs(1))"


@pytest.mark.parametrize(
    ("start", "down"),
    [
        (SEEDED, "SELECT 1"),
        (f"CREATE EXTENSION IF NOT EXISTS citext; {SEEDED}", f"{DOWN} CASCADE"),
        (f"CREATE TYPE kind AS ENUM (); DO $$ BEGIN {UP}; END $$", f"{DOWN}; DROP TYPE kind"),
        (f"CREATE TABLE other (); {UP}", DOWN),
    ],
)
async def test_up_that_the_trial_sees_dropping_its_table_is_rejected(database, start, down):
    before = snapshot(database)
    with pytest.raises(Refused, match="line 2 "):
        await apply(f"{start};\n{DOWN};", down)
    assert snapshot(database) == before


async def test_up_that_adds_a_type_with_a_scratch_table_is_applied(database):
    await apply(f"CREATE TYPE kind AS ENUM (); {SEEDED}; {DOWN}", "DROP TYPE kind")
    assert run(database, "SELECT to_regtype('kind') IS NOT NULL") == [(True,)]


def test_down_is_required_without_a_down_section():
    """The error names the field."""
    with pytest.raises(ValidationError) as caught:
        validate_new_input(Migrate, {"database": "app", "name": "m", "up": UP})
    assert [detail["loc"] for detail in caught.value.errors()] == [("down",)]


@pytest.mark.parametrize(("up", "down"), [(DBMATE, DOWN), (GOOSE, ""), ALEMBIC, PRISMA])
async def test_files_are_applied_and_undone(database, up, down):
    """The table exists after the step, and the undo leaves no trace."""
    before = snapshot(database)
    receipt = await apply(up, down)
    assert run(database, "SELECT count(*) FROM book") == [(0,)]
    assert (await migrate_back(receipt)).grade is Grade.EXACT
    assert snapshot(database) == before

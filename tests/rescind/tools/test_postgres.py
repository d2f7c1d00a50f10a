"""The PostgreSQL tools against a real server: what they do, find, undo, and leave alone."""

import asyncio
import json
from typing import LiteralString
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from rescind import Absent, Applied, Call, Grade, Receipt
from rescind.evidence import NOTHING, Conflict, NothingHappened, Refused, classify_error
from rescind.evidence.postgres import proves
from rescind.tools.postgres import (
    AddColumn,
    AddedColumn,
    RenamedTable,
    RenameTable,
    add_column,
    drop_column,
    find_added_column,
    find_renamed_table,
    rename_table,
    rename_table_back,
)
from rescind.tools.postgres._transaction import AUTO_CREATED_COMMENT, Cursor, apply_once
from tests.rescind.sagas import eventually
from tests.rescind.tools.attempts import ATTEMPT_SECONDS, AttemptRunner
from tests.rescind.tools.postgres_fixtures import ALIAS, GATE, closed_gate, run, snapshot, wait_for_sessions
from tests.support.faults import Fault
from tests.support.faults.postgres import PostgresFaults

RENAME = RenameTable(database="app", table="orders", to="purchases")
COLUMN = AddColumn(
    database="app", table="orders", column="note", type="varchar(20)", default="none", nullable=False
)


def renaming(request: RenameTable = RENAME, key: str = "rsc-1") -> Call[RenameTable]:
    return Call(request=request, key=key, undo_key=f"{key}-undo")


def adding(request: AddColumn = COLUMN, key: str = "rsc-1") -> Call[AddColumn]:
    return Call(request=request, key=key, undo_key=f"{key}-undo")


def renamed(call: Call[RenameTable], result: RenamedTable) -> Receipt[RenameTable, RenamedTable]:
    return Receipt(call=call, result=result)


def added(call: Call[AddColumn], result: AddedColumn) -> Receipt[AddColumn, AddedColumn]:
    return Receipt(call=call, result=result)


async def test_renamed_table_is_found_and_undone_exactly(database: str) -> None:
    """The undo leaves no trace, not even a marker. Repeating the call or the undo changes nothing."""
    before = snapshot(database)
    result = await rename_table(renaming())
    assert run(database, "SELECT count(*) FROM purchases") == [(2,)]
    after = snapshot(database)
    assert (await rename_table(renaming()), snapshot(database)) == (result, after)
    assert await find_renamed_table(renaming()) == Applied[RenamedTable](result=result)
    for grade in (Grade.EXACT, Grade.NOTHING):
        assert (await rename_table_back(renamed(renaming(), result))).grade is grade
        assert snapshot(database) == before
    assert await find_renamed_table(renaming()) == Absent()


async def test_undoing_a_renaming_that_never_was(database: str) -> None:
    """Nothing is undone, although a table of the new name is there."""
    run(database, "CREATE TABLE purchases (id int)")
    before = snapshot(database)
    receipt = renamed(renaming(), RenamedTable(oid=1, definition="x"))
    assert (await rename_table_back(receipt)).grade is Grade.NOTHING
    assert snapshot(database) == before


@pytest.mark.parametrize(
    ("request_", "why"),
    [
        (RenameTable(database="app", table="missing", to="x"), "no table public.missing"),
        (RenameTable(database="app", table="orders", to="taken"), "already exists"),
        (RenameTable(database="other", table="orders", to="x"), "no database 'other'.*known: app"),
        (RenameTable(database="app", table='orders"; DROP TABLE orders; --', to="x"), "no table"),
    ],
)
async def test_invalid_rename_is_rejected_without_changes(
    database: str, request_: RenameTable, why: str
) -> None:
    """It is refused and nothing has changed."""
    run(database, "CREATE TABLE taken (id int)")
    before = snapshot(database)
    with pytest.raises(Refused, match=why):
        await rename_table(renaming(request_))
    assert snapshot(database) == before
    assert run(database, "SELECT count(*) FROM orders") == [(2,)]


async def test_renaming_a_table_to_its_own_name(database: str) -> None:
    """It changes nothing and says so, and its undo changes nothing."""
    before = snapshot(database)
    call = renaming(RenameTable(database="app", table="orders", to="orders"))
    result = await rename_table(call)
    assert not result.changed
    assert (await rename_table_back(renamed(call, result))).grade is Grade.NOTHING
    assert snapshot(database) == before


@pytest.mark.parametrize(
    "theirs",
    [
        "CREATE TABLE orders (id int)",
        "ALTER TABLE purchases ADD COLUMN theirs int",
        "ALTER TABLE purchases RENAME TO elsewhere",
        "DROP TABLE purchases; CREATE TABLE purchases (id int PRIMARY KEY, item text NOT NULL)",
        "CREATE INDEX theirs ON purchases (id, item)",
    ],
)
async def test_undo_of_rename_after_table_change_raises_conflict(database: str, theirs: str) -> None:
    """Renaming back is a conflict, and their change survives."""
    result = await rename_table(renaming())
    run(database, theirs)
    after = snapshot(database)
    with pytest.raises(Conflict):
        await rename_table_back(renamed(renaming(), result))
    assert snapshot(database) == after


@pytest.mark.parametrize("theirs", ["DROP TABLE purchases", "ALTER TABLE purchases RENAME TO orders"])
async def test_undo_of_manually_reverted_rename_only_removes_marker(database: str, theirs: str) -> None:
    """There is nothing to undo, and the mark goes all the same."""
    result = await rename_table(renaming())
    run(database, theirs)
    assert (await rename_table_back(renamed(renaming(), result))).grade is Grade.NOTHING
    assert await find_renamed_table(renaming()) == Absent()


async def test_added_column_is_found_and_undone_exactly(database: str) -> None:
    """The column has its default in the old rows, and the undo leaves no trace."""
    before = snapshot(database)
    result = await add_column(adding())
    assert run(database, "SELECT DISTINCT note FROM orders") == [("none",)]
    assert await find_added_column(adding()) == Applied[AddedColumn](result=result)
    assert await add_column(adding()) == result
    assert (await drop_column(added(adding(), result))).grade is Grade.EXACT
    assert (await drop_column(added(adding(), result))).grade is Grade.NOTHING
    assert snapshot(database) == before


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({"column": "item"}, "column 'item' already exists"),
        ({"table": "missing"}, "no table"),
        ({"type": "no_such_type"}, "no type"),
        ({"type": "int primary key"}, "syntax error"),
        ({"type": "int", "default": "abc"}, "invalid input syntax"),
        ({"default": None}, "contains null values"),
    ],
)
async def test_invalid_column_is_rejected_and_undo_changes_nothing(
    database: str, changes: dict[str, object], why: str
) -> None:
    """It is refused, nothing has changed, and the undo of the refused call changes nothing either."""
    before = snapshot(database)
    call = adding(COLUMN.model_copy(update=changes))
    with pytest.raises(Refused, match=why):
        await add_column(call)
    assert await find_added_column(call) == Absent()
    receipt = added(call, AddedColumn(table=1, number=2, definition="x"))
    assert (await drop_column(receipt)).grade is Grade.NOTHING
    assert snapshot(database) == before


@pytest.mark.parametrize(
    "theirs",
    [
        "UPDATE orders SET note = 'mine' WHERE id = 2",
        "ALTER TABLE orders ALTER note TYPE text",
        "ALTER TABLE orders RENAME note TO remark",
        "ALTER TABLE orders ADD CHECK (length(note) > 1)",
        "CREATE INDEX theirs ON orders (id, note)",
        "CREATE VIEW theirs AS SELECT note FROM orders",
        "ALTER TABLE orders RENAME TO elsewhere",
        "ALTER TABLE orders DROP note; ALTER TABLE orders ADD note varchar(20) NOT NULL DEFAULT 'none'",
        "COMMENT ON COLUMN orders.note IS 'theirs'",
    ],
)
async def test_undo_of_added_column_in_use_raises_conflict(database: str, theirs: str) -> None:
    """Dropping it is a conflict, and data and everything built on it survive."""
    result = await add_column(adding())
    run(database, theirs)
    after = snapshot(database)
    with pytest.raises(Conflict):
        await drop_column(added(adding(), result))
    assert snapshot(database) == after


@pytest.mark.parametrize("theirs", ["ALTER TABLE orders DROP note", "DROP TABLE orders"])
async def test_undo_of_manually_dropped_column_is_graded_nothing(database: str, theirs: str) -> None:
    """There is nothing to undo."""
    result = await add_column(adding())
    run(database, theirs)
    assert (await drop_column(added(adding(), result))).grade is Grade.NOTHING
    assert await find_added_column(adding()) == Absent()


async def test_undo_of_json_column_distinguishes_default_from_data(database: str) -> None:
    """Its default is told from data all the same."""
    call = adding(AddColumn(database="app", table="orders", column="note", type="json", default="{}"))
    before = snapshot(database)
    assert (await drop_column(added(call, await add_column(call)))).grade is Grade.EXACT
    assert snapshot(database) == before
    result = await add_column(call)
    run(database, """UPDATE orders SET note = '{"a": 1}' WHERE id = 1""")
    with pytest.raises(Conflict, match="contains data"):
        await drop_column(added(call, result))


async def test_many_first_calls_at_once(database: str) -> None:
    """All of them come through, in spite of the table of marks that each finds missing; so do their undos."""
    run(database, "".join(f"CREATE TABLE t{n} (id int);" for n in range(8)))
    before = snapshot(database)
    calls = [renaming(RenameTable(database="app", table=f"t{n}", to=f"u{n}"), f"rsc-{n}") for n in range(8)]
    results = await asyncio.gather(*(rename_table(call) for call in calls))
    receipts = [renamed(call, result) for call, result in zip(calls, results, strict=True)]
    undone = await asyncio.gather(*(rename_table_back(receipt) for receipt in receipts))
    assert {each.grade for each in undone} == {Grade.EXACT}
    assert snapshot(database) == before


async def test_calls_undos_and_lookups_in_one_another_s_way(database: str) -> None:
    """The table of marks comes and goes with the last of them, and nobody trips over it."""
    run(database, "".join(f"CREATE TABLE t{n} (id int);" for n in range(4)))
    before = snapshot(database)

    async def there_and_back(name: str) -> None:
        for turn in range(12):
            call = renaming(
                RenameTable(database="app", table=f"t{name}", to=f"u{name}"), f"rsc-{name}-{turn}"
            )
            assert isinstance(await find_renamed_table(call), Absent)
            result = await rename_table(call)
            assert await find_renamed_table(call) == Applied[RenamedTable](result=result)
            await rename_table_back(renamed(call, result))

    await asyncio.gather(*(there_and_back(str(n)) for n in range(4)))
    assert snapshot(database) == before


async def test_undo_keeps_marker_of_another_saga(database: str) -> None:
    """One call's undo leaves the other's mark, and the last undo drops the table of marks."""
    before = snapshot(database)
    column, table = adding(key="rsc-a"), renaming(key="rsc-b")
    a, b = await add_column(column), await rename_table(table)
    await rename_table_back(renamed(table, b))
    assert await find_added_column(column) == Applied[AddedColumn](result=a)
    await drop_column(added(column, a))
    assert snapshot(database) == before


async def test_undo_keeps_preexisting_marker_table(database: str) -> None:
    """An administrator's table is used and never dropped."""
    run(
        database,
        "CREATE SCHEMA rescind_marks; CREATE TABLE rescind_marks.rescind_effects "
        "(key text PRIMARY KEY, tool text NOT NULL, effect jsonb NOT NULL, made_at timestamptz DEFAULT now())",
    )
    before = snapshot(database)
    await rename_table_back(renamed(renaming(), await rename_table(renaming())))
    assert snapshot(database) == before


async def test_lookup_waits_for_open_transaction_with_same_key(database: str) -> None:
    """While an attempt of the key may still commit, the lookup does not say absent."""
    async with await psycopg.AsyncConnection.connect(database) as attempt:
        await attempt.execute("SELECT pg_advisory_xact_lock(hashtextextended('rsc-1', 0))")
        lookup = asyncio.create_task(find_renamed_table(renaming()))
        await wait_for_sessions(database, "advisory")
        assert not lookup.done()
        await attempt.rollback()
        assert await lookup == Absent()


# libpq reads the second as a host and port.
@pytest.mark.parametrize("login", ["me:hush", "127.0.0.1:hush/hush"])
async def test_unreachable_server_reports_no_effect_without_password(
    login: str, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing happened, another attempt makes sense, and no password is shown."""
    monkeypatch.setenv("RESCIND_DATABASES", json.dumps({"app": f"postgresql://{login}@{closed_address}/app"}))
    with pytest.raises(NothingHappened) as caught:
        await rename_table(renaming())
    assert "hush" not in str(caught.value)


async def test_invalid_dsn_is_rejected_without_leaking_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """The call is refused, and neither the error nor its cause shows the address."""
    monkeypatch.setenv("RESCIND_DATABASES", '{"app": "me hush"}')
    with pytest.raises(Refused, match="is invalid") as caught:
        await rename_table(renaming())
    assert caught.value.__cause__ is None
    assert "hush" not in str(caught.value)


async def test_commit_after_attempt_deadline_has_no_effect(database: str) -> None:
    """The server has the attempt's deadline. Once it has ended the transaction, the commit has no effect."""
    before = snapshot(database)
    limits = (
        "SELECT setting::int / 1000 FROM pg_settings WHERE name ~ '^statement_timeout|transaction.*timeout'"
    )

    async def stall(cursor: Cursor) -> RenamedTable:
        await cursor.execute("ALTER TABLE orders RENAME TO purchases")
        await cursor.execute(limits)
        assert set(await cursor.fetchall()) == {(ATTEMPT_SECONDS - 2,)}  # the rest is reserved for reporting
        await cursor.execute("SET LOCAL idle_in_transaction_session_timeout = '1s'")
        session = f"SELECT 1 FROM pg_stat_activity WHERE pid = {cursor.connection.info.backend_pid}"
        await eventually(lambda: not run(database, session))
        return RenamedTable(oid=1, definition="x", changed=False)

    with pytest.raises(psycopg.errors.IdleInTransactionSessionTimeout) as caught:
        await apply_once("app", "rsc-1", "postgres.rename_table", RenamedTable, stall)
    assert classify_error(caught.value, proves) == NOTHING
    assert classify_error(psycopg.errors.TransactionTimeout(), proves) == NOTHING  # PostgreSQL 17 and later
    assert snapshot(database) == before


@pytest.mark.parametrize(
    ("statement", "evidence"),
    [
        ("SELECT pg_terminate_backend(pg_backend_pid())", NothingHappened),
        ("DO $$ BEGIN RAISE EXCEPTION 'declined'; END $$", Refused),
        ("SET LOCAL statement_timeout = 100; SELECT pg_sleep(600)", Refused),
        ("DO $$ BEGIN RAISE 'transaction timeout' USING ERRCODE = '25P04'; END $$", Refused),
        ("INSERT INTO orders VALUES (1, 'twice')", Refused),
    ],
)
async def test_error_before_commit_is_classified_as_no_effect(
    database: str, statement: LiteralString, evidence: type[Exception]
) -> None:
    """It is proven that nothing happened, a lost connection included; whether to try again is by its code."""
    before = snapshot(database)

    async def change(cursor: Cursor) -> RenamedTable:
        await cursor.execute(statement)
        return RenamedTable(oid=1, definition="x")

    with pytest.raises(evidence):
        await apply_once("app", "rsc-1", "postgres.rename_table", RenamedTable, change)
    assert snapshot(database) == before


async def test_hanging_commit_is_rolled_back_before_attempt_deadline(
    database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server ends its transaction while the attempt can still report: psycopg waits for that when it is cut off."""

    async def cut_off(call: Call[RenameTable]) -> RenamedTable:
        async with asyncio.timeout(1):
            return await rename_table(call)

    before = snapshot(database)
    async with PostgresFaults(database, {"rename table": r"\brename\s+to\b"}) as faults:
        monkeypatch.setenv("RESCIND_DATABASES", json.dumps({ALIAS: faults.through(database)}))
        await faults.plan("rename table", [Fault.HANG_BEFORE])
        with pytest.raises((TimeoutError, psycopg.Error)):
            await AttemptRunner().run_async(cut_off, renaming(), seconds=4)
    assert snapshot(database) == before


async def test_everything_is_published(database: str) -> None:
    """What proves a change is no table, which a publication of all tables would have and its subscribers would not."""
    run(database, "CREATE PUBLICATION everything FOR ALL TABLES")
    published = "SELECT schemaname, tablename FROM pg_publication_tables ORDER BY 1, 2"
    result = await add_column(adding())
    assert run(database, published) == [("public", "orders")]
    assert (await drop_column(added(adding(), result))).grade is Grade.EXACT


async def test_lookup_and_retry_see_committed_change_under_repeatable_read(database: str) -> None:
    """A lookup that has waited for the attempt sees what it did, and a second attempt does nothing more."""
    name = database.rpartition("/")[2]
    run(database, f"ALTER DATABASE {name} SET default_transaction_isolation = 'repeatable read'")

    async def change(cursor: Cursor) -> RenamedTable:
        await cursor.execute(f"ALTER TABLE orders RENAME TO purchases; {GATE}".encode())
        return RenamedTable(oid=1, definition="x")

    def attempt() -> asyncio.Task[RenamedTable]:
        return asyncio.create_task(apply_once("app", "rsc-1", "postgres.rename_table", RenamedTable, change))

    with closed_gate(database):
        first = attempt()
        await wait_for_sessions(database, "PgSleep")
        lookup, second = asyncio.create_task(find_renamed_table(renaming())), attempt()
        await wait_for_sessions(database, "advisory", 2)
    assert (await lookup, await second) == (Applied[RenamedTable](result=await first), await first)


async def test_undo_reads_and_drops_legacy_marker_table(database: str) -> None:
    """Its table is read, undone from, and dropped with the last row."""
    before = snapshot(database)
    result = await rename_table(renaming())
    run(
        database,
        "DROP SCHEMA rescind_marks CASCADE; CREATE SCHEMA rescind_marks; CREATE TABLE rescind_marks.rescind_effects "
        "(key text PRIMARY KEY, tool text NOT NULL, effect jsonb NOT NULL, made_at timestamptz DEFAULT now())",
    )
    run(database, f"COMMENT ON TABLE rescind_marks.rescind_effects IS '{AUTO_CREATED_COMMENT}'")
    row = f"('rsc-1', 'postgres.rename_table', '{result.model_dump_json()}')"
    run(database, f"INSERT INTO rescind_marks.rescind_effects VALUES {row}")
    column = await add_column(adding(COLUMN.model_copy(update={"table": "purchases"}), "rsc-2"))
    assert await find_renamed_table(renaming()) == Applied[RenamedTable](result=result)
    call = adding(COLUMN.model_copy(update={"table": "purchases"}), "rsc-2")
    assert (await drop_column(added(call, column))).grade is Grade.EXACT
    assert (await rename_table_back(renamed(renaming(), result))).grade is Grade.EXACT
    assert snapshot(database) == before


async def test_role_without_create_schema_is_rejected_until_schema_exists(
    database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is told what it lacks and who can help; once that is done it works."""
    name = f"r{uuid4().hex}"
    run(database, f"CREATE ROLE {name} LOGIN PASSWORD 'x'; ALTER TABLE orders OWNER TO {name}")
    run(database, f"GRANT CREATE ON SCHEMA public TO {name}")
    address = make_conninfo(database, user=name, password="x")
    monkeypatch.setenv("RESCIND_DATABASES", json.dumps({ALIAS: address}))
    with pytest.raises(Refused, match="CREATE SCHEMA rescind_marks AUTHORIZATION"):
        await rename_table(renaming())
    run(database, f"CREATE SCHEMA rescind_marks AUTHORIZATION {name}")
    result = await rename_table(renaming())
    assert (await rename_table_back(renamed(renaming(), result))).grade is Grade.EXACT
    assert run(database, "SELECT count(*) FROM pg_namespace WHERE nspname = 'rescind_marks'") == [(1,)]
    run(database, f"DROP OWNED BY {name} CASCADE; DROP ROLE {name}")


@pytest.mark.parametrize(("change", "call"), [(add_column, adding()), (rename_table, renaming())])
async def test_change_behind_long_reader_fails_fast_with_no_effect(database: str, change, call) -> None:
    """An attempt that has an hour still gives up, so that other queries do not queue behind it."""
    before = snapshot(database)
    async with await psycopg.AsyncConnection.connect(database) as reader:
        await reader.execute("SELECT * FROM orders")
        with pytest.raises(NothingHappened, match=r"lock timeout.*Another session is using the table"):
            await AttemptRunner().run_async(change, call, seconds=3600)
    assert snapshot(database) == before


@pytest.mark.parametrize("default", ["now()", "NOW", "today"])
async def test_column_default_that_freezes_current_time_is_rejected(database: str, default: str) -> None:
    """It would be the same time in all rows to come, which nobody means."""
    before = snapshot(database)
    column = AddColumn(database="app", table="orders", column="at", type="timestamptz", default=default)
    with pytest.raises(Refused, match="every future row the same time"):
        await add_column(adding(column))
    assert snapshot(database) == before

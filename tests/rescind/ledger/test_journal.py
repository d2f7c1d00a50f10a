"""The journal: it is only added to, and every line was written by a statement that may make its change."""

from collections.abc import Callable
from importlib.resources import files
from itertools import product

import psycopg
import pytest

from rescind import Restoration
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import RECORD_TRANSITIONS, SAGA_TRANSITIONS
from rescind.ledger import Ledger, install
from tests.rescind.ledger.postgres import Server
from tests.rescind.ledger.steps import applied, stuck, undone

At = Callable[..., EffectAddress]


@pytest.mark.parametrize(
    "statement",
    ["update rescind.journal set event = 'x'", "delete from rescind.journal", "truncate rescind.journal"],
)
async def test_change_of_a_line(ledger: Ledger, admin_dsn: str, address: At, statement: str) -> None:
    """Not even the administrator changes the journal by accident."""
    await undone(ledger, address())
    with (
        psycopg.connect(admin_dsn) as connection,
        pytest.raises(psycopg.Error, match="append-only"),
    ):
        connection.execute(statement.encode())


async def test_journaled_transitions_come_from_permitted_statements(
    ledger: Ledger, admin_dsn: str, address: At
) -> None:
    """Every change of a state in this database's journal was made by a statement that the tables name."""
    await applied(ledger, address())
    own_undo = address("c")
    await applied(ledger, own_undo)
    assert await ledger.cancel_out(own_undo.saga, [own_undo.key], Restoration.nothing("its opposite has run"))
    await stuck(ledger, address("b"))
    forged = list({each.saga for each in (await ledger.verify()).differences})
    with psycopg.connect(admin_dsn) as connection:
        records = _changes(connection, "effect", "body ->> 'key'", forged)
        sagas = _changes(connection, "saga", "saga", forged)
    legal = {(t.from_, t.to, by) for t in RECORD_TRANSITIONS for by in t.by}
    legal_sagas: set[tuple[object, ...]] = {(t.from_, t.to, by) for t in SAGA_TRANSITIONS for by in t.by}
    # A saga that opens and closes within one statement has one line for both.
    legal_sagas |= {(a, "closed", by) for a, to, by in legal_sagas if to == "unwinding"}
    assert records
    assert records - legal == set()
    assert {change for change in sagas if change[0] is not None} - legal_sagas == set()


SAMPLES = {"jsonb": ["7", "null"], "boolean": ["true"], "timestamp with time zone": ["2026-01-01"]}


@pytest.mark.parametrize(
    ("table", "shortcut"),
    [("saga", "state_changes"), ("effect", "first_changes"), ("effect", "outcome_changes")],
)
def test_change_of_any_column_is_journaled_as_if_whole_rows_were_compared(
    admin_dsn: str, table: str, shortcut: str
) -> None:
    """A shortcut may decline with null, but must not leave a change out."""
    with psycopg.connect(admin_dsn, options="-c search_path=rescind") as connection:
        columns = connection.execute(
            "select attname, atttypid::regtype::text from pg_attribute"
            " where attrelid = %s::regclass and attnum > 0 order by attnum",
            [table],
        ).fetchall()
        compare = f"""
            select changes(to_jsonb(was), to_jsonb(become) - '{{saga,stage,n,head}}'::text[]),
                all_changes(was, become), {shortcut}(was, become)
            from (select %s::{table}, %s::{table}) as rows (was, become)"""
        for name, kind in columns:
            values = ["", *SAMPLES.get(kind, ["{7}" if kind.endswith("[]") else "7"])]
            rows = [f"({','.join(value * (other == name) for other, _ in columns)})" for value in values]
            for pair in product(rows, rows):
                [(expected, whole, short)] = connection.execute(compare.encode(), pair)
                assert whole == expected, name
                assert short == expected or (short is None and name != "state"), name


@pytest.mark.parametrize("is_added_first", [False, True])
async def test_administrator_can_add_and_drop_a_column(server: Server, is_added_first) -> None:
    """The column may exist when the functions are defined, as in an upgrade."""
    name = f"columns_{is_added_first}".lower()
    install(dsn := server.create_database(name))
    with psycopg.connect(dsn, autocommit=True, options="-c search_path=rescind") as connection:
        for step, change in (("a", "add column tenant text"), ("b", "drop column tenant")):
            connection.execute(f"alter table saga {change}; alter table effect {change}".encode())
            if is_added_first and step == "a":
                connection.execute(files("rescind._core.ledger").joinpath("sql/journal.sql").read_bytes())
            async with Ledger(dsn, connections=1) as ledger:
                at = EffectAddress(f"namespace/{step}/run", 0, f"{step}/run/a", (1,))
                await undone(ledger, at)
                assert [effect.state for effect in (await ledger.show(at.saga)).effects] == ["undone"]
                assert (await ledger.verify("namespace")).differences == []
    server.drop_database(name)


def _changes(
    connection: psycopg.Connection[tuple[object, ...]], subject: str, name: str, but: list[str]
) -> set[tuple[object, ...]]:
    rows = connection.execute(
        f"select distinct lag(state) over (partition by name order by saga, n), state, event from ("
        f" select saga, n, event, {name} as name, body -> '{subject}' ->> 'state' as state"
        f" from rescind.journal where body -> '{subject}' ? 'state'"
        " and saga <> all (%s)) as lines".encode(),
        (but,),
    )
    return set(rows.fetchall())

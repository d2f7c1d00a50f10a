"""Generated migrations on populated tables. The oracle runs the same SQL directly and compares plain dumps."""

import os
import random
from collections import Counter

import psycopg
import pytest

from rescind import Grade
from rescind.evidence import Conflict, Refused
from rescind.tools.postgres.migration import migrate_back
from tests.rescind.tools.postgres_fixtures import run, snapshot
from tests.rescind.tools.postgres_migrations import SHOP, apply_with_approval, dump_rows

pytestmark = pytest.mark.trial

COLUMNS = [("client", "name"), ("client", "phone"), ("event", "kind"), ("tag", "label")]
SENTINEL = "@-@"
"""A later edit that no case change or reversal alters."""

# Each `up` has several `down`s. Whether one restores the data depends on the rows, and only the oracle decides.
OPERATIONS = {
    "ALTER TABLE {t} ADD {x} text DEFAULT '0'": ["ALTER TABLE {t} DROP {x}", "ALTER TABLE {t} DROP {c}"],
    "ALTER TABLE {t} ADD {x} text; UPDATE {t} SET {x} = {c}": ["ALTER TABLE {t} DROP {x}"],
    "ALTER TABLE {t} RENAME {c} TO {x}": [
        "ALTER TABLE {t} RENAME {x} TO {c}",
        "ALTER TABLE {t} DROP {x}, ADD {c} text",
    ],
    "ALTER TABLE {t} ALTER {c} TYPE varchar(3) USING left({c}, 3)": ["ALTER TABLE {t} ALTER {c} TYPE text"],
    "UPDATE {t} SET {c} = upper({c}) WHERE id > {n}": ["UPDATE {t} SET {c} = lower({c}) WHERE id > {n}"],
    "UPDATE {t} SET {c} = reverse({c})": ["UPDATE {t} SET {c} = reverse({c})", "UPDATE {t} SET {c} = {c}"],
    "UPDATE {t} SET {c} = '' WHERE {c} IS NULL": ["UPDATE {t} SET {c} = nullif({c}, '')"],
    "INSERT INTO {t} (id) VALUES ({n}) ON CONFLICT DO NOTHING": [
        "DELETE FROM {t} WHERE id = {n}",
        "SELECT 1",
    ],
    "CREATE TABLE {x} AS TABLE {t}; DELETE FROM {t}": [
        "INSERT INTO {t} TABLE {x}; DROP TABLE {x}",
        "INSERT INTO {t} SELECT DISTINCT * FROM {x}; DROP TABLE {x}",
    ],
    "CREATE TABLE {x} AS TABLE {t}; TRUNCATE {t} CASCADE": ["INSERT INTO {t} TABLE {x}; DROP TABLE {x}"],
    "CREATE INDEX {x} ON {t} ({c})": ["DROP INDEX {x}", "SELECT 1"],
    "INSERT INTO job VALUES ({n})": ["DELETE FROM job"],
}


def generate_case(rng):
    setup, ups, downs = SHOP.replace("now()", "'2020-01-01'"), [], []
    for table, column in COLUMNS * 2:
        value = rng.choice(["NULL", "''", "'abc'", "'aba'", "'Abcd'", "'NULL'"])
        setup += f"INSERT INTO {table} (id, {column}) VALUES ({rng.randint(4, 12)}, {value}) ON CONFLICT DO NOTHING;"
    for number, (table, column) in enumerate(rng.sample(COLUMNS, rng.randint(1, 2))):
        up = rng.choice(list(OPERATIONS))
        names = {"t": table, "c": column, "x": f"x{number}", "n": rng.randint(1, 14)}
        wrapper = rng.choice(["{}", "{}", "DO $$ BEGIN {}; END $$"])
        ups.append(wrapper.format(up.format(**names)))
        downs.insert(0, wrapper.format(rng.choice(OPERATIONS[up]).format(**names)))
    return setup, "; ".join(ups), "; ".join(downs)


def edit_a_row(database, rng, up):
    query = (
        "SELECT table_name, column_name FROM information_schema.columns WHERE table_schema = 'public' AND "
    )
    columns = run(database, query + "udt_name = 'text' ORDER BY 1, 2")
    table, column = rng.choice([entry for entry in columns if entry[0] in up and entry[1] in up] or columns)
    run(database, f"UPDATE {table} SET {column} = '{SENTINEL}' WHERE id = (SELECT max(id) FROM {table})")


def dump_schema(database):
    state = snapshot(database)
    return [row[:3] + row[4:] for row in state["columns"]], state["constraints"], state["indexes"]


def predict_loss(database, setup, up, down):
    run(database, setup)
    before = dump_rows(database)
    run(database, up)
    run(database, down)
    rows = dump_rows(database).elements()
    return bool(
        before - Counter((table, frozenset(cell for cell in row if cell[0][0] != "x")) for table, row in rows)
    )


async def check_case(database, seed):
    rng = random.Random(seed)
    setup, up, down = generate_case(rng)
    case = f"seed {seed}: {up} / {down}"
    try:
        is_lossy = predict_loss(database, setup, up, down)
    except psycopg.Error:
        return "invalid"
    expected = dump_rows(database), dump_schema(database)
    run(database, setup)
    is_exact = (dump_rows(database), dump_schema(database)) == expected
    try:
        receipt, reason = await apply_with_approval(up, down)
    except Refused:
        assert (is_exact, is_lossy) == (False, False), case
        return "leftover"
    assert bool(reason) == is_lossy, case
    if rng.random() < 0.5:
        edit_a_row(database, rng, up)
    if SENTINEL in str(dump_rows(database)):
        return await check_edit_survives(database, receipt, case)
    assert ((await migrate_back(receipt)).grade is Grade.EXACT) == is_exact, case
    assert (dump_rows(database), dump_schema(database)) == expected, case
    return "lossy" if is_lossy else "restored"


async def check_edit_survives(database, receipt, case):
    try:
        await migrate_back(receipt)
        outcome = "edit kept"
    except Conflict:
        outcome = "conflict"
    assert SENTINEL in str(dump_rows(database)), case
    return outcome


@pytest.mark.timeout(900)
@pytest.mark.parametrize("batch", range(20 if os.environ.get("RESCIND_SOAK") else 1))
async def test_generated_migrations_match_oracle_on_approval_and_grade(database, batch):
    """Approval is needed exactly if data is lost, `exact` is given exactly if all is equal, and edits survive."""
    outcomes = {await check_case(database, batch * 40 + number) for number in range(40)}
    if batch == 0:  # guards the generator; other seeds may happen to miss an outcome
        assert outcomes >= {"lossy", "restored", "conflict", "edit kept"}

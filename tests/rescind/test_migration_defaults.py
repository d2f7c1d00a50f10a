"""A migration's undo drops no value that a default has generated since, and claims no more than it has tested."""

import json
from contextlib import nullcontext

import pytest

from rescind import Call, Grade, Receipt
from rescind.evidence import Conflict, Refused
from rescind.tools.postgres.migration import Migrate, migrate, migrate_back
from tests.rescind.tools.postgres_fixtures import database, run, server
from tests.rescind.tools.postgres_migrations import apply

__all__ = ["database", "server"]


@pytest.mark.parametrize(
    ("column", "later", "is_conflict"),
    [
        ("uuid DEFAULT gen_random_uuid()", "INSERT INTO t VALUES (3)", True),
        ("timestamptz DEFAULT now()", "INSERT INTO t VALUES (3, '2031-05-01')", True),
        ("uuid DEFAULT gen_random_uuid()", "DELETE FROM t WHERE id = 2", False),
        ("timestamptz DEFAULT now()", "INSERT INTO t VALUES (3)", True),
        ("timestamptz DEFAULT now()", "UPDATE t SET added = '2031-05-01' WHERE id = 1", True),
        ("timestamptz DEFAULT now()", "UPDATE t SET id = id", False),
        ("int DEFAULT 7", "INSERT INTO t VALUES (3)", False),
    ],
)
@pytest.mark.parametrize("has_checksums", [True, False])
async def test_generated_value_of_a_later_row_is_a_conflict(
    database: str, column: str, later: str, is_conflict: bool, has_checksums: bool
) -> None:
    run(database, "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    up, down = f"ALTER TABLE t ADD added {column}", "ALTER TABLE t DROP added"
    call = Call(request=Migrate(database="app", name="m", up=up, down=down), key="k", undo_key="k-undo")
    receipt = Receipt(call=call, result=await migrate(call))
    if not has_checksums:  # as 0.1.0 migrated
        marker, view = json.dumps({"name": "m", "touched": {}}), 'VIEW rescind_marks."k"'
        run(database, f"{down}; DROP {view}")
        run(database, f"{up}; CREATE {view} AS SELECT 1; COMMENT ON {view} IS '{marker}'")
    run(database, later)

    with pytest.raises(Conflict) if is_conflict else nullcontext():
        await migrate_back(receipt)

    assert len(run(database, "TABLE t")[0]) == (2 if is_conflict else 1)


async def test_down_that_cannot_be_tested_is_not_accepted_as_exact(database: str) -> None:
    run(database, "CREATE TYPE mood AS ENUM ('new'); CREATE TABLE visit (mood mood)")
    up, down = "ALTER TYPE mood ADD VALUE 'sad'", "DELETE FROM visit WHERE mood = 'sad'"
    with pytest.raises(Refused):
        await apply(up, down, "exact")
    receipt = await apply(up, down, "equivalent")  # this would fail if the value had been added
    assert (await migrate_back(receipt)).grade is Grade.RESIDUE

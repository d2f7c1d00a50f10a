"""The current code finds and undoes a migration by the marker that a release committed with it."""

import json
import uuid
from typing import Any

import psycopg
import pytest

from rescind import Absent, Applied, Grade, Receipt
from rescind.evidence import Conflict
from rescind.tools.postgres.migration import Migrate, Migration, find_migration, migrate_back
from tests.compat.released.compare import list_releases, load_snapshot
from tests.compat.released.samples.record_migration import BEFORE_MIGRATION
from tests.rescind.ledger.postgres import Server
from tests.rescind.tools.postgres_fixtures import run, snapshot

pytestmark = [pytest.mark.ci, pytest.mark.parametrize("release", list_releases("migration.json"))]


@pytest.fixture
def sample(server: Server, release: str) -> dict[str, Any]:
    """A marker's digests vary by major version, so its undo is a conflict on some later ones."""
    [(major,)] = run(server.dsn(), "SELECT current_setting('server_version_num')::int / 10000")
    samples = load_snapshot(f"{release}/migration.json")
    if str(major) not in samples:
        pytest.skip(f"the marker was recorded on PostgreSQL {' and '.join(samples)}")
    return samples[str(major)]


@pytest.fixture
def database(server: Server, sample: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> str:
    dsn = server.create_database(uuid.uuid4().hex)
    with psycopg.connect(dsn) as connection:
        connection.execute("\n".join(sample["dump"]).encode())
    monkeypatch.setenv("RESCIND_DATABASES", json.dumps({"app": dsn}))
    return dsn


@pytest.fixture
def receipt(sample: dict[str, Any]) -> Receipt[Migrate, Migration]:
    return Receipt[Migrate, Migration].model_validate_json(json.dumps(sample["receipt"]))


async def test_undo_restores_the_database_and_removes_the_marker(
    server: Server, database: str, receipt: Receipt[Migrate, Migration]
) -> None:
    original = server.create_database(uuid.uuid4().hex)
    run(original, BEFORE_MIGRATION)
    found = await find_migration(receipt.call)
    assert isinstance(found, Applied)
    assert found.result == receipt.result

    run(database, "CREATE TABLE busy (id serial PRIMARY KEY)")
    with psycopg.connect(database) as other:
        other.execute("DROP TABLE busy")  # an unrelated lock, until the block ends
        assert (await migrate_back(receipt)).grade is Grade.EXACT

    assert snapshot(database) == snapshot(original)
    assert isinstance(await find_migration(receipt.call), Absent)


async def test_undo_after_a_later_write_conflicts_and_changes_nothing(
    database: str, receipt: Receipt[Migrate, Migration]
) -> None:
    run(database, "INSERT INTO tier VALUES ('silver')")
    before = snapshot(database)
    with pytest.raises(Conflict, match=r"public\.tier"):
        await migrate_back(receipt)
    assert snapshot(database) == before

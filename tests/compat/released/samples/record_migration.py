"""Record a database after a migration, with the marker and the receipt that its undo needs."""

import asyncio
import json
from pathlib import Path

import psycopg
import pytest

from rescind import Call, Receipt
from rescind.tools.postgres.migration import Migrate, migrate
from tests.compat.released.samples import dump_database
from tests.rescind.ledger.postgres import Server

BEFORE_MIGRATION = """
CREATE TABLE client (id int PRIMARY KEY, name text NOT NULL);
INSERT INTO client VALUES (1, 'Ann'), (2, 'Bo');
"""
_UP = """
CREATE TABLE tier (name text PRIMARY KEY);
INSERT INTO tier VALUES ('basic'), ('gold');
ALTER TABLE client ADD COLUMN tier text DEFAULT 'basic';
INSERT INTO client VALUES (3, 'House account', 'gold');
"""
_DOWN = "DELETE FROM client WHERE id = 3; ALTER TABLE client DROP COLUMN tier; DROP TABLE tier;"


def _record_on_server() -> tuple[int, dict[str, object]]:
    request = Migrate(database="app", name="tiers", up=_UP, down=_DOWN, restores="exact")
    call = Call(request=request, key="rsc-" + "1" * 32, undo_key="rsc-" + "2" * 32)
    with Server() as server, pytest.MonkeyPatch.context() as patch:
        dsn = server.create_database("app")
        with psycopg.connect(dsn) as connection:
            connection.execute(BEFORE_MIGRATION)
            major = connection.info.server_version // 10_000
        patch.setenv("RESCIND_DATABASES", json.dumps({"app": dsn}))
        receipt = Receipt(call=call, result=asyncio.run(migrate(call)))
        dump = dump_database(dsn).decode().splitlines()
    return major, {"receipt": receipt.model_dump(mode="json"), "dump": dump}


def record_migration(folder: Path) -> None:
    """Record on the installed PostgreSQL and on conda-forge's, because a marker's digests vary by major version."""
    samples = [_record_on_server()]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("RESCIND_POSTGRES_BIN", "conda-forge")
        samples.append(_record_on_server())
    (folder / "migration.json").write_text(json.dumps(dict(samples), indent=1) + "\n")

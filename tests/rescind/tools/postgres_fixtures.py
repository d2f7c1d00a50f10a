"""A real PostgreSQL server, a fresh database for each test, and a full snapshot of what is in it."""

import asyncio
import json
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from psycopg import sql

from embedded import Description
from rescind_dev.postgres import ADMIN

ALIAS = "app"
GATE = (
    "DO $$ BEGIN WHILE NOT pg_try_advisory_xact_lock_shared(1) LOOP PERFORM pg_sleep(0.05); END LOOP; END $$"
)
"""A statement that waits during `closed_gate`. It polls, because the tools limit waits for locks to a second."""

_SNAPSHOT = {
    "columns": """SELECT table_schema, table_name, column_name, ordinal_position, data_type, is_nullable, column_default
                  FROM information_schema.columns WHERE table_schema !~ '^(pg_|information_schema)' ORDER BY 1, 2, 4""",
    "schemas": "SELECT nspname FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema)' ORDER BY 1",
    "constraints": """SELECT conrelid::regclass::text, conname, pg_get_constraintdef(oid) FROM pg_constraint
                      WHERE connamespace::regnamespace::text !~ '^(pg_|information_schema)' ORDER BY 1, 2""",
    "indexes": "SELECT indexdef FROM pg_indexes WHERE schemaname !~ '^(pg_|information_schema)' ORDER BY 1",
    "types": """SELECT typname FROM pg_type
                WHERE typnamespace::regnamespace::text !~ '^(pg_|information_schema)' ORDER BY 1""",
}


@pytest.fixture(scope="session")
def server(stack: Description) -> str:
    """The address of a database server as its superuser, up to the database's name."""
    return f"postgresql://{ADMIN}:{stack.password}@{stack.services['postgres'].address}"


@pytest.fixture
def database(server: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The address of a fresh database with one table of two rows, known to the tools as `app`."""
    name = f"t{uuid4().hex}"
    with psycopg.connect(f"{server}/postgres", autocommit=True) as admin:
        admin.execute(sql.SQL("CREATE DATABASE {} STRATEGY file_copy").format(sql.Identifier(name)))
    address = f"{server}/{name}"
    monkeypatch.setenv("RESCIND_DATABASES", json.dumps({ALIAS: address}))
    run(
        address, "CREATE TABLE orders (id int PRIMARY KEY, item text NOT NULL); CREATE INDEX ON orders (item)"
    )
    run(address, "INSERT INTO orders VALUES (1, 'tea'), (2, 'milk')")
    yield address
    with psycopg.connect(f"{server}/postgres", autocommit=True) as admin:
        admin.execute(sql.SQL("DROP DATABASE {} WITH (FORCE)").format(sql.Identifier(name)))


def run(address: str, statement: str) -> list[tuple[Any, ...]]:
    """Run a statement as somebody else would."""
    with psycopg.connect(address, autocommit=True) as connection:
        cursor = connection.execute(statement.encode())
        return cursor.fetchall() if cursor.description else []


@contextmanager
def closed_gate(address: str) -> Generator[None]:
    """Hold every `GATE` statement until the block ends. A held session has the wait event `PgSleep`."""
    with psycopg.connect(address, autocommit=True) as connection:
        connection.execute("SELECT pg_advisory_lock(1)")
        yield
        connection.execute("SELECT pg_advisory_unlock(1)")


async def wait_for_sessions(address: str, event: str, count: int = 1) -> None:
    """Wait until this many sessions of the database have the wait event."""
    query = f"SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = '{event}'"
    async with asyncio.timeout(60):
        while len(await asyncio.to_thread(run, address, query)) < count:  # noqa: ASYNC110  (polls the database)
            await asyncio.sleep(0.05)


def snapshot(address: str) -> dict[str, list[tuple[Any, ...]]]:
    """All schemas, tables, columns, constraints, indexes, types and rows of the database."""
    with psycopg.connect(address, autocommit=True) as connection:
        world = {part: connection.execute(query.encode()).fetchall() for part, query in _SNAPSHOT.items()}
        for schema, table in sorted({(row[0], row[1]) for row in world["columns"]}):
            query = sql.SQL("SELECT t::text FROM {} t ORDER BY 1").format(sql.Identifier(schema, table))
            world[f"rows of {schema}.{table}"] = connection.execute(query).fetchall()
    return world

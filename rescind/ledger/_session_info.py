"""Reads the current database role, server time and replication settings for `rescind doctor`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

import psycopg

from rescind.ledger._errors import LedgerUnavailable
from rescind.ledger._pool import ConnectionPool, PooledConnection


@dataclass(frozen=True, slots=True)
class DatabaseSessionInfo:
    """The role that a DSN logs in as, and the database's current time and durability settings."""

    name: str
    is_superuser: bool
    now: datetime
    standbys: int
    is_synchronous: bool


async def fetch_session_info(dsn: str) -> DatabaseSessionInfo:
    """Connect and describe the login. Raise LedgerUnavailable if the database is unreachable."""
    # Without pg_monitor a role cannot read a standby's state, but it can count the standbys.
    query = (
        "select rolname, rolsuper, clock_timestamp(),"
        " greatest((select count(*) from pg_stat_replication),"
        "  (select count(*) from pg_replication_slots where slot_type = 'physical')),"
        " current_setting('synchronous_standby_names') <> ''"
        " from pg_roles where rolname = current_user"
    )

    async def fetch(connection: PooledConnection) -> list[tuple[Any, ...]]:
        return await (await connection.execute(query)).fetchall()

    try:
        [row] = await ConnectionPool(dsn, 1).run(fetch)
    except psycopg.Error as error:
        raise LedgerUnavailable(f"The ledger's database cannot be reached: {error}.", ran=False) from error
    return DatabaseSessionInfo(*row)

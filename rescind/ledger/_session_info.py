"""Reads the current database role and server time for `rescind doctor`."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import cast

import psycopg

from rescind.ledger._errors import LedgerUnavailable


@dataclass(frozen=True, slots=True)
class DatabaseSessionInfo:
    """The role that a DSN logs in as, and the database's current time."""

    name: str
    is_superuser: bool
    now: datetime


def fetch_session_info(dsn: str) -> DatabaseSessionInfo:
    """Connect and describe the login. Raise LedgerUnavailable if the database is unreachable."""
    query = "select rolname, rolsuper, clock_timestamp() from pg_roles where rolname = current_user"
    try:
        with psycopg.connect(dsn, connect_timeout=10) as connection:
            row = cast("tuple[str, bool, datetime]", connection.execute(query).fetchone())
    except psycopg.OperationalError as error:
        raise LedgerUnavailable(f"The ledger's database cannot be reached: {error}.", ran=False) from error
    return DatabaseSessionInfo(*row)

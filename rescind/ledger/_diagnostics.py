"""Who is logged in to the ledger's database, and what time it is there."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import cast

import psycopg

from rescind.ledger._errors import LedgerUnavailable


@dataclass(frozen=True, slots=True)
class Login:
    """The login of a connection string, and the database's clock."""

    name: str
    is_superuser: bool
    now: datetime


def login_of(dsn: str) -> Login:
    """Ask the database of a connection string.

    Raises:
        LedgerUnavailable: It does not answer.
    """
    asked = "select rolname, rolsuper, clock_timestamp() from pg_roles where rolname = current_user"
    try:
        with psycopg.connect(dsn, connect_timeout=10) as connection:
            row = cast("tuple[str, bool, datetime]", connection.execute(asked).fetchone())
    except psycopg.OperationalError as error:
        raise LedgerUnavailable(f"The ledger's database cannot be reached: {error}.", ran=False) from error
    return Login(*row)

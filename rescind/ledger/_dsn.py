"""Connection options for the ledger's database. The user's DSN and libpq's environment variables take precedence."""

import os
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict

from rescind.ledger._errors import LedgerUnavailable


def build_connect_options(dsn: str) -> dict[str, Any]:
    """Return the arguments for psycopg's `connect`, or raise `LedgerUnavailable` if the DSN is malformed."""
    try:
        given: dict[str, Any] = conninfo_to_dict(dsn)
        timeout = int(float(given.get("connect_timeout") or os.environ.get("PGCONNECT_TIMEOUT") or 5))
    except (psycopg.Error, ValueError, OverflowError):  # not quoted: the error may contain the password
        raise LedgerUnavailable(
            "The ledger's DSN is malformed. Nothing was contacted. Use a connection string such as "
            "postgresql://USER@HOST/DATABASE.",
            ran=False,
        ) from None
    defaults: dict[str, Any] = {"keepalives_idle": 15, "tcp_user_timeout": 15_000}
    if count_hosts(given) > 1:
        defaults["target_session_attrs"] = os.environ.get("PGTARGETSESSIONATTRS") or "read-write"
    # A prepared statement is session state, which a transaction pooler does not preserve.
    return (
        defaults | given | {"connect_timeout": timeout, "client_encoding": "UTF8", "prepare_threshold": None}
    )


def count_hosts(options: dict[str, Any]) -> int:
    """Return the number of hosts that a connection attempt may try."""
    return str(options.get("host") or options.get("hostaddr") or os.environ.get("PGHOST")).count(",") + 1


def format_address(options: dict[str, Any]) -> str:
    """Return the hosts, ports and database name, without the password."""
    return f"{options.get('host', 'the default host')}:{options.get('port', 5432)}, database {options.get('dbname')}"

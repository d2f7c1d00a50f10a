"""Installs or upgrades the ledger's tables, functions and roles."""

from collections.abc import Iterable
from typing import Any

import psycopg
import stamina
from psycopg.errors import DeadlockDetected, LockNotAvailable, QueryCanceled

from rescind.ledger._dsn import build_connect_options
from rescind.ledger._errors import LedgerNotInstalled, LedgerUnavailable
from rescind.ledger._install_sql import REJECTED_SQLSTATE, build_install_sql, load_sql_scripts
from rescind.ledger._version import VERSION

_LOCK_ERRORS = (QueryCanceled, LockNotAvailable, DeadlockDetected)

_LOCK_RETRY_OPTIONS: dict[str, Any] = {
    "attempts": None,
    "timeout": 60.0,
    "wait_initial": 1.0,
    "wait_max": 3.0,
}


def install(dsn: str, *, workers: Iterable[str] = (), readers: Iterable[str] = ()) -> int:
    """Install or upgrade the ledger and return the installed version.

    The installation is one transaction, so a failure leaves the database unchanged. It is safe to run repeatedly,
    concurrently, and while workers of this or the previous version are running.

    Args:
        dsn: The connection string of a role that can create or owns the schema `rescind`. If it cannot create or use
            the group roles, it owns the ledger itself and grants access to each login directly.
        workers: Login roles to add to `rescind_worker`. Missing roles are created without a password.
        readers: Login roles to add to `rescind_reader`, created in the same way.
    """
    script = build_install_sql(load_sql_scripts(), workers, readers).encode()
    try:
        for attempt in stamina.retry_context(on=_LOCK_ERRORS, **_LOCK_RETRY_OPTIONS):
            with attempt, psycopg.connect(**build_connect_options(dsn)) as connection:
                connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
                connection.execute(script)
    except _LOCK_ERRORS as error:
        raise LedgerUnavailable(
            f"The ledger was not installed: its tables could not be locked ({error}). Nothing was changed. Find the "
            "long-running transaction in pg_stat_activity, end it, and install again.",
            ran=False,
        ) from error
    except psycopg.OperationalError as error:
        message = f"The ledger's database cannot be reached: {error}. Nothing was changed."
        raise LedgerUnavailable(message, ran=False) from error
    except psycopg.Error as error:
        if error.sqlstate == REJECTED_SQLSTATE:
            raise LedgerNotInstalled(error.diag.message_primary) from None
        raise
    return VERSION

"""Installs or upgrades the ledger's tables, functions and roles."""

import hashlib
import re
from collections.abc import Iterable
from importlib.resources import files
from typing import Any, cast

import psycopg
import stamina
from psycopg import sql
from psycopg.errors import QueryCanceled

from rescind.ledger._errors import LedgerNotInstalled, LedgerUnavailable
from rescind.ledger._version import VERSION
from rescind.protocol._states import RECORD_TRANSITIONS, SAGA_TRANSITIONS

SqlScripts = dict[str, str]

Connection = psycopg.Connection[tuple[object, ...]]

_TABLES_SCRIPT = "tables.sql"

_CORE_SCRIPTS = (
    *(
        _TABLES_SCRIPT,
        "grants.sql",
        "columns.sql",
        "journal.sql",
        "restore.sql",
        "forward.sql",
        "settle.sql",
        "undo.sql",
    ),
    *("saga.sql", "recovery.sql", "people.sql", "gates.sql", "views.sql", "roles.sql"),
)

_INSTALL_BEFORE = re.compile(r"^-- install before: (\S+)$", re.MULTILINE)
"""Positions any other script ahead of a core script. The default is `roles.sql`, which runs last."""

_ROLES = ("rescind_owner", "rescind_worker", "rescind_reader")

_ADVISORY_LOCK_ID = 0x5E5C1D  # arbitrary, and unlikely to be used by other programs

_TABLE_LOCK_ORDER = ("watermark", "saga", "effect", "gate", "journal")
"""The order in which worker statements lock the tables. Any other order could deadlock."""

_SET_SHORT_TIMEOUT_SQL = "set local statement_timeout = '1s'"
"""Limits the wait for table locks, because all later statements queue behind the installer."""

_LOCK_RETRY_OPTIONS: dict[str, Any] = {
    "attempts": None,
    "timeout": 60.0,
    "wait_initial": 1.0,
    "wait_max": 3.0,
}

_CREATE_VERSION_TABLE_SQL = (
    "create table if not exists rescind.installed ("
    " version int primary key, checksum text not null, at timestamptz not null default clock_timestamp())"
)


def load_sql_scripts() -> SqlScripts:
    """Return the ledger's SQL scripts by file name, in installation order. All but the first are repeatable."""
    paths = (path for path in files("rescind.ledger").iterdir() if path.name.endswith(".sql"))
    scripts = {path.name: path.read_text(encoding="utf-8") for path in paths}
    names = list[str](_CORE_SCRIPTS)
    for name in sorted(scripts.keys() - names):
        directive = _INSTALL_BEFORE.search(scripts[name])
        names.insert(names.index(directive[1] if directive else "roles.sql"), name)
    return {name: scripts[name] for name in names}


def install(dsn: str, *, workers: Iterable[str] = (), readers: Iterable[str] = ()) -> int:
    """Install or upgrade the ledger and return the installed version.

    The installation is one transaction, so a failure leaves the database unchanged. It is safe to run repeatedly,
    concurrently, and while workers of this or the previous version are running.

    Args:
        dsn: The connection string of a role that can create roles and schemas.
        workers: Login roles to add to `rescind_worker`. Missing roles are created without a password.
        readers: Login roles to add to `rescind_reader`, created in the same way.
    """
    try:
        for attempt in stamina.retry_context(on=QueryCanceled, **_LOCK_RETRY_OPTIONS):
            with attempt, psycopg.connect(dsn, connect_timeout=10) as connection:
                return install_scripts(connection, load_sql_scripts(), workers, readers)
    except QueryCanceled as error:
        raise LedgerUnavailable(
            f"The ledger was not installed: its tables could not be locked ({error}). Nothing was changed. Find the "
            "long-running transaction in pg_stat_activity, end it, and install again.",
            ran=False,
        ) from error
    except psycopg.OperationalError as error:
        message = f"The ledger's database cannot be reached: {error}. Nothing was changed."
        raise LedgerUnavailable(message, ran=False) from error
    raise AssertionError("stamina either returns or raises")


def install_scripts(
    connection: Connection, sql_scripts: SqlScripts, workers: Iterable[str] = (), readers: Iterable[str] = ()
) -> int:
    """Install the given SQL in the connection's current transaction."""
    connection.execute("select pg_advisory_xact_lock(%s)", (_ADVISORY_LOCK_ID,))
    for role in _ROLES:
        _create_role(connection, role, login=False)
    _assume_owner_role(connection)
    _migrate_schema(connection, sql_scripts)
    connection.execute("reset role")
    for group, members in (("rescind_worker", workers), ("rescind_reader", readers)):
        for member in members:
            _create_role(connection, member, login=True)
            grant = sql.SQL("grant {} to {}").format(sql.Identifier(group), sql.Identifier(member))
            connection.execute(grant)
    return VERSION


def _create_role(connection: Connection, name: str, *, login: bool) -> None:
    # Roles are cluster-wide, so an installation in another database may create the same role concurrently.
    if connection.execute("select from pg_roles where rolname = %s", (name,)).fetchone():
        return
    login_option = sql.SQL("login" if login else "nologin")
    statement = sql.SQL("create role {} {}").format(sql.Identifier(name), login_option)
    try:
        with connection.transaction():
            connection.execute(statement)
    except (psycopg.errors.DuplicateObject, psycopg.errors.UniqueViolation):
        return


def _assume_owner_role(connection: Connection) -> None:
    try:
        with connection.transaction():
            connection.execute("grant rescind_owner to current_user")
    except psycopg.errors.InsufficientPrivilege:
        pass  # another user created the role; existing membership is enough
    connection.execute("create schema if not exists rescind authorization rescind_owner")
    connection.execute("set local role rescind_owner")
    connection.execute("set local search_path = rescind, pg_catalog")


def _migrate_schema(connection: Connection, sql_scripts: SqlScripts) -> None:
    connection.execute(_CREATE_VERSION_TABLE_SQL)
    query = "select version, checksum from rescind.installed order by version desc limit 1"
    row = connection.execute(query).fetchone()
    if row and cast("int", row[0]) > VERSION:
        raise LedgerNotInstalled(
            f"The database has a ledger of version {row[0]}; this program supports versions up to {VERSION}. Nothing "
            "was changed. Install with the newest Rescind release that uses this database."
        )
    checksum = _hash_sql_scripts(sql_scripts)
    if row == (VERSION, checksum):
        return
    if row:
        _lock_tables(connection)
    _create_transition_checks(connection)
    for name, script in sql_scripts.items():
        if not row or name != _TABLES_SCRIPT:
            _run_script(connection, script)
    connection.execute(
        "insert into rescind.installed (version, checksum) values (%s, %s)"
        " on conflict (version) do update set checksum = excluded.checksum, at = clock_timestamp()",
        (VERSION, checksum),
    )


def _lock_tables(connection: Connection) -> None:
    """Block workers during the upgrade, but fail quickly if a long transaction holds a table."""
    connection.execute(_SET_SHORT_TIMEOUT_SQL)
    connection.execute(f"lock table {', '.join(f'rescind.{table}' for table in _TABLE_LOCK_ORDER)}".encode())
    connection.execute("set local statement_timeout = 0")


def _run_script(connection: Connection, script: str) -> None:
    connection.execute(script.encode())


def _create_transition_checks(connection: Connection) -> None:
    tables: dict[str, list[tuple[str | None, str]]] = {
        "effect": [(transition.from_, transition.to) for transition in RECORD_TRANSITIONS],
        "saga": [(transition.from_, transition.to) for transition in SAGA_TRANSITIONS],
    }
    for subject, transitions in tables.items():
        legal = ", ".join(f"'{before or ''}>{after}'" for before, after in transitions)
        _run_script(
            connection,
            f"create or replace function legal_{subject}_change(before text, after text) returns boolean"
            f" language sql immutable as $$ select before || '>' || after in ({legal}) $$",
        )


def _hash_sql_scripts(sql_scripts: SqlScripts) -> str:
    scripts = "\n".join(sql_scripts.values())
    text = scripts + repr((RECORD_TRANSITIONS, SAGA_TRANSITIONS))
    return hashlib.sha256(text.encode()).hexdigest()

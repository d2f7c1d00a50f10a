"""The `ledger` commands: install, verify, export and purge."""

import asyncio
import json
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Literal

import psycopg
import typer
from psycopg.conninfo import conninfo_to_dict

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._discovery import use_local_dev_servers
from rescind._core.ledger._install import build_install_sql
from rescind._core.ledger._retention import DEFAULT_BATCH_SIZE, MAX_BATCH_SIZE
from rescind._core.protocol._formatting import escape_control_characters
from rescind._durations import parse_age
from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._ledger_retention import ID_FORM, export_to_file, purge_and_print, verify_file
from rescind.cli._options import CommandGroup, JsonOption, parse_option, print_json
from rescind.ledger import Ledger, LedgerError, Verified, install

ledger_app = typer.Typer(
    cls=CommandGroup,
    add_completion=False,
    no_args_is_help=True,
    description="Install, verify, export or purge the ledger database.",
)


@ledger_app.callback()
def discover_dev_ledger(context: typer.Context) -> None:
    """Let read-only commands find the dev ledger. For others, discovery would replace an administrator DSN."""
    if context.invoked_subcommand in ("verify", "export"):
        use_local_dev_servers()


def _validate_dsn(dsn: str) -> str:
    try:
        conninfo_to_dict(dsn)
    except psycopg.Error, UnicodeError:  # not printed: the error may quote the password
        message = "expected a connection string such as postgresql://USER@HOST/DATABASE"
        raise typer.BadParameter(message) from None
    return dsn


@ledger_app.command(name="install")
def install_ledger(
    dsn: Annotated[
        str,
        typer.Option(
            envvar="RESCIND_LEDGER_ADMIN_DSN", callback=_validate_dsn, description="An administrator's DSN."
        ),
    ] = "",
    *,
    print_sql: Annotated[
        bool, typer.Option("--print-sql", description="Print the SQL for a DBA instead of connecting.")
    ] = False,
    worker: Annotated[
        list[str] | None, typer.Option(description="Login or group for workers. Repeatable.")
    ] = None,
    reader: Annotated[list[str] | None, typer.Option(description="Read-only login role. Repeatable.")] = None,
    standbys: Annotated[
        Literal["never-promoted"] | None,
        typer.Option(description="Allow a first installation beside asynchronous standbys."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Install or upgrade the ledger. Safe to run repeatedly.

    The roles that you name with --worker and --reader get access to this ledger
    only. Roles that you named in an earlier run keep their access.

    The login in --dsn owns the schema. If that login is a superuser, the command
    creates a separate owner role that cannot log in.

    If several ledgers share a PostgreSQL server, install each with a different
    role to keep them apart. A superuser can still reach them all, and before
    PostgreSQL 16, so can any role with CREATEROLE.

    To let another administrator run this command, grant them the role that owns
    the schema `rescind`. That is the role that installed the ledger or, if a
    superuser did, a generated role named rescind_owner_...

    A reader can query all views, including rescind.sagas, rescind.effects (all
    steps), rescind.standing (steps that have or may have an effect) and
    rescind.history (the log of all changes).

    Apart from missing roles, the command creates nothing outside the schema.
    `drop schema rescind cascade` removes the ledger and keeps the roles.

    Exit codes: 0 installed; 2 invalid input; 4 database unreachable or unusable.
    """
    roles = [*(worker or ()), *(reader or ())]
    if "" in roles:
        raise typer.BadParameter("a role name cannot be empty")
    if not dsn and not print_sql:
        raise typer.BadParameter("pass --dsn or set RESCIND_LEDGER_ADMIN_DSN, or use --print-sql")
    with _map_errors_to_exit_codes():
        if print_sql:
            script = build_install_sql(workers=worker or (), readers=reader or (), standbys=standbys)
            script = f"begin isolation level read committed;\n\n{script}\n\ncommit;"
            typer.echo(json.dumps({"sql": script}) if as_json else script)
            return
        version = install(dsn, workers=worker or (), readers=reader or (), standbys=standbys)
    if as_json:
        print_json({"version": version, "granted": roles})
        return
    typer.echo(f"The ledger is installed, version {version}.")
    for role in roles:
        typer.echo(f"Granted access to {role}. If the role is new, set its password with ALTER ROLE.")


@ledger_app.command(name="verify")
def verify_ledger(
    dsn: Annotated[
        str, typer.Option(envvar="RESCIND_LEDGER_DSN", callback=_validate_dsn, description="A worker's DSN.")
    ] = "",
    saga: Annotated[str, typer.Option(description="Verify only sagas whose full ID has this prefix.")] = "",
    file: Annotated[
        Path | None, typer.Option(description="Verify this export offline; - reads standard input.")
    ] = None,
    *,
    as_json: JsonOption = False,
) -> None:
    """Check the journal's hash chains and compare every row with the journal. Read-only.

    The journal is the ledger's log of all changes. The check cannot tell that a
    whole saga was deleted, or that the ledger is an intact but outdated copy.

    With --file, the command detects accidental damage to an exported file. To
    detect a deliberate rewrite too, keep the SHA-256 that `export` prints in
    another system, and compare the file with it later.

    Exit codes: 0 consistent; 2 invalid input; 3 differences found; 4 ledger
    unreachable or unusable.
    """
    if file and saga:
        raise typer.BadParameter("an export is verified as a whole; omit --saga")
    if file:
        _print_verification(
            verify_file(file), "Use another copy, or verify the ledger and export it again.", as_json=as_json
        )
        return
    if not dsn:
        raise typer.BadParameter("pass --dsn or set RESCIND_LEDGER_DSN, or use --file")
    with _map_errors_to_exit_codes():
        asyncio.run(_verify_and_print(dsn, saga, as_json=as_json))


async def _verify_and_print(dsn: str, prefix: str, *, as_json: bool) -> None:
    async with Ledger(dsn, connections=1, keys=EncryptionConfig()) as ledger:
        result = await ledger.verify(prefix)
    if prefix and not result.sagas and not result.differences:
        raise Stopped(
            f"No saga's full ID starts with {prefix!r}. Nothing was verified. {ID_FORM} Omit --saga to "
            "verify all sagas.",
            ExitCode.BAD_INPUT,
        )
    _print_verification(
        result,
        "The database was modified directly or is corrupt: stop the workers and restore a backup that passes this "
        "check.",
        as_json=as_json,
    )


def _print_verification(result: Verified, remedy: str, *, as_json: bool) -> None:
    counts = f"{result.sagas} sagas, {result.effects} effects, {result.lines} journal entries"
    if as_json:
        totals = {"sagas": result.sagas, "effects": result.effects, "journal_entries": result.lines}
        differences = [{"saga": found.saga, "problem": found.what} for found in result.differences]
        print_json({**totals, "differences": differences})
    if result.differences:
        typer.echo(escape_control_characters("\n".join(map(str, result.differences))), err=as_json)
        raise Stopped(
            f"{counts}: {len(result.differences)} differences. Nothing was changed. {remedy}",
            ExitCode.NOT_CLEAN,
        )
    typer.echo(f"{counts}: all hash chains are intact and all rows match the journal.", err=as_json)


_AGE_HELP = "Only sagas whose last change is older than this: an age (90d, 12h) or a date (2026-01-31, UTC)."
_PrefixOption = Annotated[
    str,
    typer.Option(
        description="Only sagas whose full ID starts with these whole words: order-1 omits order-12."
    ),
]


@ledger_app.command(name="export")
def export_ledger(
    dsn: Annotated[
        str, typer.Option(envvar="RESCIND_LEDGER_DSN", callback=_validate_dsn, description="A worker's DSN.")
    ],
    file: Annotated[
        Path, typer.Argument(description="The file to create; - writes to standard output.")
    ] = Path("-"),
    older_than: Annotated[str | None, typer.Option(description=_AGE_HELP)] = None,
    saga: _PrefixOption = "",
    *,
    as_json: JsonOption = False,
) -> None:
    """Write sagas and their journals as JSON Lines, which `verify --file` checks offline. Read-only.

    An existing file is never overwritten. Each saga is read consistently, but the
    file is not a snapshot of the whole ledger. The API reference for
    `rescind.ledger.verify_export` describes the format.

    Exit codes: 0 exported; 2 invalid input or file not writable; 4 ledger
    unreachable or unusable.
    """
    with _map_errors_to_exit_codes():
        age = None if older_than is None else parse_option(parse_age, older_than, "--older-than")
        asyncio.run(export_to_file(dsn, file, age, saga, as_json=as_json))


@ledger_app.command(name="purge")
def purge_ledger(
    *,
    dsn: Annotated[
        str,
        typer.Option(
            envvar="RESCIND_LEDGER_ADMIN_DSN", callback=_validate_dsn, description="An administrator's DSN."
        ),
    ],
    older_than: Annotated[str, typer.Option(description=_AGE_HELP)],
    saga: _PrefixOption = "",
    dry_run: Annotated[
        bool, typer.Option("--dry-run", description="Count the sagas and change nothing.")
    ] = False,
    batch_size: Annotated[
        int, typer.Option(ge=1, le=MAX_BATCH_SIZE, description="Maximum sagas per transaction.")
    ] = DEFAULT_BATCH_SIZE,
    as_json: JsonOption = False,
) -> None:
    """Delete old, finished sagas, which then cannot be undone. Safe to interrupt, and while workers run.

    Each saga leaves a tombstone in the view rescind.purged_sagas. For such a
    saga, `show`, `events` and `undo` print its outcome and exit with 2. The API
    reference for `rescind.ledger.PurgeResult` explains why a saga can be kept.
    PostgreSQL reuses the space after a vacuum.

    The tombstone keeps the saga's workflow ID, saga key and final state. So
    `Saga(once=True)` still refuses to repeat a completed saga, and the checks
    for conflicts between sagas still work. The command skips sagas that are
    still needed, and prints the reasons. It does not affect backups or
    Temporal's histories.

    The command does not check that a saga was exported, so run `export` first,
    with the same date in --older-than.

    To export and purge from a Python program, use the methods `export` and
    `purge` of `rescind.ledger.Ledger`.

    Exit codes: 0 done; 2 invalid input; 4 ledger unreachable or unusable, or the
    role may not purge.
    """
    if not dsn:  # libpq would choose a default database
        raise typer.BadParameter("--dsn cannot be empty")
    with _map_errors_to_exit_codes():
        age = parse_option(parse_age, older_than, "--older-than")
        asyncio.run(purge_and_print(dsn, age, saga, batch_size, dry_run=dry_run, as_json=as_json))


@contextmanager
def _map_errors_to_exit_codes() -> Generator[None]:
    try:
        yield
    except (psycopg.errors.ReservedName, psycopg.errors.InvalidGrantOperation, UnicodeEncodeError) as error:
        message = f"Invalid name: {str(error).splitlines()[0]}\nNothing was changed. Use another name."
        raise Stopped(message, ExitCode.BAD_INPUT) from None
    except LedgerError as error:
        raise Stopped(str(error), ExitCode.UNREACHABLE) from None
    except psycopg.Error as error:
        raise Stopped(
            f"Cannot use the database: {error.diag.message_primary or error}\nNothing was changed. Check --dsn and the "
            "privileges of its role, or give a DBA the output of `rescind ledger install --print-sql`.",
            ExitCode.UNREACHABLE,
        ) from None

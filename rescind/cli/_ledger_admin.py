"""The `ledger install` and `ledger verify` commands."""

import asyncio
from collections.abc import Generator
from contextlib import contextmanager
from typing import Annotated

import psycopg
import typer
from psycopg.conninfo import conninfo_to_dict

from rescind.cli._exit import ExitCode, Stopped
from rescind.encryption._config import EncryptionConfig
from rescind.ledger import Ledger, LedgerError, install
from rescind.ledger._discovery import use_local_dev_servers
from rescind.ledger._install_sql import build_install_sql, load_sql_scripts

ledger_app = typer.Typer(
    add_completion=False, no_args_is_help=True, help="Install or verify the ledger database."
)


@ledger_app.callback()
def discover_dev_ledger(context: typer.Context) -> None:
    """Let `verify` find the dev ledger. For `install`, discovery would replace a configured administrator DSN."""
    if context.invoked_subcommand == "verify":
        use_local_dev_servers()


def _validate_dsn(dsn: str) -> str:
    try:
        conninfo_to_dict(dsn)
    except (psycopg.Error, UnicodeError):  # not printed: the error may quote the password
        message = "expected a connection string such as postgresql://USER@HOST/DATABASE"
        raise typer.BadParameter(message) from None
    return dsn


@ledger_app.command(name="install")
def install_ledger(
    dsn: Annotated[
        str,
        typer.Option(
            envvar="RESCIND_LEDGER_ADMIN_DSN", callback=_validate_dsn, help="An administrator's DSN."
        ),
    ] = "",
    *,
    print_sql: Annotated[
        bool, typer.Option("--print-sql", help="Print the SQL for a DBA instead of connecting.")
    ] = False,
    worker: Annotated[list[str] | None, typer.Option(help="Login role for workers. Repeatable.")] = None,
    reader: Annotated[list[str] | None, typer.Option(help="Read-only login role. Repeatable.")] = None,
) -> None:
    """Install or upgrade the ledger. Safe to run repeatedly.

    Exit codes: 0 installed; 2 invalid input; 4 database unreachable or unusable.
    """
    roles = [*(worker or ()), *(reader or ())]
    if "" in roles:
        raise typer.BadParameter("a role name cannot be empty")
    if not dsn and not print_sql:
        raise typer.BadParameter("pass --dsn or set RESCIND_LEDGER_ADMIN_DSN, or use --print-sql")
    with _map_errors_to_exit_codes():
        if print_sql:
            script = build_install_sql(load_sql_scripts(), worker or (), reader or ())
            typer.echo(f"begin isolation level read committed;\n\n{script}\n\ncommit;")
            return
        version = install(dsn, workers=worker or (), readers=reader or ())
    typer.echo(f"The ledger is installed, version {version}.")
    for role in roles:
        typer.echo(f"Granted access to {role}. If the role is new, set its password with ALTER ROLE.")


@ledger_app.command(name="verify")
def verify_ledger(
    dsn: Annotated[
        str, typer.Option(envvar="RESCIND_LEDGER_DSN", callback=_validate_dsn, help="A worker's DSN.")
    ],
    saga: Annotated[str, typer.Option(help="Verify only sagas whose full ID has this prefix.")] = "",
) -> None:
    """Check the journal's hash chains and compare every row with the journal. Read-only.

    Exit codes: 0 consistent; 2 invalid input; 3 differences found; 4 ledger unreachable or unusable.
    """
    with _map_errors_to_exit_codes():
        asyncio.run(_verify_and_print(dsn, saga))


async def _verify_and_print(dsn: str, prefix: str) -> None:
    async with Ledger(dsn, connections=1, keys=EncryptionConfig()) as ledger:
        result = await ledger.verify(prefix)
    if prefix and not result.sagas and not result.differences:
        raise Stopped(
            f"No saga's full ID starts with {prefix!r}. Nothing was verified. Full IDs have the form "
            "NAMESPACE_ID/WORKFLOW_ID/RUN_ID; omit --saga to verify all sagas.",
            ExitCode.BAD_INPUT,
        )
    counts = f"{result.sagas} sagas, {result.effects} effects, {result.lines} journal entries"
    if result.differences:
        typer.echo("\n".join(map(str, result.differences)))
        raise Stopped(
            f"{counts}: {len(result.differences)} differences. Nothing was changed. The database was modified "
            "directly or is corrupt: stop the workers and restore a backup that passes this check.",
            ExitCode.NOT_CLEAN,
        )
    typer.echo(f"{counts}: all hash chains are intact and all rows match the journal.")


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

"""The `locks` command, which lists the holders and waiters of resource locks and can force a release."""

import asyncio
import json
from collections.abc import Callable, Sequence
from datetime import UTC
from typing import Annotated

import typer
from pydantic import ValidationError
from rich.console import Console
from temporalio.service import RPCError

from rescind._core.contract._errors import format_validation_errors
from rescind._core.ledger._locks import LockEntry
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.protocol._locks import normalize_resource_names
from rescind._core.recovery._release_locks import ReleaseLocksInput
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._connection import Server, ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import get_short_name, open_ledger
from rescind._operator._formatting import explain_lock
from rescind._operator._submit import send_lock_release
from rescind.cli._options import HelpPanel, JsonOption, KeyOption, NoteOption, WhoOption, get_login_name
from rescind.cli._signing import sign_if_required
from rescind.cli._terminal import DetailsTable
from rescind.ledger import Ledger


def add_locks_command(app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None]) -> None:
    """Add the `locks` command to `app`."""

    @app.command(rich_help_panel=HelpPanel.INSPECT)
    def locks(
        resource: Annotated[
            str | None, typer.Argument(description="Only this resource, its parents and children.")
        ] = None,
        *,
        release: Annotated[
            str | None,
            typer.Option(metavar="SAGA", description="Take RESOURCE's locks from this holder. Needs --note."),
        ] = None,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        limit: Annotated[int, typer.Option(ge=1, le=100_000, description="Maximum number of rows.")] = 1000,
        as_json: JsonOption = False,
    ) -> None:
        """List the sagas that have or wait for resource locks.

        A lock is in one of four states:

        - waiting: The saga has requested the lock.
        - held: The saga has the lock. Other sagas wait until this saga is undone, or
          is committed and has left its Saga block.
        - quarantined: The saga is no longer open, and a step on the resource is
          stuck or in doubt. Other sagas that request the lock fail without waiting.
        - draining: The saga has ended, but keeps the lock because one of its
          attempts may still take effect.

        --release takes a lock away from a saga, and records that in the journal. That
        saga is neither stopped nor undone, so prefer cancelling its workflow or
        resolving its step. Exits with 2 if the saga has no such lock.
        """
        name = None if resource is None else _parse_resource(resource)
        if release is not None and not (name and note and note.strip()):
            raise Stopped("--release needs a RESOURCE and --note. Nothing was released.", ExitCode.BAD_INPUT)

        async def run(dsn: str | None) -> None:
            server = await connect()
            namespace_id = await _fetch_namespace(server)
            async with open_ledger(dsn) as opened:
                if release is not None:
                    entries = await opened.locks(namespace_id, name, limit)
                    for params in _select_locks(
                        entries, release, who=who or get_login_name(), note=note or ""
                    ):
                        proof = await sign_if_required(dsn, params.build_statement(), key, namespace_id)
                        await _release_locks(server, opened, params.model_copy(update={"proof": proof}))
                _print_locks(await opened.locks(namespace_id, name, limit + 1), limit, as_json=as_json)

        asyncio.run(run(ledger()))


def _parse_resource(resource: str) -> str:
    try:
        return normalize_resource_names([resource])[0]
    except ValueError as error:
        raise Stopped(f"Invalid RESOURCE: {error}. Nothing was changed.", ExitCode.BAD_INPUT) from None


async def _fetch_namespace(server: Server) -> str:
    try:
        return await fetch_namespace_id(server.client)
    except RPCError as error:
        message = f"The request to Temporal at {server.where} failed: {error.message}. Nothing was changed."
        raise Stopped(message, ExitCode.UNREACHABLE) from None


def _select_locks(
    entries: Sequence[LockEntry], holder: str, *, who: str, note: str
) -> list[ReleaseLocksInput]:
    """Select only the named holder's locks, because a lock may have passed on since the operator listed it."""
    held: dict[str, list[LockEntry]] = {}
    for entry in entries:
        if entry.state != "waiting" and holder in (
            entry.saga,
            strip_namespace(entry.saga),
            get_short_name(entry.saga),
        ):
            held.setdefault(entry.saga, []).append(entry)
    if not held:
        raise _build_not_held_error(holder)
    try:
        return [
            ReleaseLocksInput(saga=saga, locks=tuple(locks), who=who, note=note)
            for saga, locks in held.items()
        ]
    except ValidationError as error:
        problems = "; ".join(format_validation_errors(error, "input"))
        raise Stopped(f"Invalid option {problems}. Nothing was released.", ExitCode.BAD_INPUT) from None


async def _release_locks(server: Server, ledger: Ledger, params: ReleaseLocksInput) -> None:
    """Release the locks. Only a proof needs a worker, which verifies it."""
    if params.proof:
        released = await send_lock_release(server, params)
    else:
        released = [
            lock.resource
            for lock in params.locks
            if await ledger.force_release(lock, who=params.who, why=params.note)
        ]
    saga = strip_namespace(params.saga)
    if not released:
        raise _build_not_held_error(saga)
    for resource in released:
        typer.echo(escape_control_characters(f"Released {resource} from {saga}."), err=True)


def _build_not_held_error(holder: str) -> Stopped:
    message = (
        f"{holder} holds no lock on that resource. Nothing was released. List the holders without --release."
    )
    return Stopped(message, ExitCode.BAD_INPUT)


def _print_locks(entries: Sequence[LockEntry], limit: int, *, as_json: bool) -> None:
    if as_json:
        typer.echo(json.dumps([_dump_entry(entry) for entry in entries[:limit]], indent=2))
    elif entries:
        Console().print(_render_locks(entries[:limit]))
    else:
        typer.echo("No saga holds or waits for a lock.")
    if len(entries) > limit:
        typer.echo(f"Only the first {limit} rows are shown. Raise --limit or name a resource.", err=True)


def _dump_entry(entry: LockEntry) -> dict[str, str | None]:
    return {
        "resource": entry.resource,
        "state": entry.state,
        "saga": strip_namespace(entry.saga),
        "saga_state": entry.saga_state.value,
        "since": entry.since.isoformat(),
        "blocked_by": entry.blocked_by and strip_namespace(entry.blocked_by),
    }


def _render_locks(entries: Sequence[LockEntry]) -> DetailsTable:
    table = DetailsTable("resource", "state", "saga", "since (UTC)", "details")
    for entry in sorted(entries, key=lambda entry: entry.resource):  # stable: holder first, then the queue
        since = f"{entry.since.astimezone(UTC):%m-%d %H:%M:%S}"
        table.add_row(entry.resource, entry.state, get_short_name(entry.saga), since, explain_lock(entry))
    return table

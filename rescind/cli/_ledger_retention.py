"""The work of the `ledger export` and `ledger purge` commands, and the verification of an exported file."""

import os
import sys
import tempfile
import time
from collections.abc import Generator
from contextlib import contextmanager, nullcontext
from datetime import datetime, timedelta
from pathlib import Path
from typing import IO

import typer

from rescind._core.encryption._config import EncryptionConfig
from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._options import print_json
from rescind.ledger import Ledger, LedgerError, PurgeResult, Verified, verify_export

ID_FORM = (
    "The ledger's IDs have the form NAMESPACE_ID/WORKFLOW_ID/RUN_ID, and `temporal operator namespace describe` "
    "prints a namespace's ID."
)
_STANDARD_STREAM = Path("-")
_PROGRESS_INTERVAL_SECONDS = 2.0


async def export_to_file(
    dsn: str, path: Path, older_than: timedelta | datetime | None, prefix: str, *, as_json: bool
) -> None:
    """Export the ledger. Messages go to standard error, because the export may go to standard output."""
    if as_json and path == _STANDARD_STREAM:
        raise typer.BadParameter("--json prints a summary, so the export needs a FILE")
    progress = _ProgressPrinter()
    try:
        with nullcontext(sys.stdout.buffer) if path == _STANDARD_STREAM else _create_file(path) as file:
            async with Ledger(dsn, connections=1, keys=EncryptionConfig()) as ledger:
                result = await ledger.export(
                    file,
                    older_than=older_than,
                    prefix=prefix,
                    progress=lambda sagas: progress.print(f"{sagas} sagas exported"),
                )
    except (OSError, ValueError) as error:
        message = f"Cannot export to {path}: {error}. The ledger is unchanged. Fix this and export again."
        raise Stopped(message, ExitCode.BAD_INPUT) from None
    typer.echo(f"Exported {result.sagas} sagas. SHA-256 of the file: {result.sha256}", err=True)
    if as_json:
        print_json({"sagas": result.sagas, "sha256": result.sha256})


@contextmanager
def _create_file(path: Path) -> Generator[IO[bytes]]:
    """Create a file that only its owner can read, and that appears once it is complete and on disk."""
    if path.exists():
        raise FileExistsError("it exists, and may be the only record of purged sagas")
    descriptor, partial = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.", suffix=".partial")
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        Path(partial).rename(path)
    finally:
        Path(partial).unlink(missing_ok=True)


def verify_file(path: Path) -> Verified:
    """Verify an export in a file or on standard input."""
    try:
        with nullcontext(sys.stdin.buffer) if path == _STANDARD_STREAM else path.open("rb") as file:
            return verify_export(file)
    except OSError as error:
        message = f"Cannot read {path}: {error.strerror}. Nothing was verified. Check --file."
        raise Stopped(message, ExitCode.BAD_INPUT) from None


async def purge_and_print(
    dsn: str, older_than: timedelta | datetime, prefix: str, batch_size: int, *, dry_run: bool, as_json: bool
) -> None:
    """Purge the ledger, and print how many sagas were purged and why others were kept."""
    progress = _ProgressPrinter()
    verb = "Would purge" if dry_run else "Purged"

    def report(totals: PurgeResult) -> None:
        progress.print(f"{verb} {totals.purged} sagas, keeping {totals.kept.total()}")

    async with Ledger(dsn, connections=1, keys=EncryptionConfig()) as ledger:
        try:
            result = await ledger.purge(
                older_than=older_than, prefix=prefix, dry_run=dry_run, batch_size=batch_size, progress=report
            )
        except ValueError as error:
            raise Stopped(f"Cannot purge: {error}. Nothing was changed.", ExitCode.BAD_INPUT) from None
        except LedgerError as error:
            raise Stopped(
                f"A batch failed: {error}\nAny earlier batches are complete. Check that --dsn names the role that "
                "installed the ledger, and run the command again.",
                ExitCode.UNREACHABLE,
            ) from None
    if as_json:
        cutoff = result.cutoff.isoformat()
        print_json({"purged": result.purged, "kept": result.kept, "cutoff": cutoff, "dry_run": dry_run})
        return
    typer.echo(
        f"{verb} {result.purged} sagas that last changed before {result.cutoff:%Y-%m-%d %H:%M:%S} UTC."
    )
    for reason, count in result.kept.most_common():
        typer.echo(f"Kept {count}: {reason}.")
    if prefix and not (result.purged or result.kept):
        typer.echo(f"No saga of that age has an ID that starts with {prefix!r}. {ID_FORM}")


class _ProgressPrinter:
    """Prints a line to standard error every few seconds, which suits both a terminal and a job's log."""

    def __init__(self) -> None:
        self._due = 0.0

    def print(self, message: str) -> None:
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + _PROGRESS_INTERVAL_SECONDS
            typer.echo(f"{message} so far", err=True)

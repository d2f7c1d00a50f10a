"""`undo --since`, `--force` and `--export`, which act on the changes that `rescind mcp` recorded."""

from __future__ import annotations

import asyncio
import signal
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer
from temporalio.client import Client
from temporalio.service import RPCError

from rescind._core.protocol._formatting import escape_control_characters
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import open_ledger
from rescind._operator._mcp_changes import stop_on_mcp_error
from rescind.cli._confirmation import require_confirmation
from rescind.cli._options import print_json
from rescind.ledger import Ledger
from rescind_dev.user_directory import get_user_directory

if TYPE_CHECKING:
    from rescind.mcp._selection import UndoRequest
    from rescind.mcp._undo_run import UndoRun

_LOCK_SECONDS = 60.0
_MAX_CALL_CHARS = 160
_ELSEWHERE = "Servers that use another backend, whose changes need this command with its settings"


@dataclass(frozen=True, kw_only=True)
class UndoChangesCommand:
    """One invocation, which has either a `change` or `since`."""

    connect: ServerConnector
    dsn: str | None
    change: str | None
    since: str | None
    clients: list[str]
    force: bool
    who: str
    reason: str
    should_confirm: bool
    as_json: bool

    async def run(self, *, dry_run: bool) -> ExitCode:
        """Show the plan, and carry it out unless `dry_run` is set."""
        async with self._open() as (client, ledger, namespace, request):
            from rescind.mcp._undo_plan import ATTEMPTED_STATUSES  # noqa: PLC0415  (an optional layer)
            from rescind.mcp._undo_run import UndoRun  # noqa: PLC0415  (an optional layer)

            run = UndoRun(client, ledger, self.dsn or "", namespace, get_user_directory(), force=self.force)
            is_interrupted = False
            async with run.prepare(
                request, asyncio.get_running_loop().time() + _LOCK_SECONDS, _print_progress
            ):
                self._print_changes(run.summarize()["changes"])
                if not dry_run:
                    count = sum(step.result.status in ATTEMPTED_STATUSES for step in run.steps)
                    if count and self.should_confirm:
                        await run.confirm(lambda: self._confirm(count), _LOCK_SECONDS)
                    is_interrupted = await self._execute(run)
        self._print_summary(run.summarize())
        if is_interrupted:
            return ExitCode.INTERRUPTED
        return ExitCode.DONE if run.is_complete else ExitCode.NOT_CLEAN

    async def export(self, directory: Path) -> ExitCode:
        """Write the state from before each selected change to a folder of its own. No server is started."""
        async with self._open() as (_, ledger, namespace, request):
            from rescind.mcp import _resources, _selection  # noqa: PLC0415  (an optional layer)

            exported = list[dict[str, Any]]()
            selection = await _selection.select_changes(ledger, self.dsn or "", namespace, request)
            for _, change in selection.changes:
                if (effect := await _selection.fetch_effect(ledger, namespace, change)) is None:
                    continue
                try:
                    files = _resources.save_state(
                        directory / change.id, _resources.read_earlier_state(effect)
                    )
                except OSError as error:
                    message = (
                        f"The export is incomplete: {error}. Nothing was undone. Choose a new directory."
                    )
                    raise Stopped(message, ExitCode.BAD_INPUT) from None
                paths = _resources.list_paths(_resources.read_resources(effect))
                exported.append({"id": change.id, "paths": paths, "files": [str(file) for file in files]})
                self._print(f"{change.id}  {_resources.get_tool_name(effect)}  {', '.join(paths)}")
                for line in [*map(str, files)] or ["no earlier content was recorded"]:
                    self._print(f"    {line}")
        self._print(f"Changes exported: {len(exported)}. Nothing was undone.")
        if elsewhere := sorted(selection.elsewhere):
            self._print(f"{_ELSEWHERE}: {', '.join(elsewhere)}")
        if self.as_json:
            print_json({"changes": exported} | ({"kept_on_other_backends": elsewhere} if elsewhere else {}))
        return ExitCode.NOT_CLEAN if elsewhere else ExitCode.DONE

    @asynccontextmanager
    async def _open(self) -> AsyncGenerator[tuple[Client, Ledger, str, UndoRequest]]:
        with stop_on_mcp_error():
            from rescind.mcp._clients import ClientIndex  # noqa: PLC0415  (an optional layer)
            from rescind.mcp._selection import UndoRejected  # noqa: PLC0415  (an optional layer)
            from rescind.mcp._undo_run import UndoStopped  # noqa: PLC0415  (an optional layer)
        try:
            index = ClientIndex(get_user_directory())
            if self.since:
                request = index.select_for_terminal(self.since, self.clients, Path.cwd())
                for chosen in request.clients:
                    self._print(f"Client: {chosen}")
            else:
                # `list` prints a change as mcp/SERVER/CHANGE, and sometimes with its run.
                name = self.change or ""
                request = index.select_changes(
                    [name.partition("mcp/")[2].partition("/")[2].partition("/")[0] or name]
                )
            client = (await self.connect()).client
            async with open_ledger(self.dsn) as ledger:
                yield client, ledger, await fetch_namespace_id(client), request
        except UndoRejected as error:
            raise Stopped(str(error), ExitCode.BAD_INPUT) from None
        except UndoStopped as error:
            raise Stopped(str(error), ExitCode.UNREACHABLE) from None
        except RPCError as error:
            message = f"The request to Temporal failed: {error.message}. Nothing was undone. Retry."
            raise Stopped(message, ExitCode.UNREACHABLE) from None

    async def _confirm(self, count: int) -> None:
        await asyncio.to_thread(require_confirmation, f"\nUndo {count} of these?")

    async def _execute(self, run: UndoRun) -> bool:
        """Return whether Ctrl-C stopped the undo."""
        loop = asyncio.get_running_loop()
        interrupted = asyncio.Event()

        def interrupt() -> None:
            loop.remove_signal_handler(signal.SIGINT)
            interrupted.set()
            run.stop()
            typer.echo(
                "Stopping after the current change. Press Ctrl-C again to leave it unfinished.", err=True
            )

        loop.add_signal_handler(signal.SIGINT, interrupt)
        try:
            await run.execute(who=self.who, why=self.reason)
        finally:
            loop.remove_signal_handler(signal.SIGINT)
        return interrupted.is_set()

    def _print_summary(self, summary: dict[str, Any]) -> None:
        changes: list[dict[str, Any]] = summary["changes"]
        counts = Counter(entry["status"] for entry in changes)
        total = (
            ", ".join(f"{count} {status}" for status, count in counts.items()) or "There is nothing to undo"
        )
        self._print("")
        if not summary["dry_run"]:
            self._print_changes([entry for entry in changes if entry.keys() & {"detail", "residue", "saved"}])
        self._print(f"{total}.{' Nothing was changed.' if summary['dry_run'] else ''}")
        if "conflict" in counts and not self.force:
            self._print("Add --export DIRECTORY for the earlier content, or --force to restore it.")
        for name, label in (
            ("kept_from_other_sessions", "Other clients' changes, which are kept"),
            ("kept_on_other_backends", _ELSEWHERE),
            ("waiting_for_approval", "Changes that still run if they are approved"),
        ):
            if name in summary:
                self._print(f"{label}: {', '.join(summary[name])}")
        if self.as_json:
            print_json(summary)

    def _print_changes(self, changes: list[dict[str, Any]]) -> None:
        for entry in changes:
            self._print(f"{entry['status']:<9} {entry['id']}  {entry['call'][:_MAX_CALL_CHARS]}")
            saved = entry.get("saved") and f"the later edit is saved in {entry['saved']}"
            for line in filter(
                None, [*entry.get("paths", ()), entry.get("detail"), *entry.get("residue", ()), saved]
            ):
                self._print(f"          {line}")

    def _print(self, line: str) -> None:
        typer.echo(escape_control_characters(line), err=self.as_json)


async def _print_progress(done: int, total: int, message: str) -> None:
    typer.echo(escape_control_characters(f"[{done}/{total}] {message[:_MAX_CALL_CHARS]}"), err=True)

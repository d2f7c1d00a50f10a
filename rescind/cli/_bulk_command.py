"""What `retry --tool` and `resume` share: the preview, confirmation, progress and exit code."""

import asyncio
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass, field

import typer
from pydantic import JsonValue
from temporalio.service import RPCError

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._formatting import escape_control_characters, format_tool_command
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._bulk_retry import (
    count_errors,
)
from rescind._operator._bulk_run import BulkResult, BulkRun, BulkTarget
from rescind._operator._cases import format_count, group_cases, list_cases
from rescind._operator._connection import Server
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import get_short_name
from rescind.cli._confirmation import require_confirmation
from rescind.cli._options import print_json
from rescind.ledger import Ledger

_MAX_ERRORS_SHOWN = 5
_MAX_STEPS_SHOWN = 10
_MAX_ERROR_CHARS = 300


@dataclass(slots=True)
class BulkCommand:
    """One invocation. With `as_json`, the text for people goes to standard error.

    `program` is how users invoke the commands.
    """

    tool: str
    who: str
    note: str | None
    concurrency: int
    dry_run: bool
    yes: bool
    as_json: bool
    program: str
    more_fields: dict[str, JsonValue] = field(default_factory=dict[str, JsonValue])

    async def _name_other_commands(
        self, ledger: Ledger, namespace_id: str, verb: str, *, has_targets: bool
    ) -> None:
        """Name the commands for the tool's cases that `verb` does not reach, or for other tools if it has none."""
        groups = [
            group
            for group in group_cases(case for case in await list_cases(ledger) if case.kind != "approval")
            if group.namespace_id == namespace_id
            and group.tool
            and (group.tool, group.verb) != (self.tool, verb)
        ]
        own = [group for group in groups if group.tool == self.tool]
        for group in own if own or has_targets else groups[:_MAX_STEPS_SHOWN]:
            name = format_tool_name(group.tool)
            count = format_count(len(group.cases), "case")
            command = format_tool_command(self.program, group.verb or "unresolved", name)
            self._say(f"Another command handles {count} of {name} ({group.label}):\n  {command}")

    def _print_preview(self, heading: str, targets: Sequence[BulkTarget]) -> None:
        sagas = len({target.saga for target in targets})
        self._say(f"{heading}: {len(targets)}. Sagas: {sagas}.")
        shown = targets if self.dry_run else targets[:_MAX_STEPS_SHOWN]
        for target in shown:
            self._say(f"  {format_target(target)}")
        if len(targets) > len(shown):
            self._say(f"  and {len(targets) - len(shown)} more; --dry-run lists them all")
        if targets:
            self._say("Most frequent errors:")
        for error, count in count_errors(targets)[:_MAX_ERRORS_SHOWN]:
            self._say(f"  {count} x {truncate_text(error, _MAX_ERROR_CHARS)}")

    async def _confirm(self, question: str) -> None:
        if not self.yes:
            await asyncio.to_thread(require_confirmation, question)

    async def _run_all[TargetT: BulkTarget](
        self, bulk: BulkRun[TargetT], targets: Sequence[TargetT]
    ) -> list[BulkResult[TargetT]]:
        results: list[BulkResult[TargetT]] = []
        async with aclosing(bulk.run(targets, self.concurrency)) as arriving:
            async for result in arriving:
                results.append(result)
                self._say(f"[{len(results)}/{len(targets)}] {format_target(result.target)}: {result.message}")
        return results

    def _report[TargetT: BulkTarget](
        self, results: Sequence[BulkResult[TargetT]], remaining: set[tuple[str, str]]
    ) -> ExitCode:
        failed = [result for result in results if result.outcome != "cleared"]
        remaining |= {(result.target.saga, result.target.step) for result in failed}
        self._say(
            f"Cleared {len(results) - len(failed)} of {len(results)}. Still unresolved: {len(remaining)}."
        )
        for result in failed:
            self._say(f"  {format_target(result.target)}: {result.message}")
        steps = [
            dump_target(result.target) | {"outcome": result.outcome, "message": result.message}
            for result in results
        ]
        self._print_json(steps, len(remaining))
        if any(result.is_unreachable for result in failed):
            return ExitCode.UNREACHABLE
        return ExitCode.NOT_CLEAN if remaining else ExitCode.DONE

    def _say(self, line: str) -> None:
        typer.echo(escape_control_characters(line), err=self.as_json)

    def _print_json(self, steps: list[dict[str, JsonValue]], remaining: int) -> None:
        if self.as_json:
            print_json({"tool": self.tool, "steps": steps, "remaining": remaining, **self.more_fields})


def format_target(target: BulkTarget) -> str:
    """Name a step with its saga and reference."""
    reference = f" ({target.reference})" if target.reference else ""
    return f"{get_short_name(target.saga)}{reference} {target.step}"


def dump_target(target: BulkTarget) -> dict[str, JsonValue]:
    """Return a step's entry in the JSON output."""
    return {
        "saga": strip_namespace(target.saga),
        "reference": target.reference,
        "step": target.step,
        "error": target.error,
    }


async def read_namespace_id(server: Server) -> str:
    """Return the ID of the server's namespace, or raise `Stopped`."""
    try:
        return await fetch_namespace_id(server.client)
    except RPCError as error:
        message = f"The request to Temporal at {server.where} failed: {error.message}. Nothing was sent."
        raise Stopped(message, ExitCode.UNREACHABLE) from None

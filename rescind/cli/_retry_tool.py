"""`retry --tool`: its preview, confirmation, progress and exit code."""

import asyncio
import sys
from collections.abc import Sequence
from contextlib import aclosing
from dataclasses import dataclass

import typer
from pydantic import JsonValue
from temporalio.service import RPCError

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._formatting import escape_control_characters
from rescind._operator._bulk_retry import (
    BulkRetry,
    RetryResult,
    RetryTarget,
    count_errors,
    list_retry_targets,
)
from rescind._operator._connection import ServerConnector, fetch_namespace_id
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import get_short_name, open_ledger
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.cli._options import print_json

_MAX_ERRORS_SHOWN = 5
_MAX_STEPS_SHOWN = 10
_MAX_ERROR_CHARS = 300


@dataclass(slots=True)
class RetryToolCommand:
    """One invocation. With `as_json`, the text for people goes to standard error."""

    tool: str
    who: str
    note: str | None
    concurrency: int
    dry_run: bool
    yes: bool
    as_json: bool

    async def run(self, connect: ServerConnector, dsn: str | None) -> ExitCode:
        """Preview and retry the steps. Return 4 if a retry got no answer, or else 3 if unresolved steps remain."""
        server = await connect()
        try:
            namespace_id = await fetch_namespace_id(server.client)
        except RPCError as error:
            message = f"The request to Temporal at {server.where} failed: {error.message}. Nothing was sent."
            raise Stopped(message, ExitCode.UNREACHABLE) from None
        async with open_ledger(dsn) as ledger:
            self.tool = await resolve_ledger_tool(ledger, self.tool)
            targets, search = await list_retry_targets(ledger, namespace_id, self.tool), SagaSearch(ledger)
            if not targets:
                counts = await search.count_unresolved(f"{namespace_id}/")
                others = ", ".join(format_tool_name(count.tool) for count in counts)
                self._say(
                    f"{format_tool_name(self.tool)} has no unresolved steps. Tools that have some: {others or 'none'}."
                )
            else:
                self._print_preview(targets)
            if self.dry_run or not targets:
                self._say("Nothing was sent.")
                self._print_json([_dump_target(target) for target in targets], len(targets))
                return ExitCode.DONE
            await self._confirm()
            results = await self._retry(BulkRetry(server, ledger, who=self.who, note=self.note), targets)
            # Other steps may have become stuck meanwhile.
            remaining = {
                target.effect.key for target in await list_retry_targets(ledger, namespace_id, self.tool)
            }
        return self._report(results, remaining)

    def _print_preview(self, targets: Sequence[RetryTarget]) -> None:
        sagas = len({target.saga for target in targets})
        self._say(f"Unresolved steps of {format_tool_name(self.tool)}: {len(targets)}. Sagas: {sagas}.")
        shown = targets if self.dry_run else targets[:_MAX_STEPS_SHOWN]
        for target in shown:
            self._say(f"  {_format_target(target)}")
        if len(targets) > len(shown):
            self._say(f"  and {len(targets) - len(shown)} more; --dry-run lists them all")
        self._say("Most frequent errors:")
        for error, count in count_errors(targets)[:_MAX_ERRORS_SHOWN]:
            self._say(f"  {count} x {truncate_text(error, _MAX_ERROR_CHARS)}")

    async def _confirm(self) -> None:
        if self.yes:
            return
        if not sys.stdin.isatty():
            raise Stopped(
                "There is no terminal to confirm on. Nothing was sent. Add --yes.", ExitCode.BAD_INPUT
            )
        if not await asyncio.to_thread(typer.confirm, "Retry them?", err=self.as_json):
            raise Stopped("Nothing was sent.", ExitCode.BAD_INPUT)

    async def _retry(self, bulk: BulkRetry, targets: Sequence[RetryTarget]) -> list[RetryResult]:
        results: list[RetryResult] = []
        async with aclosing(bulk.run(targets, self.concurrency)) as arriving:
            async for result in arriving:
                results.append(result)
                self._say(
                    f"[{len(results)}/{len(targets)}] {_format_target(result.target)}: {result.message}"
                )
        return results

    def _report(self, results: Sequence[RetryResult], remaining: set[str]) -> ExitCode:
        failed = [result for result in results if result.outcome != "cleared"]
        remaining |= {result.target.effect.key for result in failed}
        self._say(
            f"Cleared {len(results) - len(failed)} of {len(results)}. Still unresolved: {len(remaining)}."
        )
        for result in failed:
            self._say(f"  {_format_target(result.target)}: {result.message}")
        steps = [
            _dump_target(result.target) | {"outcome": result.outcome, "message": result.message}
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
            print_json({"tool": self.tool, "steps": steps, "remaining": remaining})


def _format_target(target: RetryTarget) -> str:
    reference = f" ({target.reference})" if target.reference else ""
    return f"{get_short_name(target.saga)}{reference} {target.step}"


def _dump_target(target: RetryTarget) -> dict[str, JsonValue]:
    return {
        "saga": strip_namespace(target.saga),
        "reference": target.reference,
        "step": target.step,
        "error": target.effect.error,
    }

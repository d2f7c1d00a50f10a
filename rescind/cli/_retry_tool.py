"""`retry --tool`, which repeats the undo or the lookup of all unresolved steps of a tool."""

from collections.abc import Sequence

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._search import SagaSearch
from rescind._operator._bulk_retry import (
    BulkRetry,
    RetryTarget,
    describe_retry,
    list_retry_targets,
)
from rescind._operator._cases import format_count
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode
from rescind._operator._find_saga import open_ledger
from rescind._operator._tool_names import resolve_ledger_tool
from rescind.cli._bulk_command import BulkCommand, dump_target, format_target, read_namespace_id


class RetryToolCommand(BulkCommand):
    """One invocation."""

    async def run(self, connect: ServerConnector, dsn: str | None, *, includes_refused: bool) -> ExitCode:
        """Preview and retry the steps. Return 4 if a retry got no answer, or else 3 if unresolved steps remain."""
        server = await connect()
        namespace_id = await read_namespace_id(server)
        async with open_ledger(dsn) as ledger:
            self.tool = await resolve_ledger_tool(ledger, self.tool, self.program, "retry")
            targets = await list_retry_targets(
                ledger, namespace_id, self.tool, includes_refused=includes_refused
            )
            due = [target for target in targets if not target.skipped_for]
            search = SagaSearch(ledger)
            steps = await ForwardSagas(ledger).list_waiting_steps(namespace_id, self.tool)
            waiting = self.more_fields["to_resume"] = len(
                {step.saga for step in steps if step.progress != "in_doubt"}
            )
            if not (targets or waiting):
                counts = await search.count_unresolved(f"{namespace_id}/")
                others = ", ".join(format_tool_name(count.tool) for count in counts)
                self._say(
                    f"{format_tool_name(self.tool)} has no unresolved steps. Tools that have some: {others or 'none'}."
                )
            await self._name_other_commands(ledger, namespace_id, "retry", has_targets=bool(targets))
            if due:
                self._print_preview(f"Unresolved steps of {format_tool_name(self.tool)}", due)
                self._say(describe_retry(due))
            self._print_skipped([target for target in targets if target.skipped_for])
            if self.dry_run or not due:
                self._say("Nothing was sent.")
                self._print_json(
                    [dump_target(each) | {"skipped_for": each.skipped_for} for each in targets], len(targets)
                )
                return ExitCode.NOT_CLEAN if targets and not self.dry_run else ExitCode.DONE
            await self._confirm("Retry them?")
            results = await self._run_all(BulkRetry(server, ledger, who=self.who, note=self.note), due)
            # Other steps may have become stuck meanwhile.
            remaining = {
                (target.saga, target.step)
                for target in await list_retry_targets(ledger, namespace_id, self.tool)
            }
        return self._report(results, remaining)

    def _print_skipped(self, skipped: Sequence[RetryTarget]) -> None:
        self.more_fields["skipped"] = len(skipped)
        if refused := sum(target.is_refused for target in skipped):
            self._say(
                f"Skipped: {format_count(refused, 'refused undo')}. If the cause is fixed, and nobody has undone "
                "those steps manually, add --include-refused."
            )
        for target in skipped:
            if not target.is_refused:
                self._say(f"Skipped: {format_target(target)}, because {target.skipped_for}.")

"""The output of `unresolved`: a summary by tool and kind of problem, and then the oldest sagas."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime

import typer
from pydantic import JsonValue
from rich.console import Console

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._formatting import format_command, quote_text
from rescind._core.protocol._pivot_advice import format_past_pivot
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import format_undo_reason
from rescind._core.reconciliation._advice import advise_on_step
from rescind._core.recovery._claim_activity import format_duration
from rescind._operator._cases import (
    CaseGroup,
    Namespaces,
    OpenCase,
    format_count,
    format_totals,
    get_namespace_id,
    group_cases,
    list_cases,
)
from rescind._operator._connection import ServerConnector
from rescind._operator._find_saga import get_short_name, open_ledger
from rescind._operator._formatting import format_stall, get_stall_label
from rescind._operator._tool_names import resolve_ledger_tool
from rescind._operator._unresolved import get_step_name
from rescind.cli._options import print_json
from rescind.cli._tables import render_options
from rescind.cli._terminal import Facts, Text, render_commands

_MAX_FACT_CHARS = 1_000
_MAX_BRIEF_CHARS = 100
_MAX_GROUP_IN_FULL = 5


async def print_unresolved(
    connect: ServerConnector, dsn: str | None, command: str, *, tool: str | None, limit: int, as_json: bool
) -> bool:
    """Print the open cases, and return whether there are any."""
    async with open_ledger(dsn) as ledger:
        search = SagaSearch(ledger)
        wanted = None if tool is None else await resolve_ledger_tool(ledger, tool, command, "unresolved")
        everything = [case for case in await list_cases(ledger) if case.kind != "approval"]
        cases = [case for case in everything if wanted in (None, case.tool)]
        in_order = sorted(cases, key=lambda case: (0, case.started) if case.step else (1, case.since))
        ids = list(dict.fromkeys(case.saga for case in in_order))
        sagas = [
            (saga, stall)
            for saga, stall in await search.describe_cases(ids[:limit], limit)
            if saga.total or stall
        ]
        references = {saga.id: saga.reference for saga in await search.describe(ids[:limit])}
    listing = _Listing(
        group_cases(cases),
        {(case.saga, case.step): case for case in everything},
        references,
        Namespaces(),
        command,
    )
    await listing.namespaces.learn(connect, {group.namespace_id for group in listing.groups})
    cut = f"Not listed: {format_count(len(ids) - limit, 'saga')}. Raise --limit, or use --tool."
    if as_json:
        print_json([listing.build_json(saga, stall) for saga, stall in sagas])
        if ids[limit:]:
            typer.echo(cut, err=True)
        if steps := sum(saga.total - len(saga.effects) for saga, _ in sagas):
            typer.echo(
                f"Not listed: {format_count(steps, 'step')} of the listed sagas. Raise --limit.", err=True
            )
    elif cases:
        console = Console(soft_wrap=True)
        console.print(Text(f"{format_totals(cases)}:", "bold"))
        listing.print_summary(console)
        listing.print_sagas(console, sagas, in_full=tool is not None)
        if ids[limit:]:
            console.print(Text(cut))
    else:
        typer.echo("No unresolved steps.")
    if everything and not cases:
        typer.echo(f"Other tools have open cases. Run:\n  {format_command(command, 'unresolved')}", err=True)
    return bool(cases)


@dataclass(frozen=True, slots=True)
class _Listing:
    groups: list[CaseGroup]
    cases: dict[tuple[str, str], OpenCase]
    references: dict[str, str | None]
    namespaces: Namespaces
    command: str

    def print_summary(self, console: Console) -> None:
        previews: dict[str, None] = {}
        for group in self.groups:
            age = format_duration(max(0, (datetime.now(UTC) - group.cases[0].since).total_seconds()))
            tool = f"{format_tool_name(group.tool)}: " if group.tool else ""
            deadline = f", next deadline {_format_time(group.deadline)}" if group.deadline else ""
            place = self._format_namespace(group.namespace_id)
            retried = f", {group.retried_count:,} being retried" if group.retried_count else ""
            console.print(
                Text(f"{len(group.cases):>6,}  {tool}{group.label}{place}{retried}, oldest {age}{deadline}")
            )
            program = self.namespaces.direct_command(group.namespace_id, self.command)
            if len(group.cases) > 1 and (preview := group.format_preview_command(program)):
                previews[preview] = None
        if previews:
            console.print(
                Text("\n  ".join(["\nOnce the cause is fixed, preview the action for all:", *previews]))
            )
        if any(
            self._format_namespace(group.namespace_id) and group.namespace_id not in self.namespaces.names
            for group in self.groups
        ):
            console.print(
                "\nTemporal did not name the namespaces that are shown by ID. To act on their sagas, set "
                "TEMPORAL_ADDRESS and TEMPORAL_NAMESPACE."
            )
        console.print()

    def print_sagas(
        self, console: Console, sagas: list[tuple[OpenSaga, StalledSaga | None]], *, in_full: bool
    ) -> None:
        """Unless `in_full`, print one saga of a large group with its commands, and one line for each other."""
        unseen = [{case.saga for case in group.cases} for group in self.groups]
        brief: list[str] = []
        for saga, stall in sagas:
            if in_full or any(saga.id in group for group in unseen):
                unseen = [
                    group for group in unseen if saga.id not in group or len(group) <= _MAX_GROUP_IN_FULL
                ]
                self._print_steps(console, saga)
                self._print_stall(console, stall)
                continue
            problems = [
                f"{get_step_name(saga, effect)} {effect.guidance.label}: {effect.remains.error}"
                for effect in saga.effects
            ]
            problem = " ".join("; ".join([*problems, *([stall.problem] if stall else [])]).split())
            brief.append(
                f"{self._format_name(saga.id)}: {truncate_text(quote_text(problem), _MAX_BRIEF_CHARS)}"
            )
        if brief:
            show = format_command(self.command, "show", "SAGA")
            console.print(
                Text(f"More of the same kinds. For their commands, add --tool or run `{show}`.", "bold")
            )
            console.print(Text("\n".join(f"- {line}" for line in brief)))

    def _print_steps(self, console: Console, saga: OpenSaga) -> None:
        if not saga.effects:
            return
        command = self.namespaces.direct_command(get_namespace_id(saga.id), self.command)
        reason = f": {format_undo_reason(saga.failed_at, saga.error)}" if saga.error else ""
        past = f", {format_past_pivot(saga.pivot)}" if saga.pivot else ""
        console.print(Text(f"{self._format_name(saga.id)}{past}{reason}", "bold"))
        for effect in saga.effects:
            advice = advise_on_step(saga, effect, command)
            name = get_step_name(saga, effect)
            case = self.cases.get((saga.id, name))
            expiry = f", expires {_format_time(case.deadline)}" if case and case.deadline else ""
            console.print(
                Text(f"- {name}: {advice.cause}, since {_format_time(effect.since)}{expiry}", "red")
            )
            facts = [
                (label, truncate_text(text, _MAX_FACT_CHARS)) for label, text in effect.remains.list_facts()
            ]
            console.print(Facts([*facts, ("action", advice.action)]))
            console.print(render_options(saga, effect, command))
            if not effect.has_options:
                console.print(render_commands(saga, effect, command))
        if saga.total > len(saga.effects):
            console.print(f"  and {saga.total - len(saga.effects)} more")
        console.print()

    def _print_stall(self, console: Console, stall: StalledSaga | None) -> None:
        if stall:
            label = get_stall_label(stall).lower()
            since = _format_time(stall.since)
            console.print(Text(f"{self._format_name(stall.saga)}: {label}, reported since {since}", "bold"))
            action = self.namespaces.direct_advice(get_namespace_id(stall.saga), stall.action)
            console.print(Text(f"  {format_stall(replace(stall, action=action))}\n"))

    def _format_name(self, saga: str) -> str:
        reference = f" ({self.references[saga]})" if self.references.get(saga) else ""
        return quote_text(
            f"{get_short_name(saga)}{reference}{self._format_namespace(get_namespace_id(saga))}"
        )

    def _format_namespace(self, namespace_id: str) -> str:
        is_only = all(group.namespace_id == namespace_id for group in self.groups)
        is_obvious = is_only and not self.namespaces.is_foreign(namespace_id)
        return "" if is_obvious else f" in namespace {self.namespaces.get_name(namespace_id)}"

    def build_json(self, saga: OpenSaga, stall: StalledSaga | None) -> dict[str, JsonValue]:
        entry: dict[str, JsonValue] = {
            "saga": strip_namespace(saga.id),
            "failed_at": saga.failed_at if saga.total else None,
            "error": saga.error if saga.total else None,
            "open": saga.total,
            "pivot": saga.pivot,
            "steps": [self._build_step_json(saga, effect) for effect in saga.effects],
            "reference": self.references.get(saga.id),
            "namespace": self.namespaces.names.get(get_namespace_id(saga.id)),
            "namespace_id": get_namespace_id(saga.id),
        }
        if stall:
            since = stall.since.isoformat()
            entry["stall"] = {
                "kind": stall.kind,
                "since": since,
                "problem": stall.problem,
                "action": stall.action,
            }
        return entry

    def _build_step_json(self, saga: OpenSaga, effect: OpenEffect) -> JsonValue:
        case = self.cases.get((saga.id, get_step_name(saga, effect)))
        return {
            "step": get_step_name(saga, effect),
            "tool": effect.tool,
            "state": _get_current_state(effect).value,
            "how": effect.how.value,
            "since": effect.since.isoformat(),
            "known": effect.error,
            "to_do": advise_on_step(saga, effect).text,
            "has_failed": effect.has_failed,
            "is_unrepeated": effect.is_unrepeated,
            "is_being_retried": effect.is_being_retried,
            "hold": effect.hold.model_dump(mode="json") if effect.hold else None,
            "expires": case.deadline.isoformat() if case and case.deadline else None,
        }


def _format_time(time: datetime) -> str:
    return f"{time.astimezone():%Y-%m-%d %H:%M %Z}"


def _get_current_state(effect: OpenEffect) -> RecordState:
    if effect.is_unrepeated:
        return RecordState.UNDONE
    return RecordState.RESOLVED if effect.is_disputed else effect.state

"""The commands that list unresolved steps and submit operator decisions about them."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated, NoReturn, TypeAlias

import typer
from pydantic import JsonValue
from rich.console import Console
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import (
    format_undo_reason,
)
from rescind._core.reconciliation import _payloads as messages
from rescind._core.reconciliation._payloads import parse_operator_action
from rescind.cli._bulk_retry import DEFAULT_CONCURRENCY
from rescind.cli._connection import Server, ServerConnector, fetch_namespace_id
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._find_saga import find_saga, get_short_name, open_ledger
from rescind.cli._mcp_changes import run_upstream_worker
from rescind.cli._options import (
    HelpPanel,
    JsonOption,
    KeyOption,
    NoteOption,
    SagaArgument,
    WhoOption,
    get_login_name,
    print_json,
)
from rescind.cli._retry_tool import RetryToolCommand
from rescind.cli._saga_result import load_ledger_report
from rescind.cli._signing import sign_if_required
from rescind.cli._submit import (
    build_decision_rpc_error,
    send_resolution,
)
from rescind.cli._tables import format_headline, format_step_note, format_step_state
from rescind.cli._terminal import Facts, Text, format_command
from rescind.identity import Statement
from rescind.ledger import OpenEffect, OpenSaga, SagaView, UnresolvedReason
from rescind.parsing import Unreadable, parse_document, reject_lone_surrogates
from rescind.reconciliation import Action, Answer

_MAX_FACT_CHARS = 1_000
_UNRESOLVED_STATES = (RecordState.STUCK, RecordState.IN_DOUBT)
_COMMANDS_BY_CAUSE: Mapping[UnresolvedReason, tuple[str, ...]] = {
    UnresolvedReason.IN_DOUBT: ("confirm", "absent"),
    UnresolvedReason.UNTRIED: ("resolve", "waive"),
}
_OPTIONS_TO_FILL_IN = {
    "resolve": ("--note", "WHAT WAS DONE"),
    "waive": ("--note", "REASON"),
    "confirm": ("--result", "RESULT AS JSON"),  # a step is in doubt because no lookup has found its result
}

StepArgument: TypeAlias = Annotated[str, typer.Argument(metavar="STEP", help="Step name from `unresolved`.")]
RequiredNoteOption: TypeAlias = Annotated[
    str, typer.Option(help="What you did, or why the effect may remain.")
]


def add_reconciliation_commands(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None], command: str = ""
) -> None:
    """Add the `unresolved`, `retry`, `resolve`, `waive`, `confirm` and `absent` commands to `app`."""

    def submit(
        verb: Action,
        saga: str,
        step: str,
        who: str | None,
        key: Path | None,
        *,
        as_json: bool,
        **fields: JsonValue,
    ) -> NoReturn:
        decision: dict[str, JsonValue] = {"step": step, "who": who or get_login_name(), **fields}
        raise typer.Exit(
            asyncio.run(
                _submit_operator_decision(connect, ledger(), saga, verb, decision, key=key, as_json=as_json)
            )
        )

    def unresolved(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Maximum number of sagas, oldest first.")] = 50,
        check: Annotated[bool, typer.Option("--check", help="Exit with 3 if anything is listed.")] = False,
        as_json: JsonOption = False,
    ) -> None:
        """List the stuck and in-doubt steps that need an operator, and sagas that make no progress."""
        has_cases = asyncio.run(_print_unresolved_sagas(ledger(), limit, command, as_json=as_json))
        raise typer.Exit(ExitCode.NOT_CLEAN if check and has_cases else ExitCode.DONE)

    def retry(
        saga: Annotated[
            str | None, typer.Argument(metavar="SAGA", help="Workflow ID or full saga ID.")
        ] = None,
        step: Annotated[
            str | None, typer.Argument(metavar="STEP", help="Step name from `unresolved`.")
        ] = None,
        *,
        tool: Annotated[
            str | None, typer.Option(help="Retry all unresolved steps of this tool instead.")
        ] = None,
        dry_run: Annotated[bool, typer.Option("--dry-run", help="With --tool: only list the steps.")] = False,
        yes: Annotated[bool, typer.Option("--yes", help="With --tool: skip the confirmation.")] = False,
        concurrency: Annotated[
            int, typer.Option(min=1, max=64, help="With --tool: how many sagas to retry at a time.")
        ] = DEFAULT_CONCURRENCY,
        note: NoteOption = None,
        who: WhoOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Retry a stuck step's undo or an in-doubt step's lookup, for one step or all steps of a tool.

        Exits with 3 if a step is still unresolved. With --tool, exits with 4 if a retry got no answer, and sends no
        more after eight such retries in a row.
        """
        if saga is not None and step is not None and tool is None and not dry_run:
            submit(Action.RETRY, saga, step, who, None, as_json=as_json, note=note)
        options = RetryToolCommand(
            _require_only_tool(tool, saga), who or get_login_name(), note, concurrency, dry_run, yes, as_json
        )
        _parse_decision(Action.RETRY, {"step": "any", "who": options.who, "note": note})
        raise typer.Exit(asyncio.run(options.run(connect, ledger())))

    def resolve(
        saga: SagaArgument,
        step: StepArgument,
        *,
        note: RequiredNoteOption,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Record that a step was undone manually.

        Exits with 3 if the step's lookup disagrees. The decision and the disagreement are both recorded.
        """
        submit(Action.RESOLVE, saga, step, who, key, as_json=as_json, note=note)

    def waive(
        saga: SagaArgument,
        step: StepArgument,
        *,
        note: RequiredNoteOption,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Leave a step's effect in place and mark the step resolved.

        The saga closes once no step is unresolved, and is reported as not fully undone.
        """
        submit(Action.WAIVE, saga, step, who, key, as_json=as_json, note=note)

    def confirm(
        saga: SagaArgument,
        step: StepArgument,
        *,
        result: Annotated[
            str | None, typer.Option(help="The step's result as JSON. Default: the result of its lookup.")
        ] = None,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Record that an in-doubt step took effect, then undo it."""
        submit(
            Action.CONFIRM,
            saga,
            step,
            who,
            key,
            as_json=as_json,
            note=note,
            result=parse_result_option(result),
        )

    def absent(
        saga: SagaArgument,
        step: StepArgument,
        *,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Record that an in-doubt step had no effect."""
        submit(Action.ABSENT, saga, step, who, key, as_json=as_json, note=note)

    for handler in (unresolved, retry, resolve, waive, confirm, absent):
        app.command(rich_help_panel=HelpPanel.RECOVER)(handler)
    app.command(name="desk", hidden=True)(unresolved)  # its name up to 0.2.0


def _require_only_tool(tool: str | None, saga: str | None) -> str:
    if not tool or saga is not None:
        raise typer.BadParameter("pass either SAGA and STEP, or --tool; only --tool has a --dry-run")
    return tool


def parse_result_option(text: str | None) -> JsonValue:
    """Parse the result of a `confirm`, or raise `Stopped`."""
    try:
        return None if text is None else parse_document(text, is_json=True).plain
    except Unreadable as error:
        raise Stopped(f"Invalid --result: {error}. Nothing was sent.", ExitCode.BAD_INPUT) from None


def require_valid_utf8(decision: Mapping[str, JsonValue]) -> None:
    """Raise `Stopped` if the decision contains text that cannot be encoded as UTF-8."""
    try:
        reject_lone_surrogates(dict(decision))
    except Unreadable as error:
        raise Stopped(f"{error}. Nothing was sent.", ExitCode.BAD_INPUT) from None


async def _print_unresolved_sagas(dsn: str | None, limit: int, command: str, *, as_json: bool) -> bool:
    """Print the open cases, and return whether there are any."""
    async with open_ledger(dsn) as ledger:
        sagas = await ledger.desk(limit=limit)
        stalls = await ledger.list_stalls(limit=limit)
        tools = {
            format_tool_name(each.tool): each.sagas for each in await SagaSearch(ledger).count_unresolved()
        }
    if as_json:
        print_json(_build_json_listing(sagas, stalls)[:limit])
    elif sagas or stalls:
        _print_cases(sagas, stalls, tools, command)
    else:
        typer.echo("No unresolved steps.")
    return bool(sagas or stalls)


def _print_cases(
    sagas: list[OpenSaga], stalls: list[StalledSaga], tools: Mapping[str, int], command: str
) -> None:
    console = Console()
    for saga in sagas:
        _print_unresolved_steps(console, saga, command)
    for stall in stalls:
        name, since = get_short_name(stall.saga), stall.since.astimezone()
        console.print(
            Text(f"{name}: no progress, reported since {since:%Y-%m-%d %H:%M}", "bold"), soft_wrap=True
        )
        console.print(Text(f"  {stall.problem}\n  next action: {stall.action}\n"), soft_wrap=True)
    for name, count in tools.items():
        if count > 1:
            preview = format_command(command, "retry", f"--tool={name}", "--dry-run")
            line = f"{name} is unresolved in {count} sagas. To preview a retry of all:\n  {preview}"
            console.print(Text(line), soft_wrap=True)


def _build_json_listing(sagas: list[OpenSaga], stalls: list[StalledSaga]) -> list[dict[str, JsonValue]]:
    by_saga = {saga.id: _unresolved_saga_to_json(saga) for saga in sagas}
    for stall in stalls:
        entry = by_saga.setdefault(
            stall.saga,
            {"saga": strip_namespace(stall.saga), "failed_at": None, "error": None, "open": 0, "steps": []},
        )
        since = stall.since.isoformat()
        entry["stall"] = {
            "kind": stall.kind,
            "since": since,
            "problem": stall.problem,
            "action": stall.action,
        }
    return list(by_saga.values())


def _print_unresolved_steps(console: Console, saga: OpenSaga, command: str) -> None:
    reason = f": {format_undo_reason(saga.failed_at, saga.error)}" if saga.error else ""
    console.print(Text(f"{get_short_name(saga.id)}{reason}", "bold"), soft_wrap=True)
    for effect in saga.effects:
        cause, since = messages.format_unresolved_cause(effect.how), effect.since.astimezone()
        console.print(
            Text(f"- {get_step_name(saga, effect)}: {cause}, since {since:%Y-%m-%d %H:%M %Z}", "red")
        )
        facts = [(label, truncate_text(text, _MAX_FACT_CHARS)) for label, text in effect.remains.list_facts()]
        console.print(Facts([*facts, ("action", messages.get_suggested_action(effect.how))]), crop=False)
        for line in suggest_commands(saga, effect, command):
            console.print(Text(f"  {line}", "dim"), soft_wrap=True)
    if saga.total > len(saga.effects):
        console.print(f"  and {saga.total - len(saga.effects)} more")
    console.print()


def list_suggested_verbs(effect: OpenEffect) -> tuple[str, ...]:
    """Return the decisions that suit the reason why a step is unresolved."""
    return _COMMANDS_BY_CAUSE.get(effect.how, ("retry", "resolve", "waive"))


def suggest_commands(saga: OpenSaga, effect: OpenEffect, command: str) -> list[str]:
    """Return a command for each suggested decision. The operator replaces the words in capitals."""
    target = (strip_namespace(saga.id), get_step_name(saga, effect))
    looks_like_option = any(name.startswith("-") for name in target)
    commands: list[str] = []
    for verb in list_suggested_verbs(effect):
        options = _OPTIONS_TO_FILL_IN.get(verb, ())
        arguments = (*options, "--", *target) if looks_like_option else (*target, *options)
        commands.append(format_command(command, verb, *arguments))
    return commands


def _unresolved_saga_to_json(saga: OpenSaga) -> dict[str, JsonValue]:
    return {
        "saga": strip_namespace(saga.id),
        "failed_at": saga.failed_at,
        "error": saga.error,
        "open": saga.total,
        "steps": [
            {
                "step": get_step_name(saga, effect),
                "tool": effect.tool,
                "state": effect.state.value,
                "how": effect.how.value,
                "since": effect.since.isoformat(),
                "known": effect.error,
                "to_do": messages.get_suggested_action(effect.how),
            }
            for effect in saga.effects
        ],
    }


def get_step_name(saga: OpenSaga, effect: OpenEffect) -> str:
    """Return an unresolved effect's step ID."""
    return effect.key.removeprefix(f"{strip_namespace(saga.id)}/")


def _parse_decision(verb: Action, decision: dict[str, JsonValue]) -> messages.OperatorInput:
    require_valid_utf8(decision)
    try:
        return parse_operator_action(verb, decision)
    except ApplicationError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None


async def _submit_operator_decision(
    connect: ServerConnector,
    dsn: str | None,
    saga: str,
    verb: Action,
    decision: dict[str, JsonValue],
    *,
    key: Path | None,
    as_json: bool,
) -> ExitCode:
    """Validate and submit an operator decision, then print its result. Raise `Stopped` if it is not accepted.

    Return 0 if the decision resolved the step, or 3 if the step is still unresolved or its lookup disagrees.
    """
    parsed = _parse_decision(verb, decision)
    server = await connect()
    view = await _require_unresolved_step(server, dsn, saga, parsed.step)
    statement = Statement.for_resolution(verb, view.id, parsed.step, note=parsed.note, result=parsed.result)
    if verb is not Action.RETRY and (proof := await sign_if_required(dsn, statement, key)):
        decision["proof"] = proof.model_dump()
    async with run_upstream_worker(
        view.id, lock=verb in (Action.RETRY, Action.CONFIRM)
    ):  # these two compensate
        result = await send_resolution(server, view, verb, decision)
    report = await load_ledger_report(dsn, view.id)
    if as_json:
        outcome = {"state": result.state.value, "message": result.words, "disagreement": result.disagreement}
        outcome["status"] = report.status.value if report else None
        print_json({"saga": strip_namespace(view.id), "step": result.step, "action": verb.value, **outcome})
    console = Console(quiet=as_json)
    console.print(Text(f"{result.step}: {result.words}"), soft_wrap=True)
    if result.disagreement:
        console.print(Text(f"Accepted, but {result.disagreement}; this was also recorded."), soft_wrap=True)
    if report:
        console.print(Text(f"{get_short_name(view.id)}: {format_headline(report)}"), soft_wrap=True)
    return ExitCode.DONE if is_step_closed(result) else ExitCode.NOT_CLEAN


def is_step_closed(result: Answer) -> bool:
    """Return whether a decision resolved its step, and the lookup agrees."""
    return result.state not in (*_UNRESOLVED_STATES, RecordState.UNDOING) and not result.disagreement


async def _require_unresolved_step(server: Server, dsn: str | None, saga: str, step: str) -> SagaView:
    async with open_ledger(dsn) as ledger:
        try:
            view = await find_saga(ledger, saga, await fetch_namespace_id(server.client))
        except RPCError as error:
            raise build_decision_rpc_error(server, error) from None
    if view is None:
        raise Stopped(f"The ledger has no saga {saga!r}. Nothing was sent.", ExitCode.BAD_INPUT)
    steps = build_report_from_ledger(view).steps
    target = next((report for report in steps if report.step == step), None)
    if target is None or target.state not in _UNRESOLVED_STATES:
        names = (report.step for report in steps if report.state in _UNRESOLVED_STATES)
        unresolved = ", ".join(names) or "none"
        problem = f"The saga has no step {step!r}"
        if target:
            detail = f" ({format_step_note(target)})" if format_step_note(target) else ""
            problem = f"{step} needs no decision: it is {format_step_state(target)}{detail}"
        raise Stopped(f"{problem}. Nothing was sent. Unresolved: {unresolved}.", ExitCode.BAD_INPUT)
    return view

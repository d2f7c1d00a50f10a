"""The commands that list unresolved steps and submit operator decisions about them."""

import asyncio
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Annotated, TypeAlias

import typer
from pydantic import JsonValue
from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.protocol._formatting import format_step_summary, mask_stored_request
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import (
    format_undo_reason,
)
from rescind._core.reconciliation import _payloads as messages
from rescind._core.reconciliation._payloads import parse_operator_action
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
)
from rescind.cli._signing import sign_if_required
from rescind.cli._submit import (
    build_decision_rpc_error,
    send_resolution,
)
from rescind.cli._tables import format_step_note, format_step_state
from rescind.cli._terminal import Text, format_command
from rescind.identity import Statement
from rescind.ledger import OpenEffect, OpenSaga, SagaView, UnresolvedReason
from rescind.parsing import Unreadable, parse_document, reject_lone_surrogates
from rescind.reconciliation import Action, Answer

_MAX_ERROR_CHARS = 300
_UNRESOLVED_STATES = (RecordState.STUCK, RecordState.IN_DOUBT)
_COMMANDS_BY_CAUSE: Mapping[UnresolvedReason, tuple[str, ...]] = {
    UnresolvedReason.IN_DOUBT: ("confirm", "absent"),
    UnresolvedReason.UNTRIED: ("resolve", "waive"),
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
        verb: Action, saga: str, step: str, who: str | None, key: Path | None, **fields: JsonValue
    ) -> None:
        decision: dict[str, JsonValue] = {"step": step, "who": who or get_login_name(), **fields}
        raise typer.Exit(
            asyncio.run(_submit_operator_decision(connect, ledger(), saga, verb, decision, key=key))
        )

    def unresolved(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Maximum number of sagas, oldest first.")] = 50,
        as_json: JsonOption = False,
    ) -> None:
        """List the stuck and in-doubt steps that need an operator, and sagas that make no progress."""
        asyncio.run(_print_unresolved_sagas(ledger(), limit, command, as_json=as_json))

    def retry(
        saga: SagaArgument, step: StepArgument, *, note: NoteOption = None, who: WhoOption = None
    ) -> None:
        """Retry a stuck step's undo or an in-doubt step's lookup.

        Exits with 3 if the step is still unresolved.
        """
        submit(Action.RETRY, saga, step, who, None, note=note)

    def resolve(
        saga: SagaArgument,
        step: StepArgument,
        *,
        note: RequiredNoteOption,
        who: WhoOption = None,
        key: KeyOption = None,
    ) -> None:
        """Record that a step was undone manually.

        Exits with 3 if the step's lookup disagrees. The decision and the disagreement are both recorded.
        """
        submit(Action.RESOLVE, saga, step, who, key, note=note)

    def waive(
        saga: SagaArgument,
        step: StepArgument,
        *,
        note: RequiredNoteOption,
        who: WhoOption = None,
        key: KeyOption = None,
    ) -> None:
        """Leave a step's effect in place and mark the step resolved.

        The saga closes once no step is unresolved, and is reported as not fully undone.
        """
        submit(Action.WAIVE, saga, step, who, key, note=note)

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
    ) -> None:
        """Record that an in-doubt step took effect, then undo it."""
        submit(Action.CONFIRM, saga, step, who, key, note=note, result=parse_result_option(result))

    def absent(
        saga: SagaArgument,
        step: StepArgument,
        *,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
    ) -> None:
        """Record that an in-doubt step had no effect."""
        submit(Action.ABSENT, saga, step, who, key, note=note)

    for handler in (unresolved, retry, resolve, waive, confirm, absent):
        app.command(rich_help_panel=HelpPanel.RECOVER)(handler)
    app.command(name="desk", hidden=True)(unresolved)  # its name up to 0.2.0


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


async def _print_unresolved_sagas(dsn: str | None, limit: int, command: str, *, as_json: bool) -> None:
    async with open_ledger(dsn) as ledger:
        sagas = await ledger.desk(limit=limit)
        stalls = await ledger.list_stalls(limit=limit)
    if as_json:
        typer.echo(json.dumps(_build_json_listing(sagas, stalls)[:limit], indent=2))
        return
    if not sagas and not stalls:
        typer.echo("No unresolved steps.")
        return
    console = Console()
    for saga in sagas:
        _print_unresolved_steps(console, saga, command)
    for stall in stalls:
        name, since = get_short_name(stall.saga), stall.since.astimezone()
        console.print(
            Text(f"{name}: no progress, reported since {since:%Y-%m-%d %H:%M}", "bold"), soft_wrap=True
        )
        console.print(Text(f"  {stall.problem}\n  next action: {stall.action}\n"), soft_wrap=True)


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
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    for name in ("step", "state", "since", "details", "next action"):
        table.add_column(name, no_wrap=name in ("step", "state", "since"), overflow="fold")
    for effect in saga.effects:
        error = (effect.error or "reason unknown")[:_MAX_ERROR_CHARS]
        details = (
            f"{format_step_summary(effect.tool, mask_stored_request(effect.request, effect.origin))}; {error}"
        )
        since = f"{effect.since.astimezone():%Y-%m-%d %H:%M}"
        status = messages.format_unresolved_cause(effect.how)
        action = messages.get_suggested_action(effect.how)
        table.add_row(Text(get_step_name(saga, effect)), status, since, Text(details), action)
    console.print(table)
    for effect in saga.effects:
        for line in suggest_commands(saga, effect, command):
            console.print(Text(f"  {line}", "dim"), soft_wrap=True)
    if saga.total > len(saga.effects):
        console.print(f"  and {saga.total - len(saga.effects)} more")
    console.print()


def list_suggested_verbs(effect: OpenEffect) -> tuple[str, ...]:
    """Return the decisions that suit the reason why a step is unresolved."""
    return _COMMANDS_BY_CAUSE.get(effect.how, ("retry", "resolve", "waive"))


def suggest_commands(saga: OpenSaga, effect: OpenEffect, command: str) -> list[str]:
    """Return a command for each suggested decision."""
    notes = {"resolve": ("--note", "WHAT WAS DONE"), "waive": ("--note", "REASON")}
    saga_id = strip_namespace(saga.id)
    step = get_step_name(saga, effect)
    verbs = list_suggested_verbs(effect)
    return [format_command(command, verb, saga_id, step, *notes.get(verb, ())) for verb in verbs]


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


async def _submit_operator_decision(
    connect: ServerConnector,
    dsn: str | None,
    saga: str,
    verb: Action,
    decision: dict[str, JsonValue],
    *,
    key: Path | None,
) -> ExitCode:
    """Validate and submit an operator decision, then print its result. Raise `Stopped` if it is not accepted.

    Return 0 if the decision resolved the step, or 3 if the step is still unresolved or its lookup disagrees.
    """
    require_valid_utf8(decision)
    try:
        parsed = parse_operator_action(verb, decision)
    except ApplicationError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None
    server = await connect()
    view = await _require_unresolved_step(server, dsn, saga, parsed.step)
    statement = Statement.for_resolution(verb, view.id, parsed.step, note=parsed.note, result=parsed.result)
    if verb is not Action.RETRY and (proof := await sign_if_required(dsn, statement, key)):
        decision["proof"] = proof.model_dump()
    async with run_upstream_worker(
        view.id, lock=verb in (Action.RETRY, Action.CONFIRM)
    ):  # these two compensate
        result = await send_resolution(server, view, verb, decision)
    console = Console()
    console.print(Text(f"{result.step}: {result.words}"), soft_wrap=True)
    if result.disagreement:
        console.print(Text(f"Accepted, but {result.disagreement}; this was also recorded."), soft_wrap=True)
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

"""The commands that list unresolved steps and submit operator decisions about them."""

import asyncio
import re
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, NoReturn, TypeAlias

import typer
from pydantic import JsonValue

from rescind._operator._bulk_run import DEFAULT_CONCURRENCY
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode
from rescind._operator._unresolved import (
    parse_result_option,
)
from rescind.cli._options import (
    HelpPanel,
    JsonOption,
    KeyOption,
    NoteOption,
    SagaArgument,
    WhoOption,
    get_login_name,
)
from rescind.cli._retry_tool import RetryToolCommand
from rescind.cli._step_decision import parse_decision, submit_decision
from rescind.cli._unresolved import print_unresolved
from rescind.reconciliation import Action

_SECONDS_PER_UNIT = {"s": 1, "m": 60, "h": 3600, "d": 86400}

StepArgument: TypeAlias = Annotated[
    str | None,
    typer.Argument(metavar="STEP", help="Step name. Without it, the command only lists the saga's choices."),
]
RequiredNoteOption: TypeAlias = Annotated[
    str, typer.Option(help="What you did, or why the effect may remain.")
]


def add_reconciliation_commands(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None], command: str = ""
) -> None:
    """Add `unresolved` and the commands that decide about a step to `app`."""

    def submit(
        verb: Action,
        saga: str,
        step: str | None,
        who: str | None,
        key: Path | None,
        *,
        as_json: bool,
        **fields: JsonValue,
    ) -> NoReturn:
        decision: dict[str, JsonValue] = {"step": step, "who": who or get_login_name(), **fields}
        work = submit_decision(
            connect, ledger(), saga, verb, decision, key=key, as_json=as_json, command=command
        )
        raise typer.Exit(asyncio.run(work))

    def unresolved(
        *,
        tool: Annotated[
            str | None, typer.Option(help="Only the sagas with a case of this tool, each in full.")
        ] = None,
        limit: Annotated[int, typer.Option(min=1, help="Maximum number of sagas, oldest first.")] = 50,
        check: Annotated[bool, typer.Option("--check", help="Exit with 3 if anything is listed.")] = False,
        as_json: JsonOption = False,
    ) -> None:
        """List the steps that need an operator, and sagas that are unfinished or make no progress.

        A summary by tool and kind of problem comes first. It counts all cases in all namespaces of the ledger.

        A resolved step is listed as disputed if its lookup still found the effect. An undone step is listed if its
        compensation never returned and was not repeated.
        """
        has_cases = asyncio.run(
            print_unresolved(connect, ledger(), command, tool=tool, limit=limit, as_json=as_json)
        )
        raise typer.Exit(ExitCode.NOT_CLEAN if check and has_cases else ExitCode.DONE)

    def retry(
        saga: Annotated[
            str | None, typer.Argument(metavar="SAGA", help="Workflow ID or full saga ID.")
        ] = None,
        step: StepArgument = None,
        *,
        tool: Annotated[
            str | None,
            typer.Option(
                help="Retry all unresolved steps of this tool instead. Name the step's tool, not its undo."
            ),
        ] = None,
        dry_run: Annotated[bool, typer.Option("--dry-run", help="With --tool: only list the steps.")] = False,
        yes: Annotated[bool, typer.Option("--yes", help="With --tool: skip the confirmation.")] = False,
        concurrency: Annotated[
            int, typer.Option(min=1, max=64, help="With --tool: how many sagas to retry at a time.")
        ] = DEFAULT_CONCURRENCY,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Retry a stuck step's undo or an in-doubt step's lookup, for one step or all steps of a tool.

        Exits with 3 if a step is still unresolved. With --tool, exits with 4 if a retry got no answer, and sends no
        more after eight such retries in a row. A held step is not retried. A disputed one is retried only by its name.
        So is an undo that was not repeated, for which the command warns, and asks first on a terminal.
        """
        if saga is not None and tool is None and not (dry_run and step is not None):
            submit(Action.RETRY, saga, step, who, key, as_json=as_json, note=note)
        options = RetryToolCommand(
            _require_only_tool(tool, saga),
            who or get_login_name(),
            note,
            concurrency,
            dry_run,
            yes,
            as_json,
            command,
        )
        parse_decision(Action.RETRY, {"step": "any", "who": options.who, "note": note})
        raise typer.Exit(asyncio.run(options.run(connect, ledger())))

    def resolve(
        saga: SagaArgument,
        step: StepArgument = None,
        *,
        note: RequiredNoteOption,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Record that a step was undone manually.

        If the step's lookup still finds the effect, the command asks first on a terminal. It then records the decision,
        lists the step as disputed and exits with 3. A database step's marker is not held against the decision.
        """
        submit(Action.RESOLVE, saga, step, who, key, as_json=as_json, note=note)

    def waive(
        saga: SagaArgument,
        step: StepArgument = None,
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
        step: StepArgument = None,
        *,
        result: Annotated[
            str | None,
            typer.Option(help="The step's result as JSON. Default: the result of its lookup."),
        ] = None,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Record that a step took effect, so that its saga can proceed.

        In a rollback, the in-doubt step is then undone. Until that succeeds, you can repeat the command with another
        result. Past the saga's pivot, the saga goes forward with the result. There you can also confirm a
        failed step whose work you did manually. A step that is declared to return None needs no --result.
        """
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
        step: StepArgument = None,
        *,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Record that an in-doubt step had no effect.

        If it is the saga's pivot, the saga rolls back. A step after the pivot then counts as failed.
        """
        submit(Action.ABSENT, saga, step, who, key, as_json=as_json, note=note)

    for handler in (unresolved, retry, resolve, waive, confirm, absent):
        app.command(rich_help_panel=HelpPanel.RECOVER)(handler)
    app.command(name="desk", hidden=True)(unresolved)  # its name up to 0.2.0
    _add_hold_and_reopen(app, submit)


def _add_hold_and_reopen(app: typer.Typer, submit: Callable[..., NoReturn]) -> None:
    def hold(
        saga: SagaArgument,
        step: StepArgument = None,
        *,
        duration: Annotated[
            str, typer.Option("--for", help="How long, such as 30m or 2h, up to 7d. 0 ends the current hold.")
        ],
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Stop a step's retries, so that you can undo it manually or, past a pivot, do its work.

        The command waits for attempts in flight. Act only if it exits with 0. Repeat it to extend your hold. A resolve,
        waive or absent ends the hold. Past a pivot, a confirm ends it, and its expiry restarts nothing.
        """
        submit(
            Action.HOLD, saga, step, who, key, as_json=as_json, note=note, seconds=_parse_seconds(duration)
        )

    def reopen(
        saga: SagaArgument,
        step: StepArgument = None,
        *,
        note: Annotated[str, typer.Option(help="Why the decision was wrong.")],
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Withdraw a mistaken resolve, waive or absent, so that the step is unresolved again."""
        submit(Action.REOPEN, saga, step, who, key, as_json=as_json, note=note)

    for handler in (hold, reopen):
        app.command(rich_help_panel=HelpPanel.RECOVER)(handler)


def _require_only_tool(tool: str | None, saga: str | None) -> str:
    if not tool or saga is not None:
        raise typer.BadParameter("pass either SAGA and STEP, or --tool; only --tool has a --dry-run")
    return tool


def _parse_seconds(text: str) -> int:
    if text == "0":
        return 0
    if (duration := re.fullmatch(r"([0-9]{1,9})([smhd])", text)) is None:
        raise typer.BadParameter("expected a duration such as 30m (minutes) or 2h, or 0", param_hint="--for")
    return int(duration[1]) * _SECONDS_PER_UNIT[duration[2]]

"""The `approvals`, `approve` and `reject` commands for irreversible steps."""

import asyncio
import json
from collections.abc import Callable
from typing import Annotated, Any, cast

import typer
from pydantic import JsonValue
from pydantic_core import to_json
from rich.console import Console
from temporalio.client import WorkflowUpdateFailedError, WorkflowUpdateRPCTimeoutOrCancelledError
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from rescind.approvals import Verdict
from rescind.approvals._decisions import heard
from rescind.cli._connection import Server
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import opened
from rescind.cli._options import AsJson, Connect, HelpPanel, Note, Saga, Who, login
from rescind.cli._reconciliation import refuse_unsendable
from rescind.cli._terminal import Text, command_line
from rescind.contract._errors import deepest
from rescind.ledger import OpenGate
from rescind.ledger._report import inner, workflow_of
from rescind.protocol._formatting import in_people, in_words, is_short, visible

Step = Annotated[str | None, typer.Option(help="Step name from `approvals`. Required if several wait.")]
Reason = Annotated[str, typer.Option("--note", help="Reason for the rejection.")]

_TAKEN_WITHIN = 20.0
_MANY = 10_000


def approval_commands(
    app: typer.Typer, connect: Connect, ledger: Callable[[], str | None], command: str = ""
) -> None:
    """Add the `approvals`, `approve` and `reject` commands to `app`."""

    def submit(verdict: Verdict, saga: str, step: str | None, who: str | None, note: str | None) -> None:
        decision: dict[str, JsonValue] = {"who": who or login(), "note": note}
        asyncio.run(_say(connect, ledger(), verdict, (saga, step), decision))

    def approvals(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Maximum number of steps, oldest first.")] = 50,
        as_json: AsJson = False,
    ) -> None:
        """List the steps that are waiting for approval."""
        asyncio.run(_approvals(ledger(), limit, command, as_json=as_json))

    def approve(saga: Saga, *, step: Step = None, note: Note = None, who: Who = None) -> None:
        """Approve a pending step.

        Exits with 2 if the approval is not accepted.
        """
        submit(Verdict.APPROVE, saga, step, who, note)

    def reject(saga: Saga, *, note: Reason, step: Step = None, who: Who = None) -> None:
        """Reject a pending step, which rolls back its saga."""
        submit(Verdict.REJECT, saga, step, who, note)

    for handler in (approvals, approve, reject):
        app.command(rich_help_panel=HelpPanel.APPROVE)(handler)


async def _approvals(dsn: str | None, limit: int, command: str, *, as_json: bool) -> None:
    async with opened(dsn) as ledger:
        pending = await ledger.gates(limit=limit)
    if as_json:
        typer.echo(json.dumps([_plain(approval) for approval in pending], indent=2))
        return
    if not pending:
        typer.echo("No steps are waiting for approval.")
        return
    console = Console()
    for approval in pending:
        console.print(Text(f"{_workflow(approval)} {_step(approval)}", "bold"), soft_wrap=True)
        console.print(Text("\n".join(f"  {line}" for line in _lines(approval, command))), soft_wrap=True)


def waits_for_people(approval: OpenGate, command: str) -> str:
    """Format a pending approval with its deadline and the commands that approve or reject it."""
    return "\n".join(
        (f"{_step(approval)} waits for approval:", *(f"  {line}" for line in _lines(approval, command)))
    )


def _lines(approval: OpenGate, command: str) -> list[str]:
    since, until = (f"{time.astimezone():%Y-%m-%d %H:%M}" for time in (approval.asked, approval.until))
    approvers = ", ".join(f"{vote.who} ({vote.note})" if vote.note else vote.who for vote in approval.given)
    return [
        in_words(_tool(approval), _shown(approval)["request"]),
        *_unsaid(_shown(approval)["request"]),
        f"requested {since}, expires {until}; requires {in_people(approval.people)}; approvals: {approvers or 'none'}",
        command_line(command, "approve", _workflow(approval), "--step", _step(approval)),
        command_line(command, "reject", _workflow(approval), "--step", _step(approval), "--note", "REASON"),
    ]


def _unsaid(request: JsonValue) -> list[str]:
    """Format the request fields that the step summary omits, so that approvers see the entire request."""
    fields = request if isinstance(request, dict) else {"request": request}
    return [
        line
        for name, value in fields.items()
        if not is_short(value) or "\n" in str(value)
        for line in _whole(name, value if isinstance(value, str) else to_json(value).decode())
    ]


def _whole(name: str, text: str) -> list[str]:
    lines = visible(text).splitlines()
    return [f"{name}: {lines[0]}"] if len(lines) == 1 else [f"{name}:", *(f"    {line}" for line in lines)]


def _plain(approval: OpenGate) -> JsonValue:
    return {
        "saga": inner(approval.saga),
        **_shown(approval),
        "digest": approval.digest,
        "people": approval.people,
        "approved_by": [
            {"who": vote.who, "note": vote.note, "at": vote.at.isoformat()} for vote in approval.given
        ],
        "since": approval.asked.isoformat(),
        "until": approval.until.isoformat(),
    }


async def _say(
    connect: Connect,
    dsn: str | None,
    verdict: Verdict,
    saga: tuple[str, str | None],
    fields: dict[str, JsonValue],
) -> None:
    refuse_unsendable(fields)
    async with opened(dsn) as ledger:
        approval = _one(await ledger.gates(limit=_MANY), *saga)
    decision: dict[str, JsonValue] = {"step": _step(approval), "digest": approval.digest, **fields}
    try:
        heard(verdict, decision)
    except ApplicationError as error:
        raise Stopped(f"{error}.", ExitCode.BAD_INPUT) from None
    server = await connect()
    console = Console()
    console.print(Text(in_words(_tool(approval), _shown(approval)["request"]), "dim"), soft_wrap=True)
    console.print(Text(await _answered(server, verdict, approval, decision)), soft_wrap=True)


def _one(pending: list[OpenGate], saga: str, step: str | None) -> OpenGate:
    """Return the only pending approval that matches `saga` and `step`, or raise `Stopped`."""
    in_saga = [
        candidate
        for candidate in pending
        if saga in (candidate.saga, inner(candidate.saga), workflow_of(candidate.saga), _workflow(candidate))
    ]
    matches = [candidate for candidate in in_saga if step in (None, _step(candidate))]
    if len(matches) == 1:
        return matches[0]
    names = ", ".join(_step(candidate) for candidate in in_saga) or "none"
    problem = "Several steps match; choose with --step" if matches else f"{saga} has no such pending approval"
    raise Stopped(f"{problem}. Nothing was sent. Waiting: {names}.", ExitCode.BAD_INPUT)


async def _answered(
    server: Server, verdict: Verdict, approval: OpenGate, decision: dict[str, JsonValue]
) -> str:
    handle = server.client.get_workflow_handle(_workflow(approval))
    try:
        async with asyncio.timeout(_TAKEN_WITHIN):
            return str(await handle.execute_update(verdict.value, decision, result_type=str))
    except WorkflowUpdateFailedError as error:
        raise Stopped(f"{deepest(error.cause)}.", ExitCode.BAD_INPUT) from None
    except (TimeoutError, WorkflowUpdateRPCTimeoutOrCancelledError):
        raise Stopped(
            f"No worker of {handle.id} responded within {_TAKEN_WITHIN:.0f} seconds. The decision may have been "
            "applied: check with `approvals`.",
            ExitCode.UNREACHABLE,
        ) from None
    except RPCError as error:
        if error.status is RPCStatusCode.NOT_FOUND:
            raise Stopped(
                f"{handle.id} is no longer running. Nothing was changed.", ExitCode.BAD_INPUT
            ) from None
        raise Stopped(
            f"The request to Temporal at {server.where} failed: {error.message}. The decision may have been "
            "applied: check with `approvals`.",
            ExitCode.UNREACHABLE,
        ) from None


def _shown(approval: OpenGate) -> dict[str, Any]:
    return cast("dict[str, Any]", approval.shown)


def _step(approval: OpenGate) -> str:
    return str(_shown(approval)["step"])


def _tool(approval: OpenGate) -> str:
    return str(_shown(approval)["tool"])


def _workflow(approval: OpenGate) -> str:
    return str(_shown(approval)["workflow"])

"""The `approvals`, `approve` and `reject` commands for irreversible steps."""

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import typer
from pydantic import JsonValue
from pydantic_core import to_json
from rich.console import Console
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core.approvals._decisions import parse_approval_decision
from rescind._core.contract._sentences import APPROVAL_REASON_FIELD
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._formatting import (
    escape_control_characters,
    fits_in_summary,
    format_approver_count,
    format_command,
    format_step_summary,
    quote_request,
    quote_text,
)
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.temporal_reads._workflow_status import is_workflow_open
from rescind._operator._connection import Server, ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import find_saga, get_short_name, is_named, open_ledger
from rescind._operator._mcp_changes import is_mcp_change, list_change_workflow_ids, run_upstream_worker
from rescind._operator._submit import (
    MAX_REQUESTS_SEARCHED,
    find_replacement,
    get_approval_details,
    get_approval_workflow_id,
    get_pending_step_name,
    has_request_changed,
    qualify_pending_step,
    send_approval,
)
from rescind.approvals import Verdict
from rescind.cli._confirmation import require_confirmation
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
from rescind.cli._signing import sign_if_required
from rescind.cli._step_decision import require_valid_utf8
from rescind.cli._terminal import Text
from rescind.identity import Statement
from rescind.ledger import Ledger

StepOption = Annotated[
    str | None,
    typer.Option(description="Step name from `approvals` or `unresolved`. Required if several wait."),
]
_DigestOption = Annotated[
    str | None,
    typer.Option(
        description="Approve only the request with this digest. Required in a script if it has changed."
    ),
]
ReasonOption = Annotated[str, typer.Option("--note", description="Reason for the rejection.")]

_STEP_POLL_SECONDS = 0.1


def add_approval_commands(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None], command: str = ""
) -> None:
    """Add the `approvals`, `approve` and `reject` commands to `app`."""

    def submit(
        verdict: Verdict,
        saga: str,
        step: str | None,
        who: str | None,
        note: str | None,
        *,
        key: Path | None,
        as_json: bool,
        digest: str | None = None,
    ) -> None:
        decision: dict[str, JsonValue] = {"who": who or get_login_name(), "note": note, "digest": digest}
        asyncio.run(
            _submit_approval_decision(
                connect, ledger(), verdict, (saga, step), decision, key=key, as_json=as_json, command=command
            )
        )

    def approvals(
        *,
        limit: Annotated[int, typer.Option(ge=1, description="Maximum number of steps, oldest first.")] = 50,
        as_json: JsonOption = False,
    ) -> None:
        """List the steps that are waiting for approval."""
        asyncio.run(_print_pending_approvals(ledger(), limit, command, as_json=as_json))

    def approve(
        saga: SagaArgument,
        *,
        step: StepOption = None,
        digest: _DigestOption = None,
        note: NoteOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Approve a waiting step, or repeat a failed step that waits.

        If you did a failed step's work manually, run `confirm` instead: this command
        would do it again.

        If a deploy has changed the step's arguments, the command shows the new
        request and its digest. Confirm it on a terminal, or pass that digest as
        --digest.

        Exits with 2 if the approval is not accepted.
        """
        submit(Verdict.APPROVE, saga, step, who, note, key=key, as_json=as_json, digest=digest)

    def reject(
        saga: SagaArgument,
        *,
        note: ReasonOption,
        step: StepOption = None,
        who: WhoOption = None,
        key: KeyOption = None,
        as_json: JsonOption = False,
    ) -> None:
        """Refuse a step's approval, or give up on a failed step that waits.

        The step fails with an error that the workflow can handle. If the workflow
        does not handle it, a saga that has not reached its pivot rolls back.

        After the pivot, nothing is undone. The saga is left unfinished until you run
        `resume`, `keep` or `undo`.
        """
        submit(Verdict.REJECT, saga, step, who, note, key=key, as_json=as_json)

    for handler in (approvals, approve, reject):
        app.command(rich_help_panel=HelpPanel.APPROVE)(handler)


async def _print_pending_approvals(dsn: str | None, limit: int, command: str, *, as_json: bool) -> None:
    async with open_ledger(dsn) as ledger:
        requests = await ledger.gates(limit=limit)
        if len(requests) == limit and len(await ledger.gates(limit=limit + 1)) > limit:
            typer.echo(f"Not listed: the requests after the oldest {limit}. Raise --limit.", err=True)
    pending = [request for request in requests if not request.has_failed]
    if len(pending) < len(requests):
        unresolved = format_command(command, "unresolved")
        typer.echo(f"Failed steps that wait for a decision are listed by: {unresolved}", err=True)
    if as_json:
        typer.echo(json.dumps([_approval_to_json(approval) for approval in pending], indent=2))
        return
    if not pending:
        typer.echo("No steps are waiting for approval.")
        return
    console = Console()
    for approval in pending:
        heading = f"{_get_approval_target(approval)} {get_pending_step_name(approval)}"
        console.print(Text(heading, "bold"), soft_wrap=True)
        console.print(Text(_format_approval_details(approval, command)), soft_wrap=True)


def format_pending_approval(approval: OpenGate, command: str) -> str:
    """Format a pending approval with its deadline and the commands that approve or reject it."""
    details = _format_approval_details(approval, command)
    return f"{get_pending_step_name(approval)} waits for approval:\n{details}"


def _format_approval_details(approval: OpenGate, command: str) -> str:
    since, until = (f"{time.astimezone():%Y-%m-%d %H:%M}" for time in (approval.asked, approval.until))
    approvers = ", ".join(f"{vote.who} ({vote.note})" if vote.note else vote.who for vote in approval.given)
    target = _get_approval_target(approval)
    step = ("--step", get_pending_step_name(approval))
    digest = ("--digest", approval.digest) if has_request_changed(approval) else ()
    lines = [
        *(["The request has changed, and approvals of the old one no longer count."] if digest else []),
        quote_request(_summarize_pending_step(approval)),
        *_format_unsummarized_fields(get_approval_details(approval)["request"]),
        f"requested {since}, expires {until}; requires {format_approver_count(approval.people)}; approvals: "
        f"{quote_text(approvers) or 'none'}",
        *_format_blocked_sagas(approval),
        format_command(command, "approve", target, options=(*step, *digest)),
        format_command(command, "reject", target, options=(*step, "--note", "REASON")),
    ]
    return "\n".join(f"  {line}" for line in lines)


def _format_blocked_sagas(approval: OpenGate) -> list[str]:
    names = ", ".join(map(get_short_name, approval.blocked))
    return [f"waiting for this saga's locks: {names}"] if names else []


def _format_unsummarized_fields(request: JsonValue) -> list[str]:
    """Format the request fields that the step summary omits, so that approvers see the entire request."""
    fields = request if isinstance(request, dict) else {"request": request}
    return [
        line
        for name, value in fields.items()
        if not fits_in_summary(value) or quote_request(str(value)) != str(value)
        for line in _format_full_field(name, value if isinstance(value, str) else to_json(value).decode())
    ]


def _format_full_field(name: str, text: str) -> list[str]:
    """An approver must see the exact text, so a line that could pass for a command is only marked with a bar."""
    lines = escape_control_characters(text).splitlines()
    if lines == [quote_text(text)]:
        return [f"{name}: {lines[0]}"]
    return [f"{name}:", *(f"  {' ' if quote_text(line) == line.strip() else '|'} {line}" for line in lines)]


def _approval_to_json(approval: OpenGate) -> dict[str, Any]:
    votes = [
        {"who": vote.who, "identity": vote.identity.value, "note": vote.note, "at": vote.at.isoformat()}
        for vote in approval.given
    ]
    return {
        "saga": strip_namespace(approval.saga),
        **get_approval_details(approval),
        "digest": approval.digest,
        "people": approval.people,
        "approved_by": votes,
        "blocked": [strip_namespace(saga) for saga in approval.blocked],
        "since": approval.asked.isoformat(),
        "until": approval.until.isoformat(),
    }


async def _submit_approval_decision(
    connect: ServerConnector,
    dsn: str | None,
    verdict: Verdict,
    saga: tuple[str, str | None],
    fields: dict[str, JsonValue],
    *,
    key: Path | None,
    as_json: bool,
    command: str,
) -> None:
    require_valid_utf8(fields)
    async with open_ledger(dsn) as ledger:
        approval = await _select_approval(ledger, *saga, command)
    step = get_pending_step_name(approval)
    decision: dict[str, JsonValue] = {"step": qualify_pending_step(approval), **fields}
    try:
        parsed = parse_approval_decision(verdict, decision)
    except ApplicationError as error:
        raise Stopped(f"{error}.", ExitCode.BAD_INPUT) from None
    if parsed.digest is None and verdict is Verdict.APPROVE and has_request_changed(approval):
        await _confirm_changed_request(approval, command)
    # Another digest may be that of the code's current request, which only the workflow knows so far.
    digest = (
        parsed.digest if parsed.digest and not approval.digest.startswith(parsed.digest) else approval.digest
    )
    decision["digest"] = digest
    server = await connect()
    console = Console(quiet=as_json)
    for line in (_summarize_pending_step(approval), *_format_blocked_sagas(approval)):
        if digest == approval.digest:
            console.print(Text(line, "dim"), soft_wrap=True)
    statement = Statement.for_approval(verdict, approval.saga, step, digest=digest, note=parsed.note)
    if proof := await sign_if_required(dsn, statement, key):
        decision["proof"] = proof.model_dump()
    async with run_upstream_worker(approval.saga, lock=False):
        try:
            reply = await send_approval(server, verdict, approval, decision)
        except Stopped:
            with suppress(Stopped):  # the refusal matters more than a ledger that has become unavailable
                async with open_ledger(dsn) as ledger:
                    if replacement := await find_replacement(ledger, approval):
                        _print_changed_request(replacement, command)
            raise
        console.print(Text(reply), soft_wrap=True)
        if as_json:
            print_json(
                {
                    "saga": strip_namespace(approval.saga),
                    "step": step,
                    "action": verdict.value,
                    "message": reply,
                }
            )
        if is_mcp_change(approval.saga):
            await _wait_for_decided_step(server, dsn, approval)


def _print_changed_request(approval: OpenGate, command: str) -> None:
    Console(stderr=True).print(Text(format_pending_approval(approval, command)), soft_wrap=True)


async def _confirm_changed_request(approval: OpenGate, command: str) -> None:
    """Raise `Stopped` unless a person has seen the request. A script that merely repeats `approve` has not."""
    _print_changed_request(approval, command)
    refusal = "The request has changed. Nothing was sent. Review it, and then approve it with --digest or reject it."
    await asyncio.to_thread(require_confirmation, "Approve this request?", refusal=refusal)


async def _wait_for_decided_step(server: Server, dsn: str | None, approval: OpenGate) -> None:
    """Wait until the workflow has closed or needs another decision, because its worker stops with this command."""
    workflow_id = get_approval_workflow_id(approval)
    with suppress(RPCError):  # the decision stands, and the next worker acts on it
        async with open_ledger(dsn) as ledger:
            while await is_workflow_open(server.client, workflow_id):
                if await ledger.gates(approval.saga, 1):
                    return
                await asyncio.sleep(_STEP_POLL_SECONDS)


async def _select_approval(ledger: Ledger, saga: str, step: str | None, command: str) -> OpenGate:
    """Return the only pending approval that matches `saga` and `step`, or raise `Stopped`."""
    pending = await ledger.gates(limit=MAX_REQUESTS_SEARCHED)
    in_saga = [candidate for candidate in pending if _belongs_to_saga(candidate, saga)]
    if not in_saga:
        raise Stopped(await _explain_missing_request(ledger, saga, command), ExitCode.BAD_INPUT)
    matches = [candidate for candidate in in_saga if step in (None, get_pending_step_name(candidate))]
    if len(matches) == 1:
        return matches[0]
    if len({parse_saga_id(match.saga).key for match in matches}) > 1:
        sagas = ", ".join(dict.fromkeys(map(_get_approval_target, matches)))
        raise Stopped(f"Several sagas match. Nothing was sent. Name one of: {sagas}", ExitCode.BAD_INPUT)
    names = ", ".join(get_pending_step_name(candidate) for candidate in in_saga)
    problem = (
        "Several steps match; choose with --step"
        if matches
        else f"{saga} has no such pending approval or failed step"
    )
    raise Stopped(f"{problem}. Nothing was sent. Waiting: {names}.", ExitCode.BAD_INPUT)


async def _explain_missing_request(ledger: Ledger, saga: str, command: str) -> str:
    with suppress(Stopped):  # `show` explains a purged saga, and a workflow that has several
        if not await find_saga(ledger, saga, None):
            return (
                f"The ledger has no saga {saga!r}. Nothing was sent. Check the name, or start the workflow and wait "
                f"until it asks for approval. To list the steps that wait: {format_command(command, 'approvals')}"
            )
    return (
        f"No step of {saga} is waiting for approval. Nothing was sent. To see whether the step is still to come or "
        f"already decided: {format_command(command, 'show', saga)}"
    )


def _belongs_to_saga(approval: OpenGate, identifier: str) -> bool:
    workflow_ids = (identifier, *list_change_workflow_ids(identifier))
    return is_named(approval.saga, identifier) or get_approval_workflow_id(approval) in workflow_ids


def _get_approval_target(approval: OpenGate) -> str:
    """Return the argument that selects this approval's saga in `approve` and `reject`."""
    has_key = parse_saga_id(approval.saga).key
    return get_short_name(approval.saga) if has_key else get_approval_workflow_id(approval)


def _summarize_pending_step(approval: OpenGate) -> str:
    details = get_approval_details(approval)
    omitted = [APPROVAL_REASON_FIELD] if approval.has_failed else []  # only its digest needs that
    return format_step_summary(str(details["tool"]), details["request"], omit=omitted)

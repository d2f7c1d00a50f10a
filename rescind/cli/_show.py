"""The commands that read one saga: `show`, `watch` and `events`."""

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import typer
from rich.console import Console
from temporalio.client import WorkflowExecutionDescription, WorkflowExecutionStatus, WorkflowHandle
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.ledger._operator_calls import OpenSaga
from rescind._core.ledger._recovery import StalledSaga
from rescind._core.ledger._report import build_report_from_ledger, strip_namespace
from rescind._core.ledger._results import OpenGate
from rescind._core.ledger._search import LabeledSaga, SagaSearch
from rescind._core.ledger._views import EffectView, SagaView
from rescind._core.protocol._formatting import format_command, quote_text
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._report import SagaReport
from rescind._core.reports._wait_reader import count_calls, fetch_run_waits
from rescind._core.reports._waits import Wait, format_waits
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._workflow_status import (
    describe_workflow,
    describe_workflow_or_none,
    format_run_status,
    is_run_open,
)
from rescind._operator._connection import Server, ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import find_saga, get_short_name, open_ledger
from rescind._operator._formatting import format_stall, get_stall_label
from rescind._operator._open_block import find_open_block
from rescind._operator._plain_calls import format_plain_calls, list_plain_calls
from rescind._operator._saga_result import FinishedSaga, try_fetch_waits
from rescind._operator._unresolved import get_step_name
from rescind.cli._approvals import format_pending_approval
from rescind.cli._journal_format import format_journal_json, render_journal
from rescind.cli._masking import mask_report
from rescind.cli._options import HelpPanel, JsonOption, SagaArgument
from rescind.cli._start import format_watch_command
from rescind.cli._tables import format_attempts_by_step, render_report
from rescind.cli._terminal import Text, render_commands
from rescind.cli._watch import (
    NOTHING_DELAYED,
    explain_idle_saga,
    follow_in_ledger,
    follow_saga,
    wait_for_first_step,
)
from rescind.ledger import Ledger, LedgerError

_MAX_OTHER_SAGAS_LISTED = 5
_MAX_OTHER_SAGAS_IN_JSON = 1_000
_MAX_STEPS_WITH_ACTION = 100
_MAX_SAGAS_READ_FOR_MASKING = 20


def add_show_commands(
    app: typer.Typer, connect: ServerConnector, ledger: Callable[[], str | None], command: str
) -> None:
    """Add `show`, `watch` and `events` to `app`."""

    @app.command(rich_help_panel=HelpPanel.INSPECT)
    def show(saga: SagaArgument, *, as_json: JsonOption = False) -> None:
        """Show a saga's status, the state of each step and what the saga waits for."""
        limit = _MAX_OTHER_SAGAS_IN_JSON if as_json else _MAX_OTHER_SAGAS_LISTED + 1
        details = asyncio.run(_load_details(connect, ledger(), saga, limit))
        if as_json:
            typer.echo(json.dumps(_to_json(details), indent=2))
        else:
            _print_details(details, command)

    @app.command(rich_help_panel=HelpPanel.INSPECT)
    def watch(saga: SagaArgument, *, as_json: JsonOption = False) -> None:
        """Follow a saga until it ends. The exit code reports its outcome.

        For a saga with a saga key, as in `watch order-17~jan`, the command waits for
        the first step if the block with the key `jan` is open. If neither a worker
        nor the history shows that block, as after a typing mistake, it exits with 2.

        If a workflow without a saga fails, the command exits with 1 although nothing
        was undone. With --json, the outcome is then `incomplete`, the status is
        `not_clean`, and `beside` lists the calls that remain. If a child of that
        workflow ran a saga, the outcome is that saga's, so check `beside` too.
        """
        raise typer.Exit(asyncio.run(_watch_saga(connect, ledger(), saga, command, as_json=as_json)))

    @app.command(rich_help_panel=HelpPanel.INSPECT)
    def events(saga: SagaArgument, *, as_json: JsonOption = False) -> None:
        """Show a saga's journal: every recorded state change.

        Sensitive fields are masked, and so are the old values that steps have saved
        for their undo. `rescind ledger export` has both.
        """

        async def load() -> SagaView:
            async with open_ledger(ledger()) as opened:
                return await _require_saga(opened, await _try_connect(connect), saga)

        view = asyncio.run(load())
        if as_json:
            typer.echo(format_journal_json(view))
        else:
            Console().print(render_journal(view))


@dataclass(frozen=True, slots=True)
class _SagaDetails:
    """What `show` prints.

    `waits` is None if Temporal does not respond. Without any, `workflow_note` says what the workflow is doing.
    `other_ids` share the short name; `others` are the newest.
    """

    view: SagaView
    approvals: list[OpenGate]
    unresolved: OpenSaga | None
    stall: StalledSaga | None
    waits: list[Wait] | None
    workflow_note: str
    other_ids: list[str]
    others: list[LabeledSaga]


async def _load_details(
    connect: ServerConnector, dsn: str | None, saga: str, max_others: int
) -> _SagaDetails:
    async with open_ledger(dsn) as ledger:
        server = await _try_connect(connect)
        view = await _require_saga(ledger, server, saga)
        namespace_id, _, saga_id = view.id.partition("/")
        name = parse_saga_id(saga_id)
        search = SagaSearch(ledger)
        ids = await search.list_ids(namespace_id, name.workflow_id, name.key, max_others + 1)
        other_ids = [each for each in ids if each != view.id]
        # Unlike `open_effects`, this also works while a failover has paused the sagas.
        excerpt = await ledger.browse_saga(view.id, _MAX_STEPS_WITH_ACTION)
        waits = await try_fetch_waits(server, view) if server else None
        return _SagaDetails(
            view,
            approvals=[
                approval
                for approval in await ledger.gates(view.id)
                if approval.saga == view.id and not approval.has_failed
            ],
            unresolved=excerpt.unresolved if excerpt else None,
            stall=next((stall for stall in await ledger.list_stalls(view.id) if stall.saga == view.id), None),
            waits=waits,
            workflow_note=await _explain_workflow(server, ledger, saga, view)
            if server and waits == []
            else "",
            other_ids=other_ids,
            others=await search.describe(other_ids[: _MAX_OTHER_SAGAS_LISTED + 1]),
        )


async def _try_connect(connect: ServerConnector) -> Server | None:
    """Return None if Temporal is unreachable: the ledger is readable without it."""
    try:
        return await connect()
    except Stopped:
        return None


async def _try_fetch_namespace_id(server: Server | None) -> str | None:
    try:
        return await fetch_namespace_id(server.client) if server else None
    except RPCError:
        return None


async def _require_saga(ledger: Ledger, server: Server | None, saga: str) -> SagaView:
    namespace_id = await _try_fetch_namespace_id(server)
    if view := await find_saga(ledger, saga, namespace_id) or await find_saga(ledger, saga, None):
        return view
    message = server and await _explain_missing_saga(server, ledger, saga)
    raise Stopped(message or f"The ledger has no saga {saga!r}.", ExitCode.BAD_INPUT)


async def _explain_missing_saga(server: Server, ledger: Ledger, name: str) -> str | None:
    """Describe the workflow of a saga that has no row, or return None if Temporal does not know it either."""
    with suppress(RPCError, LedgerError):
        if run := await _find_run(server, name):
            status = f"The workflow {run.id!r} is {format_run_status(run)}"
            root = (
                f" If it is a child saga, name its root workflow, {run.root_id!r}." if run.parent_id else ""
            )
            if not is_run_open(run):
                calls = await _explain_plain_calls(server, run)
                return f"The ledger has no saga {name!r}. {status}; see Temporal's Web UI.{calls or root}"
            waits = await _format_run_waits(server, ledger, run) or (
                f"{NOTHING_DELAYED} If a step has run, check that this command uses the worker's ledger."
            )
            return f"{status}, but the ledger has no step of {name!r} yet.{root}\n\n{waits}"
    return None


async def _explain_plain_calls(server: Server, run: WorkflowExecutionDescription) -> str:
    if run.status is WorkflowExecutionStatus.COMPLETED:
        return ""
    calls = await list_plain_calls(server.client, run.id, run.run_id)
    return f" {quote_text(format_plain_calls(calls))}" if calls else ""


async def _explain_workflow(server: Server, ledger: Ledger, name: str, view: SagaView) -> str:
    """Say what an open saga's workflow does. After a saga, the next one of its workflow ID may lack a row so far."""
    with suppress(RPCError, LedgerError):
        if view.status.is_in_progress:
            return await explain_idle_saga(server, strip_namespace(view.id))
        run = await _find_run(server, name) if name not in (view.id, strip_namespace(view.id)) else None
        if run and (waits := await _format_run_waits(server, ledger, run)):
            return f"The workflow {run.id!r} is running, and its work outside this saga is delayed.\n{waits}"
    return ""


async def _find_run(server: Server, name: str) -> WorkflowExecutionDescription | None:
    """Return the latest run for a workflow ID, `WORKFLOW_ID~KEY` or a saga ID."""
    saga = parse_saga_id(name)
    for workflow_id in filter(None, (name, name.rpartition("~")[0])):
        if run := await describe_workflow_or_none(server.client, workflow_id):
            return run
    run = await describe_workflow_or_none(server.client, saga.workflow_id) if saga.workflow_id else None
    return run if run and run.raw_info.first_run_id == saga.first_run_id else None


async def _format_run_waits(server: Server, ledger: Ledger, run: WorkflowExecutionDescription) -> str:
    async def read_effects(_: str) -> list[EffectView]:
        """An error may quote a sensitive value of a neighbouring saga, or of the root's."""
        namespace_id = await fetch_namespace_id(server.client)
        search = SagaSearch(ledger)
        views = [
            await ledger.show(saga)
            for workflow_id in {run.id, run.root_id or run.id}
            for saga in await search.match(namespace_id, workflow_id, _MAX_SAGAS_READ_FOR_MASKING)
        ]
        return [effect for view in views if view for effect in view.effects]

    return _format_wait_list(await fetch_run_waits(server.client, "", run, read_effects))


def _format_wait_list(waits: Sequence[Wait]) -> str:
    return "\n  ".join(["Waiting for:", *format_waits(waits)]) if waits else ""


def _to_json(details: _SagaDetails) -> dict[str, Any]:
    stall = details.stall
    waits = details.waits
    report = build_report_from_ledger(details.view).model_dump(mode="json")
    return mask_report(report, details.view) | {
        "waits": None if waits is None else [wait.model_dump(mode="json") for wait in waits],
        "stall": stall
        and {
            "kind": stall.kind,
            "since": stall.since.isoformat(),
            "problem": stall.problem,
            "action": stall.action,
        },
        "other_sagas": [strip_namespace(other) for other in details.other_ids],
    }


def _print_details(details: _SagaDetails, command: str) -> None:
    view = details.view
    console = Console()
    console.print(Text(quote_text(get_short_name(view.id))), soft_wrap=True)
    explained = {wait.step for wait in details.waits or ()}
    unresolved = details.unresolved
    calls = [replace(each, attempt=count_calls(each), undo_try=count_calls(each)) for each in view.effects]
    attempts = format_attempts_by_step(replace(view, effects=tuple(calls)))
    remarks = {step: quote_text(text) for step, text in attempts.items() if step not in explained}
    report = build_report_from_ledger(view)
    console.print(render_report(report, remarks, unresolved, command), crop=False)
    if unresolved:
        for effect in (each for each in unresolved.effects if not each.has_options):
            console.print(Text(f"\nCommands for {quote_text(get_step_name(unresolved, effect))}:"))
            console.print(render_commands(unresolved, effect, command), soft_wrap=True)
    notices = [format_pending_approval(approval, command) for approval in details.approvals]
    if details.waits:
        notices.append(_format_wait_list(details.waits))
    elif details.waits is None and view.status.is_in_progress:
        notices.append("Temporal does not respond, so the saga's waits are unknown. Run `rescind doctor`.")
    if stall := details.stall:
        notices.append(f"{get_stall_label(stall)}: {format_stall(stall)}")
    for notice in notices:
        console.print(Text(f"\n{notice}", "yellow"), soft_wrap=True)
    if details.workflow_note and not (notices or (unresolved and unresolved.effects)):
        console.print(Text(f"\n{details.workflow_note}"), soft_wrap=True)
    if details.others:
        console.print(Text(f"\n{_format_other_sagas(details.others, command)}"), soft_wrap=True)


def _format_other_sagas(others: list[LabeledSaga], command: str) -> str:
    lines = [
        f"  {format_command(command, 'show', strip_namespace(other.id))}   "
        f"({other.started.astimezone():%Y-%m-%d %H:%M:%S}, {other.status.describe(other.grades)})"
        for other in others[:_MAX_OTHER_SAGAS_LISTED]
    ]
    if len(others) > len(lines):
        lines.append("  and more, which --json lists")
    return "\n".join(["This workflow ID has other sagas. To select one, use its saga ID:", *lines])


async def _watch_saga(
    connect: ServerConnector, dsn: str | None, saga: str, command: str, *, as_json: bool
) -> ExitCode:
    async def print_json(report: SagaReport) -> None:
        if as_json:
            masked = mask_report(report.model_dump(mode="json"), await _try_read_saga(server, report.saga))
            typer.echo(json.dumps(masked, indent=2, ensure_ascii=False))

    server = await connect()
    console = Console(stderr=as_json)
    server = replace(server, ledger=dsn or server.ledger)
    try:
        report = await _follow_open_block(server, saga, console, command)
        report = report or await _follow_without_workflow(server, saga, console, command)
        handle = await _find_workflow(server, saga, report)
    except asyncio.CancelledError:
        console.print("\nThe saga keeps running.")
        return ExitCode.INTERRUPTED
    except RPCError as error:
        message = f"The Temporal server at {server.where} failed: {error.message}. Nothing was changed."
        raise Stopped(message, ExitCode.UNREACHABLE) from None
    if handle:
        watch_command = format_watch_command(command, saga)
        ended: list[FinishedSaga] = []
        code = await follow_saga(server, handle, console, watch_command, command=command, on_end=ended.append)
        if ended:
            await print_json(ended[0].report)
        return code
    if report is None:
        message = f"There is no workflow {saga!r} at {server.where}. Nothing was started."
        with suppress(Stopped):
            async with open_ledger(server.ledger) as ledger:
                message = await _explain_missing_saga(server, ledger, saga) or message
        if "~" in saga:
            message += (
                "\nNo running workflow reports an open saga with that key. Check the key, and the worker."
            )
        raise Stopped(message, ExitCode.BAD_INPUT)
    console.print(render_report(report), crop=False)
    await print_json(report)
    return FinishedSaga.from_report(report).code


async def _try_read_saga(server: Server, saga: str) -> SagaView | None:
    """Return None if the ledger lacks the saga or cannot be read: `watch` also works without it."""
    with suppress(Stopped):
        async with open_ledger(server.ledger) as ledger:
            own = await find_saga(ledger, saga, await _try_fetch_namespace_id(server))
            return own or await find_saga(ledger, saga, None)
    return None


async def _follow_open_block(server: Server, name: str, console: Console, command: str) -> SagaReport | None:
    """Follow the keyed saga that a running workflow has open. The ledger may have only an earlier one of that name."""
    try:
        block = await find_open_block(server, name)
    except Exception:  # noqa: BLE001  (a codec can raise anything)
        return None  # the ledger can answer without Temporal, and without the application's codec
    if block is None:
        return None
    if await wait_for_first_step(server, block, console):
        return await _follow_without_workflow(server, str(block.saga), console, command)
    return await block.read_final_report(server)


async def _follow_without_workflow(
    server: Server, saga: str, console: Console, command: str
) -> SagaReport | None:
    """Return the ledger's report once only the saga's own workflow can change it, or None without a ledger entry."""
    view = None
    try:
        async with open_ledger(server.ledger) as ledger:
            view = await find_saga(ledger, saga, await _try_fetch_namespace_id(server))
            return await follow_in_ledger(server, ledger, view.id, console, command) if view else None
    except Stopped as error:
        if view or error.code is not ExitCode.UNREACHABLE:
            raise
        return None


async def _find_workflow(
    server: Server, saga: str, report: SagaReport | None
) -> WorkflowHandle[Any, Any] | None:
    """Return the workflow of a workflow ID or saga ID. A keyed saga ends independently of it, so it has none."""
    if report and parse_saga_id(report.saga).key:
        return None
    named = parse_saga_id(saga.removeprefix(f"{await _try_fetch_namespace_id(server)}/"))
    for workflow_id, run_id in ((saga, None), (named.workflow_id, named.first_run_id)):
        handle = server.client.get_workflow_handle(workflow_id, run_id=run_id)
        try:
            if workflow_id and await describe_workflow(server.client, workflow_id, run_id):
                return handle
        except RPCError as error:
            if error.status not in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
                raise
    return None

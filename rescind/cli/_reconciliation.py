"""The commands that list unresolved steps and submit operator decisions about them."""

import asyncio
import json
from collections.abc import Callable, Mapping
from typing import Annotated, TypeAlias

import typer
from pydantic import JsonValue
from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table
from temporalio.client import (
    Client,
    WithStartWorkflowOperation,
    WorkflowUpdateFailedError,
    WorkflowUpdateHandle,
    WorkflowUpdateStage,
)
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind.cli._connection import Server, namespace_id, queues_left_idle
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import find, opened
from rescind.cli._options import AsJson, Connect, HelpPanel, Note, Saga, Who, login
from rescind.cli._tables import note, state
from rescind.cli._terminal import Text, command_line
from rescind.contract._errors import deepest
from rescind.ledger import HowOpen, OpenEffect, OpenSaga, SagaView
from rescind.ledger._report import inner, report_of, workflow_of
from rescind.parsing import Unreadable, document, refuse_halves
from rescind.protocol._formatting import in_words
from rescind.protocol._states import RecordState
from rescind.protocol._system_workflows import (
    OPERATIONS_QUEUE,
    RECONCILE,
    ReconcileOrder,
    reconciliation_id,
    summary,
    why_undone,
)
from rescind.reconciliation import Answer, Verb
from rescind.reconciliation import _messages as messages
from rescind.reconciliation._client import queue_of
from rescind.reconciliation._messages import heard

_SHORT = 300
_TAKEN_WITHIN = 20.0
_OPEN = (RecordState.STUCK, RecordState.IN_DOUBT)
_WORDS: Mapping[HowOpen, tuple[str, ...]] = {
    HowOpen.IN_DOUBT: ("confirm", "absent"),
    HowOpen.UNTRIED: ("resolve", "waive"),
}

Step: TypeAlias = Annotated[str, typer.Argument(metavar="STEP", help="Step name from `unresolved`.")]
Needed: TypeAlias = Annotated[str, typer.Option(help="What you did, or why the effect may remain.")]


def desk_commands(
    app: typer.Typer, connect: Connect, ledger: Callable[[], str | None], command: str = ""
) -> None:
    """Add the `unresolved`, `retry`, `resolve`, `waive`, `confirm` and `absent` commands to `app`."""

    def submit(verb: Verb, saga: str, step: str, who: str | None, **fields: JsonValue) -> None:
        decision: dict[str, JsonValue] = {"step": step, "who": who or login(), **fields}
        raise typer.Exit(asyncio.run(say(connect, ledger(), saga, verb, decision)))

    def unresolved(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Maximum number of sagas, oldest first.")] = 50,
        as_json: AsJson = False,
    ) -> None:
        """List the stuck and in-doubt steps that need an operator."""
        asyncio.run(_desk(ledger(), limit, command, as_json=as_json))

    def retry(saga: Saga, step: Step, *, note: Note = None, who: Who = None) -> None:
        """Retry a stuck step's undo or an in-doubt step's lookup.

        Exits with 3 if the step is still unresolved.
        """
        submit(Verb.RETRY, saga, step, who, note=note)

    def resolve(saga: Saga, step: Step, *, note: Needed, who: Who = None) -> None:
        """Record that a step was undone manually.

        Exits with 3 if the step's lookup disagrees. The decision and the disagreement are both recorded.
        """
        submit(Verb.RESOLVE, saga, step, who, note=note)

    def waive(saga: Saga, step: Step, *, note: Needed, who: Who = None) -> None:
        """Leave a step's effect in place and mark the step resolved.

        The saga closes once no step is unresolved, and is reported as not fully undone.
        """
        submit(Verb.WAIVE, saga, step, who, note=note)

    def confirm(
        saga: Saga,
        step: Step,
        *,
        result: Annotated[
            str | None, typer.Option(help="The step's result as JSON. Default: the result of its lookup.")
        ] = None,
        note: Note = None,
        who: Who = None,
    ) -> None:
        """Record that an in-doubt step took effect, then undo it."""
        submit(Verb.CONFIRM, saga, step, who, note=note, result=_json(result))

    def absent(saga: Saga, step: Step, *, note: Note = None, who: Who = None) -> None:
        """Record that an in-doubt step had no effect."""
        submit(Verb.ABSENT, saga, step, who, note=note)

    for handler in (unresolved, retry, resolve, waive, confirm, absent):
        app.command(rich_help_panel=HelpPanel.RECOVER)(handler)
    app.command(name="desk", hidden=True)(unresolved)  # its name up to 0.2.0


def _json(text: str | None) -> JsonValue:
    try:
        return None if text is None else document(text, is_json=True).plain
    except Unreadable as error:
        raise Stopped(f"Invalid --result: {error}. Nothing was sent.", ExitCode.BAD_INPUT) from None


def refuse_unsendable(decision: Mapping[str, JsonValue]) -> None:
    """Raise `Stopped` if the decision contains text that cannot be encoded as UTF-8."""
    try:
        refuse_halves(dict(decision))
    except Unreadable as error:
        raise Stopped(f"{error}. Nothing was sent.", ExitCode.BAD_INPUT) from None


async def _desk(dsn: str | None, limit: int, command: str, *, as_json: bool) -> None:
    async with opened(dsn) as ledger:
        sagas = await ledger.desk(limit=limit)
    if as_json:
        typer.echo(json.dumps([_plain(saga) for saga in sagas], indent=2))
        return
    if not sagas:
        typer.echo("No unresolved steps.")
        return
    console = Console()
    for saga in sagas:
        _print(console, saga, command)


def _print(console: Console, saga: OpenSaga, command: str) -> None:
    reason = f": {why_undone(saga.failed_at, saga.error)}" if saga.error else ""
    console.print(Text(f"{workflow_of(saga.id)}{reason}", "bold"), soft_wrap=True)
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    for name in ("step", "state", "since", "details", "next action"):
        table.add_column(name, no_wrap=name in ("step", "state", "since"), overflow="fold")
    for effect in saga.effects:
        details = f"{in_words(effect.tool, effect.request)}; {(effect.error or 'reason unknown')[:_SHORT]}"
        since = f"{effect.since.astimezone():%Y-%m-%d %H:%M}"
        status, action = messages.in_words(effect.how), messages.to_do(effect.how)
        table.add_row(Text(_step(saga, effect)), status, since, Text(details), action)
    console.print(table)
    for effect in saga.effects:
        for line in _to_type(saga, effect, command):
            console.print(Text(f"  {line}", "dim"), soft_wrap=True)
    if saga.total > len(saga.effects):
        console.print(f"  and {saga.total - len(saga.effects)} more")
    console.print()


def _to_type(saga: OpenSaga, effect: OpenEffect, command: str) -> list[str]:
    notes = {"resolve": ("--note", "WHAT WAS DONE"), "waive": ("--note", "REASON")}
    return [
        command_line(command, verb, inner(saga.id), _step(saga, effect), *notes.get(verb, ()))
        for verb in _WORDS.get(effect.how, ("retry", "resolve", "waive"))
    ]


def _plain(saga: OpenSaga) -> JsonValue:
    return {
        "saga": inner(saga.id),
        "failed_at": saga.failed_at,
        "error": saga.error,
        "open": saga.total,
        "steps": [
            {
                "step": _step(saga, effect),
                "tool": effect.tool,
                "state": effect.state.value,
                "how": effect.how.value,
                "since": effect.since.isoformat(),
                "known": effect.error,
                "to_do": messages.to_do(effect.how),
            }
            for effect in saga.effects
        ],
    }


def _step(saga: OpenSaga, effect: OpenEffect) -> str:
    return effect.key.removeprefix(f"{inner(saga.id)}/")


async def say(
    connect: Connect, dsn: str | None, saga: str, verb: Verb, decision: Mapping[str, JsonValue]
) -> ExitCode:
    """Validate and submit an operator decision, then print its result. Raise `Stopped` if it is not accepted.

    Return 0 if the decision resolved the step, or 3 if the step is still unresolved or its lookup disagrees.
    """
    refuse_unsendable(decision)
    try:
        step = heard(verb, dict(decision)).step
    except ApplicationError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None
    server = await connect()
    view = await _open_saga(server, dsn, saga, step)
    result = await _answered(server, inner(view.id), verb, decision)
    console = Console()
    console.print(Text(f"{result.step}: {result.words}"), soft_wrap=True)
    if result.disagreement:
        console.print(Text(f"Accepted, but {result.disagreement}; this was also recorded."), soft_wrap=True)
    still_open = result.state in (*_OPEN, RecordState.UNDOING)
    return ExitCode.NOT_CLEAN if still_open or result.disagreement else ExitCode.DONE


async def _open_saga(server: Server, dsn: str | None, saga: str, step: str) -> SagaView:
    """Return the saga. Raise `Stopped` unless `step` is one of its unresolved steps."""
    async with opened(dsn) as ledger:
        try:
            view = await find(ledger, saga, await namespace_id(server.client))
        except RPCError as error:
            raise _away(server, error) from None
    if view is None:
        raise Stopped(f"The ledger has no saga {saga!r}. Nothing was sent.", ExitCode.BAD_INPUT)
    steps = report_of(view).steps
    target = next((report for report in steps if report.step == step), None)
    if target is None or target.state not in _OPEN:
        unresolved = ", ".join(report.step for report in steps if report.state in _OPEN) or "none"
        problem = f"The saga has no step {step!r}"
        if target:
            detail = f" ({note(target)})" if note(target) else ""
            problem = f"{step} needs no decision: it is {state(target)}{detail}"
        raise Stopped(f"{problem}. Nothing was sent. Unresolved: {unresolved}.", ExitCode.BAD_INPUT)
    return view


async def _answered(server: Server, saga: str, verb: Verb, decision: Mapping[str, JsonValue]) -> Answer:
    try:
        await _require_worker(server)
        return await (await _taken(server.client, saga, verb, decision)).result()
    except WorkflowUpdateFailedError as error:
        raise Stopped(f"{deepest(error.cause)}.", ExitCode.BAD_INPUT) from None
    except TimeoutError:
        raise Stopped(
            f"No worker responded within {_TAKEN_WITHIN:.0f} seconds. The decision may have been "
            "applied: check with `unresolved`.",
            ExitCode.UNREACHABLE,
        ) from None
    except RPCError as error:
        raise _away(server, error) from None


async def _require_worker(server: Server) -> None:
    if "workflow" in await queues_left_idle(server.client, OPERATIONS_QUEUE):
        raise Stopped(
            f"No worker polls the task queue {OPERATIONS_QUEUE!r} at {server.where}. Nothing was sent. Start a worker "
            "whose client has the RescindPlugin.",
            ExitCode.UNREACHABLE,
        )


async def _taken(
    client: Client, saga: str, verb: Verb, decision: Mapping[str, JsonValue]
) -> WorkflowUpdateHandle[Answer]:
    params = ReconcileOrder(saga=saga, task_queue=await queue_of(client, saga))
    start_operation: WithStartWorkflowOperation[object, object] = WithStartWorkflowOperation(
        RECONCILE,
        params,
        id=reconciliation_id(saga),
        task_queue=OPERATIONS_QUEUE,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        static_summary=summary(params),
    )
    async with asyncio.timeout(_TAKEN_WITHIN):
        return await client.start_update_with_start_workflow(
            verb.value,
            dict(decision),
            start_workflow_operation=start_operation,
            wait_for_stage=WorkflowUpdateStage.ACCEPTED,
            result_type=Answer,
        )


def _away(server: Server, error: RPCError) -> Stopped:
    return Stopped(
        f"The request to Temporal at {server.where} failed: {error.message}. The decision may have been applied: "
        "check with `unresolved`, and resubmit it if necessary.",
        ExitCode.UNREACHABLE,
    )

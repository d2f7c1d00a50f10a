"""The commands for what needs a person: the desk, and what people say of a step."""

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
from rescind.cli._options import AsJson, Connect, Note, Saga, Who, login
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
from rescind.reconciliation import _messages as words
from rescind.reconciliation._client import queue_of
from rescind.reconciliation._messages import heard

_SHORT = 300


Step: TypeAlias = Annotated[str, typer.Argument(metavar="STEP", help="The step as `desk` names it.")]


Needed: TypeAlias = Annotated[str, typer.Option(help="What was done, or why it may stay.")]


def desk_commands(
    app: typer.Typer, connect: Connect, ledger: Callable[[], str | None], command: str = ""
) -> None:
    """Add the commands to an application's command line.

    Args:
        app: The command line.
        connect: Connects to Temporal as the application does.
        ledger: The ledger's connection string, asked for when it is needed.
        command: The program as a person calls it, for the commands that it prints.
    """

    def speak(verb: Verb, saga: str, step: str, who: str | None, **more: JsonValue) -> None:
        word: dict[str, JsonValue] = {"step": step, "who": who or login(), **more}
        raise typer.Exit(asyncio.run(say(connect, ledger(), saga, verb, word)))

    def desk(
        *,
        limit: Annotated[int, typer.Option(min=1, help="Print so many sagas at most, oldest first.")] = 50,
        as_json: AsJson = False,
    ) -> None:
        """Print what needs a person: since when, what is known, and what to do."""
        asyncio.run(_desk(ledger(), limit, command, as_json=as_json))

    def retry(saga: Saga, step: Step, *, note: Note = None, who: Who = None) -> None:
        """Try to undo a step now; one in doubt is looked up again. Exit code 3: it is still open."""
        speak(Verb.RETRY, saga, step, who, note=note)

    def resolve(saga: Saga, step: Step, *, note: Needed, who: Who = None) -> None:
        """Say that a step was undone by hand. Exit code 3: its lookup disagrees, which is on record."""
        speak(Verb.RESOLVE, saga, step, who, note=note)

    def waive(saga: Saga, step: Step, *, note: Needed, who: Who = None) -> None:
        """Let a step stand; its saga is closed with it, and never called clean."""
        speak(Verb.WAIVE, saga, step, who, note=note)

    def confirm(
        saga: Saga,
        step: Step,
        *,
        result: Annotated[
            str | None, typer.Option(help="The step's result as JSON; by default what its lookup finds.")
        ] = None,
        note: Note = None,
        who: Who = None,
    ) -> None:
        """Say that a step in doubt took effect, with its result; it is undone then."""
        speak(Verb.CONFIRM, saga, step, who, note=note, result=_json(result))

    def absent(saga: Saga, step: Step, *, note: Note = None, who: Who = None) -> None:
        """Say that a step in doubt took no effect."""
        speak(Verb.ABSENT, saga, step, who, note=note)

    for each in (desk, retry, resolve, waive, confirm, absent):
        app.command()(each)


def _json(text: str | None) -> JsonValue:
    try:
        return None if text is None else document(text, is_json=True).plain
    except Unreadable as error:
        words = f"--result can't be taken: {error}. Nothing was sent."
        raise Stopped(words, ExitCode.BAD_INPUT) from None


def refuse_unsendable(word: Mapping[str, JsonValue]) -> None:
    """Refuse what no message can carry, such as a byte that is no UTF-8.

    Raises:
        Stopped: There is such a text. Nothing was sent.
    """
    try:
        refuse_halves(dict(word))
    except Unreadable as error:
        raise Stopped(f"{error}. Nothing was sent.", ExitCode.BAD_INPUT) from None


async def _desk(dsn: str | None, limit: int, command: str, *, as_json: bool) -> None:
    async with opened(dsn) as ledger:
        sagas = await ledger.desk(limit=limit)
    if as_json:
        typer.echo(json.dumps([_plain(saga) for saga in sagas], indent=2))
        return
    if not sagas:
        typer.echo("Nothing needs a person.")
        return
    console = Console()
    for saga in sagas:
        _print(console, saga, command)


def _print(console: Console, saga: OpenSaga, command: str) -> None:
    why = f": {why_undone(saga.failed_at, saga.error)}" if saga.error else ""
    console.print(Text(f"{workflow_of(saga.id)}{why}", "bold"), soft_wrap=True)
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    for name in ("step", "state", "since", "what is known", "what to do"):
        table.add_column(name, no_wrap=name in ("step", "state", "since"), overflow="fold")
    for effect in saga.effects:
        known = f"{in_words(effect.tool, effect.request)}; {(effect.error or 'no reason known')[:_SHORT]}"
        since = f"{effect.since.astimezone():%Y-%m-%d %H:%M}"
        table.add_row(
            *(
                Text(_step(saga, effect)),
                words.in_words(effect.how),
                since,
                Text(known),
                words.to_do(effect.how),
            )
        )
    console.print(table)
    for effect in saga.effects:
        for line in _to_type(saga, effect, command):
            console.print(Text(f"  {line}", "dim"), soft_wrap=True)
    if saga.total > len(saga.effects):
        console.print(f"  and {saga.total - len(saga.effects)} more")
    console.print()


_WORDS: Mapping[HowOpen, tuple[str, ...]] = {
    HowOpen.IN_DOUBT: ("confirm", "absent"),
    HowOpen.UNTRIED: ("resolve", "waive"),
}
"""What can be said of a step; of every other one that it is tried again, too."""


def _to_type(saga: OpenSaga, effect: OpenEffect, command: str) -> list[str]:
    """The commands that answer it, whole."""
    notes = {"resolve": ("--note", "WHAT WAS DONE"), "waive": ("--note", "WHY IT MAY STAY")}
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
                "to_do": words.to_do(effect.how),
            }
            for effect in saga.effects
        ],
    }


def _step(saga: OpenSaga, effect: OpenEffect) -> str:
    return effect.key.removeprefix(f"{inner(saga.id)}/")


_TAKEN_WITHIN = 20.0  # seconds until a worker has taken the word up


_OPEN = (RecordState.STUCK, RecordState.IN_DOUBT)


async def say(
    connect: Connect, dsn: str | None, saga: str, verb: Verb, word: Mapping[str, JsonValue]
) -> ExitCode:
    """Say it, wait for what becomes of it, and print that.

    Args:
        connect: Connects to Temporal as the application does.
        dsn: The ledger's connection string.
        saga: The workflow's id, or the saga's full id.
        verb: What is said.
        word: Of which step, by whom, and why; it is checked before anything is contacted.

    Returns:
        0 when the step is closed by it; 3 when it is still open, or its lookup disagrees.

    Raises:
        Stopped: It was not taken; the message says why.
    """
    refuse_unsendable(word)
    try:
        step = heard(verb, dict(word)).step
    except ApplicationError as error:
        raise Stopped(str(error), ExitCode.BAD_INPUT) from None
    server = await connect()
    found = await _open_saga(server, dsn, saga, step)
    answer = await _answered(server, inner(found.id), verb, word)
    console = Console()
    console.print(Text(f"{answer.step}: {answer.words}"), soft_wrap=True)
    if answer.disagreement:
        console.print(Text(f"Taken, but {answer.disagreement}; that is on record, too."), soft_wrap=True)
    still_open = answer.state in (*_OPEN, RecordState.UNDOING)
    return ExitCode.NOT_CLEAN if still_open or answer.disagreement else ExitCode.DONE


async def _open_saga(server: Server, dsn: str | None, saga: str, step: str) -> SagaView:
    """The saga, if this step of it is open."""
    async with opened(dsn) as ledger:
        try:
            view = await find(ledger, saga, await namespace_id(server.client))
        except RPCError as error:
            raise _away(server, error) from None
    if view is None:
        raise Stopped(f"The ledger has no saga {saga!r}. Nothing was sent.", ExitCode.BAD_INPUT)
    steps = report_of(view).steps
    named = next((each for each in steps if each.step == step), None)
    if named is None or named.state not in _OPEN:
        still = ", ".join(each.step for each in steps if each.state in _OPEN) or "nothing"
        what = (
            f"{step} does not need a person, it is {state(named)}{_because(note(named))}"
            if named
            else f"No step is called {step!r}"
        )
        raise Stopped(f"{what}. Nothing was sent. Open: {still}.", ExitCode.BAD_INPUT)
    return view


def _because(words: str) -> str:
    return f" ({words})" if words else ""


async def _answered(server: Server, saga: str, verb: Verb, word: Mapping[str, JsonValue]) -> Answer:
    try:
        await _require_worker(server)
        return await (await _taken(server.client, saga, verb, word)).result()
    except WorkflowUpdateFailedError as error:
        raise Stopped(f"{deepest(error.cause)}.", ExitCode.BAD_INPUT) from None
    except TimeoutError:
        raise Stopped(
            f"No worker took it up within {_TAKEN_WITHIN:.0f} seconds, so it may be taken or not: look with `desk`.",
            ExitCode.UNREACHABLE,
        ) from None
    except RPCError as error:
        raise _away(server, error) from None


async def _require_worker(server: Server) -> None:
    if "workflow" in await queues_left_idle(server.client, OPERATIONS_QUEUE):
        raise Stopped(
            f"No worker polls the task queue {OPERATIONS_QUEUE!r} at {server.where}. Nothing was sent. Start a worker "
            "of an application with Rescind's plugin.",
            ExitCode.UNREACHABLE,
        )


async def _taken(
    client: Client, saga: str, verb: Verb, word: Mapping[str, JsonValue]
) -> WorkflowUpdateHandle[Answer]:
    order = ReconcileOrder(saga=saga, task_queue=await queue_of(client, saga))
    opening: WithStartWorkflowOperation[object, object] = WithStartWorkflowOperation(
        RECONCILE,
        order,
        id=reconciliation_id(saga),
        task_queue=OPERATIONS_QUEUE,
        id_conflict_policy=WorkflowIDConflictPolicy.USE_EXISTING,
        static_summary=summary(order),
    )
    async with asyncio.timeout(_TAKEN_WITHIN):
        return await client.start_update_with_start_workflow(
            verb.value,
            dict(word),
            start_workflow_operation=opening,
            wait_for_stage=WorkflowUpdateStage.ACCEPTED,
            result_type=Answer,
        )


def _away(server: Server, error: RPCError) -> Stopped:
    return Stopped(
        f"The Temporal server at {server.where} did not answer: {error.message}. Whether the word was taken is not "
        "known: look with `desk`, and say it again.",
        ExitCode.UNREACHABLE,
    )

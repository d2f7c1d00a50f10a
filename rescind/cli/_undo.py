"""The `undo` command, which previews and then undoes all or part of a completed saga."""

import asyncio
import sys
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated, Any, NoReturn

import typer
from rich.console import Console
from temporalio.client import WorkflowFailureError, WorkflowHandle
from temporalio.exceptions import ApplicationError, WorkflowAlreadyStartedError
from temporalio.service import RPCError

from rescind.cli._connection import Server, namespace_id, queues_left_idle
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._ledger import find, opened
from rescind.cli._options import Connect, HelpPanel, Saga, Who, login
from rescind.cli._rerun import in_words, others_that_stand
from rescind.cli._tables import already_undone, foreseen
from rescind.cli._terminal import Text, command_line
from rescind.cli._watch import Closed, follow
from rescind.contract._errors import deepest
from rescind.ledger import SagaSummary, SagaView
from rescind.ledger._report import inner, of_workflow
from rescind.protocol._keys import elsewhere
from rescind.protocol._operator_input import NAME
from rescind.protocol._report import Outcome, SagaReport
from rescind.protocol._system_workflows import OPERATIONS_QUEUE, UndoSagaOrder, undo_id
from rescind.recovery import start_undo
from rescind.recovery._messages import UNDO_REFUSED
from rescind.recovery._preview_workflow import PREVIEW_UNDO, Preview, PreviewOrder
from rescind.worker._workflow_status import owner_of

_FORESEEN_WITHIN = 150.0  # longer than the timeout of the preview's lookups


def undo_command(app: typer.Typer, connect: Connect, ledger: Callable[[], str | None], command: str) -> None:
    """Add the `undo` command to `app`."""

    @app.command(rich_help_panel=HelpPanel.RECOVER)
    def undo(
        saga: Saga,
        *,
        step: Annotated[
            str | None, typer.Option(help="Undo only this step and later steps that used its result.")
        ] = None,
        dry_run: Annotated[bool, typer.Option("--dry-run", help="Preview the undo; change nothing.")] = False,
        yes: Annotated[bool, typer.Option("--yes", help="Skip the confirmation on a terminal.")] = False,
        note: Annotated[str, typer.Option(help="Reason, for the report and journal.")] = "no reason given",
        who: Who = None,
    ) -> None:
        """Preview and undo all or part of a completed saga.

        Exit codes: 0 undone or already undone; 2 invalid or rejected (nothing was changed); 3 effects remain, or
        would remain with --dry-run; 4 server or worker unreachable; 130 interrupted (the undo keeps running).
        """
        invocation = _Undoing(
            connect=connect,
            dsn=ledger(),
            named=saga,
            step=step,
            why=note,
            who=_named(who or login()),
            command=command,
            asks=sys.stdin.isatty() and not yes,
        )
        raise typer.Exit(asyncio.run(invocation.run(dry_run=dry_run)))


@dataclass(frozen=True, kw_only=True)
class _Undoing:
    """One invocation of `undo`."""

    connect: Connect
    dsn: str | None
    named: str
    step: str | None
    why: str
    who: str
    command: str
    asks: bool
    console: Console = field(default_factory=Console)

    async def run(self, *, dry_run: bool) -> ExitCode:
        """Preview the undo, then run it unless `dry_run` is set."""
        server = await self.connect()
        try:
            saga, queue, others = await self._found(server)
            code = await self._foresee_and_undo(server, saga, queue, dry_run=dry_run, others=bool(others))
        except RPCError as error:
            raise Stopped(
                f"The request to Temporal at {server.where} failed: {error.message}. If the undo was started, it "
                f"keeps running. To check: {command_line(self.command, 'show', self.named)}",
                ExitCode.UNREACHABLE,
            ) from None
        if others:
            self.console.print(Text(f"\n{in_words(others, self.command)}", "yellow"), soft_wrap=True)
        return code

    async def _found(self, server: Server) -> tuple[str, str | None, list[SagaSummary]]:
        """Return the saga ID, its tools' task queue, and other applied sagas with the same workflow ID."""
        async with opened(self.dsn) as ledger:
            namespace = await namespace_id(server.client)
            view = await find(ledger, self.named, namespace)
            others = await of_workflow(ledger, namespace, self.named)
            view = view or self._only_on_purpose(await find(ledger, self.named, None))
        saga = inner(view.id) if view.id.startswith(f"{namespace}/") else elsewhere(view.id)
        queue = (await owner_of(server.client, saga)).task_queue
        await _require_workers(server, queue)
        return saga, queue, others_that_stand(others, view.id)

    def _only_on_purpose(self, view: SagaView | None) -> NoReturn:
        """Raise `Stopped`: the saga is unknown, or is in another namespace and must be selected by its full ID."""
        if view is None:
            raise Stopped(f"The ledger has no saga {self.named!r}. Nothing was changed.", ExitCode.BAD_INPUT)
        raise Stopped(
            f"{self.named} belongs to another namespace, or the Temporal server was recreated. Nothing was changed. "
            f"If it is no longer running there, undo it by its full ID: {self.command} undo {view.id}",
            ExitCode.BAD_INPUT,
        )

    async def _foresee_and_undo(
        self, server: Server, saga: str, queue: str | None, *, dry_run: bool, others: bool
    ) -> ExitCode:
        """Return the exit code. It is 3 if nothing is left to undo but the user may have meant one of `others`."""
        while True:
            preview = await self._preview(server, PreviewOrder(saga=saga, step=self.step, task_queue=queue))
            if preview.already is not None:
                self.console.print(already_undone(preview.already, self.step))
                has_residue = (
                    preview.already.outcome in (Outcome.LEFT, Outcome.INCOMPLETE) and self.step is None
                )
                return ExitCode.NOT_CLEAN if has_residue or others else ExitCode.DONE
            self.console.print(foreseen(preview, is_partial=self.step is not None))
            if preview.refused:
                raise Stopped(f"Not undone: {preview.refused}. Nothing was changed.", ExitCode.BAD_INPUT)
            if dry_run:
                self.console.print(Text("\nNothing was changed.", "bold"))
                return ExitCode.DONE if preview.would_be_clean else ExitCode.NOT_CLEAN
            if self.asks and not await asyncio.to_thread(typer.confirm, "\nUndo it?"):
                raise Stopped("Nothing was changed.", ExitCode.BAD_INPUT)
            code = await self._undo(server, self._order(saga, queue, preview))
            if code is not None:
                return code

    def _order(self, saga: str, queue: str | None, preview: Preview) -> UndoSagaOrder:
        steps = tuple(step.step for step in preview.steps) if self.step is not None else None
        return UndoSagaOrder(
            saga=saga,
            who=self.who,
            why=self.why,
            committed=True,
            steps=steps,
            task_queue=queue,
            let_stand=tuple(step.step for step in preview.steps if step.stays),
        )

    async def _undo(self, server: Server, params: UndoSagaOrder) -> ExitCode | None:
        """Return the exit code, or None if another undo ran first and the preview must be repeated."""
        step_option = ("--step", self.step) if self.step else ()
        resume_command = command_line(self.command, "undo", self.named, *step_option)
        try:
            handle: WorkflowHandle[Any, Any] = await start_undo(server.client, params, join=False)
        except WorkflowAlreadyStartedError:
            self.console.print(Text("\nAn undo of this saga is already running; waiting for it.", "yellow"))
            handle = server.client.get_workflow_handle(undo_id(params.saga), result_type=SagaReport)
            code = await self._follow(server, handle, resume_command)
            return None if code is ExitCode.UNDONE else code
        self.console.print(Text(f"\nStarted {handle.id}."), soft_wrap=True)
        code = await self._follow(server, handle, resume_command)
        return ExitCode.DONE if code is ExitCode.UNDONE else code

    async def _follow(
        self, server: Server, handle: WorkflowHandle[Any, Any], resume_command: str
    ) -> ExitCode:
        return await follow(
            server, handle, self.console, resume_command, closing=_closed, command=self.command
        )

    async def _preview(self, server: Server, params: PreviewOrder) -> Preview:
        try:
            async with asyncio.timeout(_FORESEEN_WITHIN):
                preview: Preview = await server.client.execute_workflow(
                    PREVIEW_UNDO,
                    params,
                    id=f"rescind-preview/{uuid.uuid4()}",
                    task_queue=OPERATIONS_QUEUE,
                    result_type=Preview,
                    static_summary=f"Preview the undo of {params.saga}"[:200],
                )
        except TimeoutError:
            raise Stopped(
                f"No worker responded within {_FORESEEN_WITHIN:.0f} seconds. Nothing was changed.",
                ExitCode.UNREACHABLE,
            ) from None
        except WorkflowFailureError as error:
            code = ExitCode.BAD_INPUT if _type(error) == "NoSuchStep" else ExitCode.UNREACHABLE
            raise Stopped(f"Not undone: {deepest(error)}. Nothing was changed.", code) from None
        return preview


def _named(who: str) -> str:
    if who.strip() and len(who) <= NAME:
        return who
    raise Stopped(f"--who must be a name of 1 to {NAME} characters. Nothing was changed.", ExitCode.BAD_INPUT)


async def _require_workers(server: Server, queue: str | None) -> None:
    idle = [OPERATIONS_QUEUE] if "workflow" in await queues_left_idle(server.client, OPERATIONS_QUEUE) else []
    if queue and "activity" in await queues_left_idle(server.client, queue):
        idle.append(queue)
    if idle:
        names = " or ".join(map(repr, idle))
        raise Stopped(
            f"No worker polls the task queue {names} at {server.where}. Nothing was changed. Start a worker of the "
            "application that ran the saga.",
            ExitCode.UNREACHABLE,
        )


async def _closed(server: Server, handle: WorkflowHandle[Any, Any]) -> Closed:
    """Wait for the undo workflow and return the report from its result or failure details."""
    try:
        return Closed(SagaReport.model_validate(await handle.result()))
    except WorkflowFailureError as error:
        cause = error.cause
        if isinstance(cause, ApplicationError) and cause.type == "UndoIncomplete" and cause.details:
            return Closed(SagaReport.model_validate(cause.details[0]))
        code = ExitCode.BAD_INPUT if _type(error) == UNDO_REFUSED else ExitCode.NOT_CLEAN
        raise Stopped(
            f"The undo stopped early: {deepest(error)}. Its progress is recorded; run the command again to "
            f"continue. ({server.where})"
            if code is ExitCode.NOT_CLEAN
            else f"{deepest(error)}.",
            code,
        ) from None


def _type(error: WorkflowFailureError) -> str | None:
    cause: BaseException | None = error.cause
    while cause is not None:
        if isinstance(cause, ApplicationError):
            return cause.type
        cause = cause.__cause__
    return None

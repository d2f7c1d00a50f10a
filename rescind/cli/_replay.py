"""The `replay` command, which finds the workflows that new code would stall."""

import asyncio
import json
import os
import re
import sys
from collections.abc import AsyncIterator, Callable, Generator, Sequence
from contextlib import contextmanager, redirect_stdout
from dataclasses import asdict, dataclass, field
from typing import Annotated, NoReturn, TextIO

import typer
from rich.console import Console
from rich.progress import MofNCompleteColumn, Progress
from temporalio.client import Client, WorkflowHistory
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.contract._errors import get_cause_message
from rescind._core.ledger._report import workflow_id_from_ledger_id
from rescind._core.ledger._search import SagaSearch
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._workflow_status import (
    OPEN_RUNS_QUERY,
    describe_workflow_or_none,
    get_pinned_version,
)
from rescind._core.worker.runtime._versions import get_configured_version
from rescind._operator._cases import format_count, get_namespace_id, list_cases
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._find_saga import open_ledger
from rescind._operator._pollers import find_unpolled_task_types
from rescind.cli._exit import leave, report_error
from rescind.cli._options import HelpPanel, JsonOption, print_json
from rescind.cli._terminal import Text
from rescind.cli._worker_capture import CapturedWorker, WorkerCapture, prepare_program

_PROGRESS_LINE_INTERVAL = 100
"""Without a terminal, a line reports the progress after each such number of workflows."""

_FAILURE_DUMP = re.compile(r'Failure \{ failure: Some\(Failure \{ message: "((?:[^"\\]|\\.)*).*', re.DOTALL)
"""The Rust structure in which Temporal's core quotes a failure. Only its message is of use."""


def add_replay_command(app: typer.Typer, ledger: Callable[[], str | None]) -> None:
    """Add `replay` to `app`."""

    # Everything after the program belongs to the program.
    @app.command(rich_help_panel=HelpPanel.MAINTAIN, context_settings={"allow_interspersed_args": False})
    def replay(
        program: Annotated[
            str, typer.Argument(metavar="PROGRAM", description="The file or module that runs your worker.")
        ],
        arguments: Annotated[
            list[str] | None, typer.Argument(metavar="[ARGUMENTS]...", description="The program's arguments.")
        ] = None,
        *,
        task_queues: Annotated[
            list[str] | None,
            typer.Option(
                "--task-queue",
                metavar="NAME",
                description="Let the program go on until it has created a worker for this task queue. May be repeated.",
            ),
        ] = None,
        as_json: JsonOption = False,
    ) -> None:
        """Replay the open workflows with new code, before you deploy it.

        The worker's program runs until it starts a worker. Instead of polling, each
        worker that exists by then replays the running workflows of its task queue, and
        the stopped ones that an operator may still resume. Exits with 3 if any would break.

        The replay has the worker's own plugins, converter and interceptors. No activity
        runs, but the program does everything that precedes the start of its worker.
        """
        run_program = prepare_program(program, arguments or ())
        with _reserve_stdout() as stdout:
            run = _Replay(ledger(), stdout, as_json=as_json)
            capture = WorkerCapture(task_queues or (), run.replay_and_exit)
            try:
                capture.run(run_program)
            except SystemExit as stop:
                if isinstance(stop.code, str):
                    typer.echo(stop.code, err=True)
        found = f" It created workers for: {', '.join(capture.workers)}." if capture.workers else ""
        raise Stopped(
            f"{program} ended before it had started a worker for the workflows. Nothing was replayed.{found} Name the "
            "program that runs your worker, with the arguments that it needs.",
            ExitCode.BAD_INPUT,
        )


@contextmanager
def _reserve_stdout() -> Generator[TextIO]:
    """Yield the standard output for the result, and send everything else that is written to it to standard error.

    Temporal's core logs each broken workflow directly to the file descriptor, so replacing `sys.stdout` is not enough.
    """
    descriptor = sys.stdout.fileno()
    with os.fdopen(os.dup(descriptor), "w", encoding=sys.stdout.encoding, errors="replace") as reserved:
        os.dup2(sys.stderr.fileno(), descriptor)
        try:
            with redirect_stdout(sys.stderr):
                yield reserved
        finally:
            os.dup2(reserved.fileno(), descriptor)


@dataclass(frozen=True, slots=True)
class _BrokenWorkflow:
    workflow_id: str
    run_id: str
    error: str


@dataclass(slots=True)
class _QueueResult:
    namespace: str
    task_queue: str
    replayed: int = 0
    pinned: int = 0
    broken: list[_BrokenWorkflow] = field(default_factory=list[_BrokenWorkflow])


class _Replay:
    """One run of the command. It takes place inside the program's event loop, where the workers' clients live."""

    def __init__(self, dsn: str | None, stdout: TextIO, *, as_json: bool) -> None:
        self._dsn = dsn
        self._as_json = as_json
        self._stdout = stdout
        self._output = Console(file=stdout, soft_wrap=True, quiet=as_json)
        self._notes = Console(stderr=True, soft_wrap=True)

    async def replay_and_exit(self, workers: Sequence[CapturedWorker]) -> NoReturn:
        """Replay, and end the process. An exception could be caught by the program, which would then go on."""
        try:
            code = await self._replay_all(workers)
        except RPCError as error:
            self._notes.print(
                Text(f"The replay is incomplete, because Temporal failed: {error}. Run it again.")
            )
            code = ExitCode.UNREACHABLE
        except asyncio.CancelledError:
            code = ExitCode.INTERRUPTED
        except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  (see the docstring)
            code = report_error(error, is_command=True)
        self._stdout.flush()
        leave(code)

    async def _replay_all(self, workers: Sequence[CapturedWorker]) -> ExitCode:
        if not workers:
            raise Stopped(
                "The program's first worker has no workflows. Nothing was replayed. Name the task queue of the "
                "workflows with --task-queue.",
                ExitCode.BAD_INPUT,
            )
        results = [await self._replay_queue(worker) for worker in workers]
        if self._as_json:
            with redirect_stdout(self._stdout):
                print_json([asdict(result) for result in results])
        return ExitCode.NOT_CLEAN if any(result.broken for result in results) else ExitCode.DONE

    async def _replay_queue(self, captured: CapturedWorker) -> _QueueResult:
        client = captured.worker.client
        result = _QueueResult(client.namespace, captured.worker.task_queue)
        place = f"the task queue {result.task_queue!r} in the namespace {result.namespace!r}"
        runs = await self._list_runs(client, result.task_queue)
        version = get_configured_version(captured.worker.config(active_config=True))
        if not runs and "workflow" in await find_unpolled_task_types(client, result.task_queue, self._dsn):
            self._notes.print(Text(f"Warning: no worker polls {place}. Check that this is your deployment."))

        columns = (*Progress.get_default_columns(), MofNCompleteColumn())
        is_hidden = self._as_json or not self._output.is_terminal
        with Progress(*columns, console=self._output, transient=True, disable=is_hidden) as progress:
            bar = progress.add_task("Replaying", total=len(runs))

            def skip() -> None:
                result.pinned += 1
                progress.advance(bar)

            histories = _fetch_histories(client, runs, version, on_skip=skip)
            async with captured.create_replayer().workflow_replay_iterator(histories) as replays:
                async for replay in replays:
                    result.replayed += 1
                    progress.advance(bar)
                    if replay.replay_failure:
                        self._note_broken(result, replay.history, replay.replay_failure)
                    if is_hidden and result.replayed % _PROGRESS_LINE_INTERVAL == 0:
                        self._notes.print(Text(f"Replayed {result.replayed:,} of {len(runs):,}."))
        replayed = format_count(result.replayed, "workflow")
        self._output.print(Text(f"Replayed {replayed} of {place}. Broken: {len(result.broken):,}."))
        if result.pinned:
            self._output.print(Text(f"Skipped, because they are pinned to another build: {result.pinned:,}."))
        return result

    def _note_broken(self, result: _QueueResult, history: WorkflowHistory, failure: Exception) -> None:
        error = _FAILURE_DUMP.sub(r"\1", get_cause_message(failure))
        broken = _BrokenWorkflow(history.workflow_id, history.run_id, error)
        result.broken.append(broken)
        self._output.print(Text(f"{broken.workflow_id} does not replay: {broken.error}"))

    async def _list_runs(self, client: Client, task_queue: str) -> dict[str, str]:
        """Return the run ID of each running or paused workflow, and of each stopped one that is past its pivot."""
        namespace_id = await fetch_namespace_id(client)
        async with open_ledger(self._dsn) as ledger:
            ids = {
                case.saga for case in await list_cases(ledger) if get_namespace_id(case.saga) == namespace_id
            }
            sagas = await SagaSearch(ledger).describe(sorted(ids))
        runs: dict[str, str] = {}
        for workflow_id in {workflow_id_from_ledger_id(saga.id) for saga in sagas if saga.pivot}:
            run = await describe_workflow_or_none(client, workflow_id)
            if run and run.task_queue == task_queue:
                runs[workflow_id] = run.run_id
        query = f"TaskQueue = {json.dumps(task_queue, ensure_ascii=False)} AND {OPEN_RUNS_QUERY}"
        return runs | {run.id: run.run_id async for run in client.list_workflows(query)}


async def _fetch_histories(
    client: Client, runs: dict[str, str], version: str | None, *, on_skip: Callable[[], None]
) -> AsyncIterator[WorkflowHistory]:
    """Yield the histories of the runs that a worker of this version can get. One without a version replays all."""
    for workflow_id, run_id in runs.items():
        handle = client.get_workflow_handle(workflow_id, run_id=run_id)
        try:
            pinned = version and get_pinned_version((await handle.describe()).raw_info.versioning_info)
            if pinned and pinned != version:
                on_skip()
            else:
                yield await handle.fetch_history()
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:  # a deleted workflow cannot break
                raise

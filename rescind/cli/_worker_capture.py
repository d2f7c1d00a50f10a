"""Runs an application's worker program as far as its workers, and gives each a replayer with the same configuration.

Only the program knows all of a worker's plugins, converters and interceptors. So it runs unchanged, while the public
methods that start a `Worker` are replaced, and no worker ever polls.
"""

import asyncio
import importlib.util
import os
import runpy
import signal
import sys
import threading
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NoReturn
from unittest import mock

import typer
from temporalio.client import WorkflowHistory
from temporalio.plugin import SimplePlugin
from temporalio.worker import (
    Interceptor,
    Plugin,
    Replayer,
    Worker,
    WorkflowReplayResult,
)

from rescind._operator._errors import ExitCode, Stopped

type _Results = AbstractAsyncContextManager[AsyncIterator[WorkflowReplayResult]]

_EXIT_PROCESS = os._exit


def prepare_program(program: str, arguments: Sequence[str]) -> Callable[[], object]:
    """Set `sys.argv` and `sys.path` as `python` would for a file or a module, and return the function that runs it."""
    sys.argv = [program, *arguments]
    if Path(program).is_file():
        sys.path.insert(0, str(Path(program).resolve().parent))
        return partial(runpy.run_path, program, run_name="__main__")

    sys.path.insert(0, str(Path.cwd()))
    is_name = all(part.isidentifier() for part in program.split("."))
    if program.endswith(".py") or not (is_name and importlib.util.find_spec(program.partition(".")[0])):
        raise Stopped(
            f"{program} is neither a file nor a module. Nothing was replayed. Name the program that runs your worker, "
            "as in `rescind replay worker.py`.",
            ExitCode.BAD_INPUT,
        )
    return partial(runpy.run_module, program, run_name="__main__", alter_sys=True)


@dataclass(frozen=True, slots=True)
class CapturedWorker:
    """A worker that was never started, and the plugins that it has besides those of its client."""

    worker: Worker
    plugins: Sequence[Plugin]

    def create_replayer(self) -> Replayer:
        """Return a replayer with the configuration that the worker's plugins have produced."""
        config: Any = self.worker.config(active_config=True)
        client_config = config["client"].config(active_config=True)
        plugins = [*self.worker.client.config()["plugins"], *self.plugins]
        client_interceptors = [
            each for each in client_config["interceptors"] if isinstance(each, Interceptor)
        ]
        return Replayer(
            workflows=config["workflows"],
            workflow_runner=config["workflow_runner"],
            unsandboxed_workflow_runner=config["unsandboxed_workflow_runner"],
            workflow_failure_exception_types=config["workflow_failure_exception_types"],
            debug_mode=config["debug_mode"],
            interceptors=[*client_interceptors, *config["interceptors"]],
            namespace=self.worker.client.namespace,
            data_converter=client_config["data_converter"],
            header_codec_behavior=client_config["header_codec_behavior"],
            plugins=[_RunContext(plugin) for plugin in plugins if isinstance(plugin, Plugin)],
        )


class WorkerCapture:
    """Collects the workers that a program creates.

    Attributes:
        workers: The first worker with workflows of each task queue.
    """

    def __init__(
        self,
        task_queues: Collection[str],
        take_over: Callable[[Sequence[CapturedWorker]], Awaitable[NoReturn]],
    ) -> None:
        """Call `take_over` when the program starts a worker, and has created one for each of `task_queues`."""
        self.workers: dict[str, CapturedWorker] = {}
        self._task_queues = task_queues
        self._take_over = take_over
        self._has_taken_over = False
        self._process_id = os.getpid()

    def run(self, run_program: Callable[[], object]) -> None:
        """Run the program. This returns only if the program ends before `take_over`."""
        create_worker: Callable[..., None] = vars(Worker)["__init__"]

        def create(worker: Worker, *args: Any, plugins: Sequence[Plugin] = (), **options: Any) -> None:
            create_worker(worker, *args, plugins=plugins, **options)
            if worker.config(active_config=True).get("workflows"):
                self.workers.setdefault(worker.task_queue, CapturedWorker(worker, plugins))

        async def enter(worker: Worker) -> Worker:
            await self._take_over_if_complete()
            return worker

        async def leave(*_: object) -> None:
            """The worker has not started, so it needs no shutdown."""

        async def run(_: Worker) -> None:
            await self._take_over_if_complete()
            await asyncio.Event().wait()  # another task may yet create the missing workers

        with (
            mock.patch.multiple(Worker, __init__=create, __aenter__=enter, __aexit__=leave, run=run),
            mock.patch("os._exit", self._exit_process),
            mock.patch("rescind.cli._exit.limit_wait_for_threads", self._exit_process),
        ):
            run_program()

    def _exit_process(self, status: int) -> NoReturn:
        """Keep the program's own success from passing for the replay's, even after the wait for its threads."""
        is_fork = os.getpid() != self._process_id
        if status or is_fork or self._has_taken_over:
            _EXIT_PROCESS(status)
        raise SystemExit

    async def _take_over_if_complete(self) -> None:
        if self._has_taken_over:
            await asyncio.Event().wait()  # this task must not go on as if its worker were running
        _restore_signal_handlers()
        if missing := [queue for queue in self._task_queues if queue not in self.workers]:
            typer.echo(
                f"Waiting for the program to create a worker with workflows for: {', '.join(missing)}. So far it has "
                f"created workers for: {', '.join(self.workers) or 'none'}.",
                err=True,
            )
            return
        self._has_taken_over = True
        await self._take_over([self.workers[queue] for queue in self._task_queues or self.workers])


def _restore_signal_handlers() -> None:
    """Let a signal end the replay. The program's handlers would wait for the shutdown of a worker that never ran."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


class _RunContext(SimplePlugin):
    """Runs a replay inside a plugin's context, without applying the plugin's configuration a second time."""

    def __init__(self, plugin: Plugin) -> None:
        super().__init__(plugin.name())
        self._plugin = plugin

    @asynccontextmanager
    async def run_replayer(
        self,
        replayer: Replayer,
        histories: AsyncIterator[WorkflowHistory],
        next: Callable[[Replayer, AsyncIterator[WorkflowHistory]], _Results],  # noqa: A002  (Temporal's own name)
    ) -> AsyncGenerator[AsyncIterator[WorkflowReplayResult]]:
        async with self._plugin.run_replayer(replayer, histories, next) as results:
            yield results

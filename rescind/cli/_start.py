"""Starts a saga's workflow after checking that a worker is available."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from rich.console import Console
from temporalio.client import Client, WorkflowHandle
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import escape_markdown, format_command
from rescind._operator._connection import RPC_TIMEOUT, Server, server_from_client
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._pollers import recheck_unpolled_task_types
from rescind._operator._saga_result import FinishedSaga
from rescind.cli._next_commands import format_commands_after_run
from rescind.cli._rerun_guard import confirm_rerun
from rescind.cli._terminal import Text
from rescind.cli._watch import UNREACHABLE_STATUSES, follow_saga


@dataclass(frozen=True, slots=True)
class StartOptions:
    """The workflow that `start` runs, and its options.

    Attributes:
        workflow: The workflow's run method or type name.
        argument: The workflow's only argument.
        workflow_id: The workflow ID.
        task_queue: The task queue to run on.
        summary: A one-line summary for the Web UI.
        details: Markdown details for the Web UI.
        again: Whether to start even if the workflow ID has a committed saga. False prompts on a terminal, and
            otherwise fails with a hint to pass `--again`. True and None skip the check.
    """

    workflow: Any
    argument: object
    workflow_id: str
    task_queue: str
    summary: str
    details: str
    again: bool | None = None


async def start(server: Server, order: StartOptions, console: Console, *, command: str) -> ExitCode:
    """Start a workflow and show its saga's progress until it ends.

    Args:
        server: The Temporal connection.
        order: The workflow and its options.
        console: The console for progress and the final report.
        command: How users invoke the program, for printed hints.

    Returns:
        0 if the saga completed, 1 if it was undone, 3 if it was not fully undone, or 130 after Ctrl-C.

    Raises:
        Stopped: The workflow was not started, no worker picked it up, or the connection was lost.
    """
    return await start_with_memo(server, order, console, command=command, memo=None)


async def start_with_memo(
    server: Server, order: StartOptions, console: Console, *, command: str, memo: dict[str, str] | None
) -> ExitCode:
    """Like `start`, and give the workflow a memo."""
    launch = WorkflowLaunch(server, order.workflow_id, order.task_queue, command)
    async with launch.guard_start(again=order.again):
        handle = await server.client.start_workflow(
            order.workflow,
            order.argument,
            id=order.workflow_id,
            task_queue=order.task_queue,
            static_summary=format_static_summary(order.summary),
            static_details=order.details,
            memo=memo,
            rpc_timeout=RPC_TIMEOUT,
        )
    return await launch.follow(handle, console)


@dataclass(frozen=True, slots=True)
class WorkflowLaunch:
    """The two halves of `start`, for a caller that calls `Client.start_workflow` itself, with this ID and task queue.

    `command` is how users invoke the program, for printed hints.
    """

    server: Server
    workflow_id: str
    task_queue: str
    command: str

    @property
    def _watch_command(self) -> str:
        return format_watch_command(self.command, self.workflow_id)

    @asynccontextmanager
    async def guard_start(self, *, again: bool | None) -> AsyncGenerator[None]:
        """Check that the block may start the workflow, and raise `Stopped` if it may not or its start fails."""
        await require_worker(self.server, self.task_queue)
        if again is False:
            await confirm_rerun(self.server, self.workflow_id, command=self.command)
        try:
            yield
        except WorkflowAlreadyStartedError:
            raise Stopped(
                f"{self.workflow_id} is already running at {self.server.where}. Nothing was started, and the running "
                f"workflow is unaffected. To watch it: {self._watch_command}",
                ExitCode.BAD_INPUT,
            ) from None
        except RPCError as error:
            raise _build_start_error(self.server, error, self._watch_command) from None

    async def follow(self, handle: WorkflowHandle[Any, Any], console: Console) -> ExitCode:
        """Show the started workflow's saga until it ends, and return the exit code for its outcome."""
        console.print(Text(f"Started {handle.id} on the task queue {self.task_queue!r}."), soft_wrap=True)
        ended: list[FinishedSaga] = []
        code = await follow_saga(
            self.server, handle, console, self._watch_command, command=self.command, on_end=ended.append
        )
        is_unresolved = code is ExitCode.NOT_CLEAN and ended[0].has_saga
        if is_unresolved and not ended[0].report.pivot:  # a pivot's report has its own command
            commands = await format_commands_after_run(self.server, ended[0].report.saga, self.command)
            console.print(Text(commands), soft_wrap=True)
        return code


def format_static_summary(text: str) -> str:
    """Escape and truncate plain text for use as a workflow's summary in the Web UI."""
    return truncate_summary(escape_markdown(text))


def format_watch_command(command: str, workflow_id: str) -> str:
    """Return the shell command that watches the workflow."""
    return format_command(command, "watch", workflow_id)


async def require_worker(server: Server | Client, task_queue: str) -> None:
    """Check that a worker is polling the task queue.

    Raises:
        Stopped: The queue has no workflow poller or no activity poller, or the server cannot be queried.
    """
    if isinstance(server, Client):
        server = server_from_client(server)
    try:
        idle = await recheck_unpolled_task_types(server.client, task_queue, server.ledger)
    except RPCError as error:
        raise Stopped(
            f"Cannot check for workers on {task_queue!r} at {server.where}: {error.message}. Nothing was started.",
            ExitCode.UNREACHABLE,
        ) from None
    if idle:
        raise Stopped(
            f"No worker polls the task queue {task_queue!r} at {server.where} for {' or '.join(idle)} tasks. Nothing "
            "was started. Start a worker on this queue, or use the queue that your worker polls.",
            ExitCode.UNREACHABLE,
        )


def _build_start_error(server: Server, error: RPCError, watch_command: str) -> Stopped:
    if error.status in UNREACHABLE_STATUSES:
        return Stopped(
            f"The Temporal server at {server.where} did not respond to the start request. The workflow may have "
            f"started. To check: {watch_command}",
            ExitCode.UNREACHABLE,
        )
    return Stopped(
        f"The Temporal server at {server.where} rejected the workflow: {error.message}. Nothing was started.",
        ExitCode.BAD_INPUT if error.status is RPCStatusCode.INVALID_ARGUMENT else ExitCode.UNREACHABLE,
    )

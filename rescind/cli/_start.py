"""Starts one saga, if somebody is there to work on it."""

from dataclasses import dataclass
from typing import Any

from rich.console import Console
from temporalio.client import Client, WorkflowHandle
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode

from rescind.cli._connection import RPC_LIMIT, Server, queues_left_idle, server_of
from rescind.cli._exit import ExitCode, Stopped
from rescind.cli._rerun import agree_to_repeat
from rescind.cli._terminal import Text, command_line
from rescind.cli._watch import AWAY, follow
from rescind.protocol._activity_spec import short
from rescind.protocol._formatting import in_markdown


@dataclass(frozen=True, slots=True)
class Order:
    """A saga to be started.

    Attributes:
        workflow: The workflow's run method, or its name.
        argument: Its one argument.
        workflow_id: Its id.
        task_queue: Where its workers poll.
        summary: One line that the Web UI shows for it.
        details: Markdown that the Web UI shows for it.
        again: Whether it is started although another saga of this id is done and stands. False asks on a terminal, and
            refuses elsewhere, with the word that the program has an option `--again`; None does not look.
    """

    workflow: Any
    argument: object
    workflow_id: str
    task_queue: str
    summary: str
    details: str
    again: bool | None = None


async def start(server: Server, order: Order, console: Console, *, command: str) -> ExitCode:
    """Start a workflow with a saga, if a worker is there for it, and follow it to its end.

    Args:
        server: The server.
        order: The saga.
        console: Where it is shown.
        command: This program, as a person would call it.

    Returns:
        The exit code, as `follow` gives it.

    Raises:
        Stopped: Nothing was started, or nobody has taken it up; the message says which.
    """
    again = watch_again(command, order.workflow_id)
    await require_worker(server, order.task_queue)
    if order.again is False:
        await agree_to_repeat(server, order.workflow_id, command=command)
    handle = await _started(server, order, again)
    console.print(Text(f"Started {handle.id} on the task queue {order.task_queue!r}."), soft_wrap=True)
    return await follow(server, handle, console, again, command=command)


def watch_again(command: str, workflow_id: str) -> str:
    """The command that watches a saga again."""
    return command_line(command, "watch", workflow_id)


async def require_worker(server: Server | Client, task_queue: str) -> None:
    """Refuse to begin what nobody would work on.

    Raises:
        Stopped: No worker polls this queue, or the server can't tell. Nothing was started.
    """
    if isinstance(server, Client):
        server = server_of(server)
    try:
        idle = await queues_left_idle(server.client, task_queue)
    except RPCError as error:
        raise Stopped(
            f"The Temporal server at {server.where} can't tell who polls {task_queue!r}: {error.message}. Nothing was "
            "started.",
            ExitCode.UNREACHABLE,
        ) from None
    if idle:
        raise Stopped(
            f"No worker polls the task queue {task_queue!r} at {server.where} for {' or '.join(idle)} tasks. Nothing "
            "was started. Start a worker of this queue, or name the one that yours polls.",
            ExitCode.UNREACHABLE,
        )


async def _started(server: Server, order: Order, again: str) -> WorkflowHandle[Any, Any]:
    try:
        return await server.client.start_workflow(
            order.workflow,
            order.argument,
            id=order.workflow_id,
            task_queue=order.task_queue,
            static_summary=short(in_markdown(order.summary)),
            static_details=order.details,
            rpc_timeout=RPC_LIMIT,
        )
    except WorkflowAlreadyStartedError:
        raise Stopped(
            f"{order.workflow_id} runs already at {server.where}. Nothing was started, and the running one was left "
            f"alone. To watch it: {again}",
            ExitCode.BAD_INPUT,
        ) from None
    except RPCError as error:
        raise _not_started(server, error, again) from None


def _not_started(server: Server, error: RPCError, again: str) -> Stopped:
    if error.status in AWAY:
        return Stopped(
            f"The Temporal server at {server.where} did not answer when the saga was started: it may have been started "
            f"or not. To see: {again}",
            ExitCode.UNREACHABLE,
        )
    kind = "refused" if error.status is RPCStatusCode.INVALID_ARGUMENT else "did not take"
    return Stopped(
        f"The Temporal server at {server.where} {kind} it: {error.message}. Nothing was started.",
        ExitCode.BAD_INPUT if error.status is RPCStatusCode.INVALID_ARGUMENT else ExitCode.UNREACHABLE,
    )

"""The starter's `start` command, which runs any workflow that `worker.py` registers."""

import asyncio
import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer
from pydantic import JsonValue
from rich.console import Console
from temporalio.client import WorkflowFailureError

from command_line._suggestions import withhold_suggestion
from command_line._workflow_arguments import read_arguments
from command_line.connection import COMMAND, connect_to_server, find_local_services
from command_line.workflow_options import TaskQueueOption
from rescind._operator._connection import RPC_TIMEOUT
from rescind._temporal_compat import get_workflow_name, get_workflow_run_method, is_dynamic_workflow
from rescind.cli import Again, ExitCode, Stopped
from rescind.cli._start import WorkflowLaunch
from rescind.cli._terminal import Text
from rescind.parsing._suggestions import nearest

_EXAMPLE_TYPES = ("ProvisionEnvironment", "FulfilOrder", "BookTrip")


def build_start_command(load_workflows: Callable[[], Iterable[type]]) -> Callable[..., NoReturn]:
    """Return the command. It calls `load_workflows` only when it runs."""

    def start(
        name: Annotated[str, typer.Argument(metavar="TYPE", description="Workflow type, such as BookTrip.")],
        *,
        texts: Annotated[
            list[str] | None, typer.Option("--input", metavar="JSON", description="The workflow's input.")
        ] = None,
        files: Annotated[
            list[Path] | None,
            typer.Option("--file", description="JSON or YAML file with the input; - is stdin."),
        ] = None,
        workflow_id: Annotated[
            str | None, typer.Option(description="Workflow ID. Default: TYPE and a hash of the input.")
        ] = None,
        task_queue: TaskQueueOption = "rescind",
        again: Again = False,
    ) -> NoReturn:
        """Run any workflow of worker.py, and print its result.

        The input is first checked against the parameters of the workflow's run method.

        If the workflow has no parameters, omit both --input and --file.

        For one parameter, pass its value, such as '{"text": "Hello"}' for a dataclass or '"Ada"' for a string.

        For several, pass an object with their names, such as '{"order": "17", "seats": 2}', or an array, '["17", 2]'.

        A workflow without a saga exits with 1 if it fails, although nothing is undone.
        """
        find_local_services()  # first, because a module may read its settings when it is imported
        run = _find_run_method(name, load_workflows())
        if name not in _EXAMPLE_TYPES:
            withhold_suggestion()  # a command that starts one of ours would not help
        arguments = read_arguments(name, run, [*(texts or ()), *(files or ())])
        workflow_id = workflow_id or f"{name}-{arguments.digest}"
        running = _run_workflow(name, arguments.values, workflow_id, task_queue, again=again)
        raise typer.Exit(asyncio.run(running))

    return start


def _find_run_method(name: str, workflows: Iterable[type]) -> Callable[..., Any]:
    try:
        known = {get_workflow_name(each): each for each in workflows if not is_dynamic_workflow(each)}
    except AttributeError as error:
        raise Stopped(
            f"WORKFLOWS in worker.py lists {error.obj!r}, which is not a workflow. Nothing was started. List only "
            "classes that are decorated with @workflow.defn.",
            ExitCode.BAD_INPUT,
        ) from None
    if name not in known:
        raise Stopped(
            f"worker.py has no workflow type {name!r}.{nearest(name, set(known))} Nothing was started.\n"
            f"Use one of {', '.join(known)}, or add your class to WORKFLOWS in worker.py and restart the worker.",
            ExitCode.BAD_INPUT,
        )
    return get_workflow_run_method(known[name])


async def _run_workflow(
    name: str, arguments: list[JsonValue], workflow_id: str, task_queue: str, *, again: bool
) -> ExitCode:
    server, console = await connect_to_server(), Console()
    launch = WorkflowLaunch(server, workflow_id, task_queue, COMMAND)
    async with launch.guard_start(again=again):
        handle = await server.client.start_workflow(
            name, args=arguments, id=workflow_id, task_queue=task_queue, rpc_timeout=RPC_TIMEOUT
        )
    code = await launch.follow(handle, console)
    if code is not ExitCode.INTERRUPTED:
        with suppress(WorkflowFailureError):  # it is already reported
            text = json.dumps(await handle.result(), indent=2, ensure_ascii=False, default=repr)
            console.print(Text(f"\nResult: {text}"), soft_wrap=True)
    return code

"""Checks the start of a workflow for the starter's commands, and shows its saga until the workflow ends."""

from contextlib import AbstractAsyncContextManager
from typing import Any

from rich.console import Console
from temporalio.client import WorkflowHandle

from command_line.connection import COMMAND
from command_line.workflow_options import WorkflowOptions
from rescind.cli import ExitCode, Server
from rescind.cli._start import WorkflowLaunch


def guard_start(server: Server, options: WorkflowOptions) -> AbstractAsyncContextManager[None]:
    """Return a block for `start_workflow`, which turns a failed start into a message and an exit code.

    The block is not entered if no worker polls the task queue, or if the start would repeat a committed saga.
    """
    return _build_launch(server, options).guard_start(again=options.again)


async def wait_for_result(
    server: Server, handle: WorkflowHandle[Any, Any], options: WorkflowOptions
) -> ExitCode:
    """Show the saga's steps until the workflow ends, print its outcome, and return that as an exit code."""
    return await _build_launch(server, options).follow(handle, Console())


def _build_launch(server: Server, options: WorkflowOptions) -> WorkflowLaunch:
    return WorkflowLaunch(server, options.workflow_id, options.task_queue, COMMAND)

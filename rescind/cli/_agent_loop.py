"""Implements `agent --steps`. Model calls run in this process, so workers need no API key."""

from collections.abc import Sequence
from typing import Any

from rich.console import Console
from temporalio.client import WorkflowHandle, WorkflowQueryFailedError, WorkflowQueryRejectedError
from temporalio.service import RPCError

from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._formatting import format_command
from rescind._operator._connection import RPC_TIMEOUT, ServerConnector
from rescind._operator._errors import ExitCode
from rescind.agents import AgentDone, RunAgent, RunAgentInput
from rescind.agents._payloads import NOTES_QUERY, AgentNotes
from rescind.cli._start import StartOptions, start
from rescind.cli._terminal import Text
from rescind.plans import PlanRequest


async def run_agent_loop(
    connect: ServerConnector,
    request: PlanRequest,
    catalogue: Sequence[AnyTool],
    *,
    workflow_id: str,
    task_queue: str,
    command: str,
) -> ExitCode:
    """Run the agent workflow, show its steps and return the exit code."""
    from rescind.planner import planner_worker  # noqa: PLC0415  (optional extra)

    server = await connect()
    console = Console()
    async with planner_worker(server.client, catalogue) as queue:
        params = RunAgentInput(**request.model_dump(), task_queue=queue)
        options = StartOptions(
            RunAgent.run,
            params,
            workflow_id,
            task_queue,
            summary=request.goal[:200],
            details=f"Agent loop with `{request.model}` and {len(request.tools)} tools.",
        )
        code = await start(server, options, console, command=command)
    handle = server.client.get_workflow_handle(workflow_id, result_type=AgentDone)
    if code is not ExitCode.INTERRUPTED:
        await _print_notes(handle, request.model, console)
    if code is ExitCode.DONE:
        result = await handle.result()
        console.print(Text(f"\n{request.model} says: {result.words}"), soft_wrap=True)
    if code is ExitCode.INTERRUPTED:
        message = (
            "Model calls stop with this command, so the agent's steps will be undone in 30 seconds. A step that waits "
            "for approval delays that. Do not approve it, because the agent cannot finish. To reject it: "
            + format_command(command, "reject", workflow_id, options=("--note", "interrupted"))
        )
        console.print(Text(message), soft_wrap=True)
    return code


async def _print_notes(handle: WorkflowHandle[Any, AgentDone], model: str, console: Console) -> None:
    """Print the calls that had no effect, which may never have become steps, and the model's answers in prose."""
    try:
        notes: AgentNotes = await handle.query(NOTES_QUERY, result_type=AgentNotes, rpc_timeout=RPC_TIMEOUT)
    except WorkflowQueryFailedError, WorkflowQueryRejectedError, RPCError:
        return  # the loop never began, or its worker has stopped
    for heading, lines in (("Failed or rejected calls", notes.rejected), (f"{model} wrote", notes.prose)):
        if lines:
            listed = "".join(f"\n  - {' '.join(line.split())}" for line in lines)
            console.print(Text(f"\n{heading}:{listed}"), soft_wrap=True)

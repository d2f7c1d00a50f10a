"""Follows a model that works towards a goal step by step; this process asks it, and has its key."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.console import Console

from rescind.agents import AgentDone, AgentOrder, RunAgent
from rescind.cli._exit import ExitCode
from rescind.cli._options import Connect
from rescind.cli._start import Order, start
from rescind.cli._terminal import Text
from rescind.contract._catalogue import AnyTool
from rescind.protocol._formatting import visible

if TYPE_CHECKING:
    from rescind.plans import Ask


async def run_steps(
    connect: Connect,
    asked: Ask,
    catalogue: Sequence[AnyTool],
    *,
    workflow_id: str,
    task_queue: str,
    command: str,
) -> ExitCode:
    """Let the model work, show each step, and say how it ended.

    Args:
        connect: Connects to Temporal.
        asked: The goal, the model and its tools.
        catalogue: The application's tools.
        workflow_id: The id of the agent's workflow.
        task_queue: Where the workers poll.
        command: The program as a person calls it.
    """
    from rescind.planner import answering  # noqa: PLC0415  (only who plans has it)

    server, console = await connect(), Console()
    async with answering(server.client, catalogue) as queue:
        order = AgentOrder(**asked.model_dump(), task_queue=queue)
        code = await start(
            server,
            Order(
                RunAgent.run,
                order,
                workflow_id,
                task_queue,
                summary=asked.goal[:200],
                details=f"`{asked.model}` works towards this with {len(asked.tools)} tools, step by step.",
            ),
            console,
            command=command,
        )
    if code is ExitCode.DONE:
        handle = server.client.get_workflow_handle(workflow_id, result_type=AgentDone)
        done = await handle.result()
        console.print(Text(f"\n{asked.model} says: {visible(done.words)}"), soft_wrap=True)
    if code is ExitCode.INTERRUPTED:
        console.print(
            Text(
                "This command asked the model. Nobody does now, so all that it did is undone in half a minute."
            ),
            soft_wrap=True,
        )
    return code

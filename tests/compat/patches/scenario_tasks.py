"""A tool function's task, a sub-agent's timeout, and a deadline that expires during a pivot's last attempt.

The agent scenarios call the adapters' hooks by themselves, so that no history depends on a framework's version.
"""

import asyncio
from contextlib import suppress
from datetime import timedelta
from types import SimpleNamespace

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Call, Risk, Saga, SagaRefused, Tool
    from rescind.agents import AgentCalls
    from rescind.agents._state import AgentRun, mark_tool_function
    from rescind.agents.openai_agents import _watch_run
    from tests.compat.patches.scenarios import PUBLISH, WRITE, Write, Written


@activity.defn
async def broadcast_slowly(_: Call[Write]) -> Written:
    await asyncio.sleep(6)
    raise ConnectionResetError("the response was lost")


SLOW_BROADCAST = Tool(
    name="notes.broadcast_slowly",
    description="Broadcast a note.",
    forward=broadcast_slowly,
    risk=Risk.HIGH,
    max_provider_delay=timedelta(0),
)
TOOLS = [SLOW_BROADCAST]


@workflow.defn(sandboxed=False)
class ConfirmInTask:
    """Does not publish."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(approved=[PUBLISH]) as saga:
            with AgentRun().enter():
                await AgentCalls(saga, [WRITE]).call_or_error_text("notes-write", {"number": patch})
                with mark_tool_function("agents"), suppress(SagaRefused):
                    await asyncio.gather(saga.step(PUBLISH, Write()))
            await saga.commit()


@workflow.defn(sandboxed=False)
class TimeOutSubAgent:
    """Undoes its step."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            parent = AgentRun(delegations={patch: workflow.time()})
            with parent.enter(), _watch_run(SimpleNamespace(tool_call_id=patch)) as finish:
                await saga.step(WRITE, Write())
                finish(asyncio.CancelledError())
            await saga.commit()


@workflow.defn(sandboxed=False)
class MissDeadline:
    """Leaves its block instead of waiting for an operator."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(pivot=SLOW_BROADCAST, approved=[SLOW_BROADCAST]) as saga:
            await asyncio.wait_for(saga.step(SLOW_BROADCAST, Write(text=patch)), 4)


SCENARIOS = {
    "rescind-follows-tool-tasks": ConfirmInTask,
    "rescind-keeps-deadline": MissDeadline,
    "rescind-stops-after-timed-out-sub-agent": TimeOutSubAgent,
}

"""The agents of `release_0_2.py`, one for each thing that `Patch.AGENT_STATE` changed."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any

from pydantic import BaseModel
from temporalio import activity, workflow

from rescind import Call, Receipt, Request, Restoration, Saga, Tool
from rescind.agents import AgentCalls, CallFailed, Limits, RunAgent
from tests.compat.patches.before.stage import Scenario
from tests.compat.patches.scenario_agent_state import IgnoreGivingUp
from tests.compat.patches.scenarios import WRITE, Write, Written


class Margins(BaseModel):
    """A nested argument with a default."""

    left: int = 1


class Stamp(Request):
    """The stamp's position."""

    margins: Margins


@activity.defn
async def stamp_note(_: Call[Stamp]) -> Written:
    return Written()


@activity.defn
async def bleach_note(_: Receipt[Stamp, Written]) -> Restoration:
    return Restoration.residue("a stain")


@activity.defn(name="rescind.think")
async def report_failure(_: dict[str, Any]) -> dict[str, Any]:
    call = {"call": "1", "function": "finish", "arguments": '{"summary": "no luck", "success": false}'}
    return {"said": None, "words": "", "calls": [call]}


STAMP = Tool(
    name="notes.stamp",
    description="Stamp a note.",
    forward=stamp_note,
    compensate=bleach_note,
    is_reversible=True,
)


@workflow.defn(sandboxed=False)
class CallAsAgent:
    """Makes the calls that its input's variant names, and commits."""

    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga(undoable_only=True) as saga:
            calls = AgentCalls(saga, [WRITE, STAMP])
            match name.partition(".")[2]:
                case "toolsets":
                    for _ in range(2):
                        await AgentCalls(saga, [WRITE], limits=Limits(calls=1)).call("notes-write", {})
                case "equal-calls":
                    await asyncio.gather(calls.call("notes-write", {}), calls.call("notes-write", {}))
                case "nulls":
                    await calls.call("notes-write", {"text": None})
                    with suppress(CallFailed):
                        await calls.call("notes-stamp", {"margins": {"left": None}})
                case "undo-to":  # past the workflow's own step, and with residue
                    await calls.call("savepoint", {})
                    await saga.step(STAMP, Stamp(margins=Margins()))
                    await calls.call("undo_to", {"savepoint": "savepoint-1"})
                case "model-request":
                    await saga.step(WRITE, Write())
                    await workflow.execute_activity(
                        "invoke_model_activity", start_to_close_timeout=timedelta(seconds=10)
                    )
            await saga.commit()


SCENARIOS = {
    "rescind-agent-state": Scenario(IgnoreGivingUp),
    "rescind-agent-state.equal-calls": Scenario(CallAsAgent),
    "rescind-agent-state.finish": Scenario(
        RunAgent, start={"arg": {"goal": "Write a note", "model": "a:b", "tools": [WRITE.name]}}
    ),
    "rescind-agent-state.model-request": Scenario(CallAsAgent),
    "rescind-agent-state.nulls": Scenario(CallAsAgent),
    "rescind-agent-state.toolsets": Scenario(CallAsAgent),
    "rescind-agent-state.undo-to": Scenario(CallAsAgent),
}

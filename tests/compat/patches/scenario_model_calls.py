"""A model's calls after a failure, after a step in doubt, and after their turn."""

from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Call, Risk, Saga, StepFailed, Tool
    from rescind.agents import AgentCalls, ChatTurn
    from rescind.agents._state import AgentRun
    from tests.compat.patches.scenarios import PUBLISH, WRITE, Write, Written


@activity.defn
async def broadcast(_: Call[Write]) -> Written:
    raise ConnectionResetError("the response was lost")


BROADCAST = Tool(
    name="notes.broadcast",
    description="Broadcast a note.",
    forward=broadcast,
    risk=Risk.HIGH,
    max_provider_delay=timedelta(0),
)
TOOLS = [BROADCAST]


@workflow.defn
class ConfirmFailure:
    """Does not publish."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(approved=[PUBLISH]) as saga:
            await AgentCalls(saga, [WRITE, PUBLISH]).call_all(
                [("notes-write", {"number": patch}), ("notes-publish", {})]
            )
            await saga.commit()


@workflow.defn
class WriteInDoubt:
    """Does not write."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(approved=[BROADCAST]) as saga:
            with suppress(StepFailed):
                await saga.step(BROADCAST, Write())
            await AgentCalls(saga, [WRITE]).call_or_error_text("notes-write", {"text": patch})


@workflow.defn
class KeepTools:
    """Writes in its second turn."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with ChatTurn(1) as saga:
            calls = AgentCalls(saga, [WRITE])
            await saga.commit()
        async with ChatTurn(2) as saga:
            await calls.call_or_error_text("notes-write", {"text": patch})
            await saga.commit()


@workflow.defn
class FailSubAgent:
    """Calls the adapter's hook by itself, so that the history does not depend on the framework's version."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga() as saga:
            with (run := AgentRun()).enter():
                await saga.step(WRITE, Write())
            run.fail(patch)
            await saga.commit()


SCENARIOS = {
    "rescind-skips-after-failed-call": ConfirmFailure,
    "rescind-stops-after-sub-agent": FailSubAgent,
    "rescind-stops-writes-in-doubt": WriteInDoubt,
    "rescind-tools-follow-turn": KeepTools,
}

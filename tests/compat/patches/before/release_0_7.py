"""Runs of 0.7.0."""

import asyncio
from datetime import timedelta

import psycopg
from agents import RunConfig, Runner, function_tool
from temporalio import activity, workflow
from temporalio.client import Client

from rescind import Call, Risk, Saga, Tool
from rescind.agents.openai_agents import saga_tools
from rescind.ledger import Ledger
from rescind.reconciliation import Pace
from tests.compat.patches import scenario_long_task, scenario_settle, scenarios
from tests.compat.patches.before.channels import Pager
from tests.compat.patches.before.openai_model import make_agent, make_openai_plugins
from tests.compat.patches.before.stage import (
    Handle,
    Scenario,
    Stage,
    get_reconciliation,
    refresh_and_terminate,
    wait_for_end,
    wait_for_event,
)
from tests.compat.patches.scenarios import PUBLISH, WRITE, Write, Written

_UNTRACED = RunConfig(tracing_disabled=True)


@activity.defn
async def announce_slowly(_: Call[Write]) -> Written:
    await asyncio.sleep(4)
    raise ConnectionResetError("the response was lost")


SLOW_ANNOUNCE = Tool(
    name="notes.announce_slowly",
    description="Announce a note.",
    forward=announce_slowly,
    risk=Risk.HIGH,
    max_provider_delay=timedelta(0),
)


@workflow.defn(sandboxed=False)
class OverrunDeadline:
    """Waits for an operator, although its deadline expired during the pivot's last attempt."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga(pivot=SLOW_ANNOUNCE, approved=[SLOW_ANNOUNCE]) as saga:
            await asyncio.wait_for(saga.step(SLOW_ANNOUNCE, Write()), 2)


async def _cancel_after_alert(client: Client, handle: Handle) -> Handle:
    await wait_for_event(get_reconciliation(client, handle), "TIMER_STARTED")
    await asyncio.sleep(2)  # the workflow begins to wait
    await handle.cancel()
    return await wait_for_end(client, handle)


@workflow.defn(sandboxed=False)
class PublishInTask:
    """A tool function's task publishes, although another call of the model's response was rejected."""

    @workflow.run
    async def run(self, name: str) -> None:
        @function_tool
        async def publish() -> None:
            await asyncio.gather(saga.step(PUBLISH, Write()))

        async with Saga(approved=[PUBLISH]) as saga:
            agent = make_agent(
                [*saga_tools(saga, [WRITE]), publish], {"notes-write": {"number": name}, "publish": {}}
            )
            await Runner.run(agent, name, run_config=_UNTRACED)
            await saga.commit()


@workflow.defn(sandboxed=False)
class OutwaitSubAgent:
    """Commits although its sub-agent has timed out in a tool, after a write."""

    @workflow.run
    async def run(self, name: str) -> None:
        @function_tool
        async def wait() -> None:
            await workflow.sleep(timedelta(days=1))

        async with Saga() as saga:
            writer = make_agent([*saga_tools(saga, [WRITE]), wait], {"notes-write": {}}, {"wait": {}})
            delegate = writer.as_tool("delegate", "Delegate.")
            delegate.timeout_seconds = 5
            await Runner.run(
                make_agent([delegate], {"delegate": {"input": name}}), name, run_config=_UNTRACED
            )
            await saga.commit()


@workflow.defn(sandboxed=False)
class PublishAndFail:
    """Leaves an irreversible step to a reconciliation."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga(approved=[PUBLISH]) as saga:
            await saga.step(PUBLISH, Write())


async def _terminate_after_reminder(client: Client, handle: Handle) -> Handle:
    return await refresh_and_terminate(get_reconciliation(client, handle), timers=2)


async def _hand_over(stage: Stage) -> Handle:
    """Hand the step over as the next release's repair would, after the reconciliation has reported it."""
    async with stage.run_next_release("activities"), stage.run_worker(no_remote_activities=True) as client:
        handle = get_reconciliation(client, await stage.start(client))
        await wait_for_event(handle, "TIMER_STARTED")
        async with (
            Ledger(stage.dsn) as ledger,
            await psycopg.AsyncConnection.connect(stage.dsn) as connection,
        ):
            [saga] = await ledger.sagas_of(stage.name)
            namespace_id, _, name = saga.id.partition("/")
            await ledger.force_repair(namespace_id, timedelta(0), "anna")
            await connection.execute(
                "SELECT rescind.hand_over(%s, %s, '{1}', '{}', 'no history', 'end')",
                (saga.id, f"{name}/publish#1"),
            )
            await connection.commit()
            await ledger.finish_repair(
                namespace_id, (await ledger.watch_timeline(namespace_id)).timeline, "anna"
            )
        await handle.signal("look_again")
        return await refresh_and_terminate(handle, timers=2)


TOOLS = [*scenarios.TOOLS, SLOW_ANNOUNCE]
ACTIVITIES = [*scenario_long_task.ACTIVITIES, *scenario_settle.ACTIVITIES]
SCENARIOS = {
    "rescind-alerts-after-handover": Scenario(PublishAndFail, run=_hand_over, plugin={"alerts": [Pager()]}),
    "rescind-alerts-idle-channels": Scenario(
        PublishAndFail,
        _terminate_after_reminder,
        plugin={
            "alerts": [Pager("slow", timedelta(minutes=9)), Pager()],
            "pace": Pace(alerts=(timedelta(seconds=3),)),
        },
    ),
    "rescind-ends-quick-task-with-step": Scenario(
        scenario_long_task.PrintSlowly, plugin={"quick_steps": True}
    ),
    "rescind-follows-tool-tasks": Scenario(PublishInTask, make_plugins=make_openai_plugins),
    "rescind-keeps-deadline": Scenario(OverrunDeadline, _cancel_after_alert),
    "rescind-settles-by-one-name": Scenario(scenario_settle.SendParcel),
    "rescind-stops-after-timed-out-sub-agent": Scenario(OutwaitSubAgent, make_plugins=make_openai_plugins),
}

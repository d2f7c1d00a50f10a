"""Runs of 0.9.0."""

import asyncio
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError

from rescind import Call, Receipt, Restoration, Retries, Saga, Tool, undoable
from rescind.plans import ExecutePlan
from rescind.reconciliation import Pace, ensure_reconciliation
from tests.compat.patches import scenario_whole_decimals as decimals
from tests.compat.patches.before.stage import (
    Handle,
    Scenario,
    Stage,
    refresh_and_terminate,
    wait_for_end,
    wait_for_event,
)
from tests.compat.patches.scenarios import Write, Written


@activity.defn
async def glue_note(_: Call[Write]) -> Written:
    return Written()


@activity.defn
async def peel_note(receipt: Receipt[Write, Written]) -> Restoration:
    if receipt.call.request.text == "stuck":
        raise ApplicationError("the note is stuck")
    await asyncio.sleep(15)
    return Restoration.exact()


GLUE = Tool(
    name="notes.glue",
    description="Glue a note to the board.",
    forward=glue_note,
    compensate=peel_note,
    is_reversible=True,
    undo_retries=Retries(tries=1),
)


@workflow.defn(sandboxed=False)
class PeelSlowly:
    """One undo fails, and the next takes long."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga() as saga:
            for text in ("slow", "stuck"):
                await saga.step(GLUE, Write(text=text))


async def _reconcile_during_rollback(client: Client, handle: Handle) -> Handle:
    await wait_for_event(handle, '"name": "peel_note"', 2)
    reconciliation = await ensure_reconciliation(client, f"{handle.id}/{handle.first_execution_run_id}")
    return await refresh_and_terminate(reconciliation, timers=2)


@activity.defn
async def order_unlisted_machine() -> str:
    return "machine-1"


async def find_unlisted_machine() -> str | None:
    return None


async def delete_unlisted_machine() -> None:
    await asyncio.sleep(5)  # the workers change meanwhile


undoable(
    order_unlisted_machine,
    undo=delete_unlisted_machine,
    lookup=find_unlisted_machine,
    lookup_by_key=True,
    idempotent=True,
)


@workflow.defn(sandboxed=False)
class OrderUnlistedMachine:
    """Rolls back a step whose effect the lookup never shows."""

    @workflow.run
    async def run(self, _name: str) -> None:
        async with Saga():
            await workflow.execute_activity(
                order_unlisted_machine, start_to_close_timeout=timedelta(seconds=10)
            )
            raise ApplicationError("declined")


async def _take_over_rollback(stage: Stage) -> Handle:
    """Continue an undo that the next release has scheduled, because only that release allows a postponement."""
    async with stage.run_next_release("activities"):
        async with stage.run_next_release("workflows"):
            handle = await stage.start(await Client.connect(stage.address, identity="recorder"))
            await wait_for_event(handle, "ACTIVITY_TASK_SCHEDULED", 3)
        async with stage.run_worker(no_remote_activities=True) as client:
            return await wait_for_end(client, handle)


TOOLS = [GLUE, *decimals.TOOLS]
ACTIVITIES = [order_unlisted_machine]
SCENARIOS = {
    "rescind-accepts-whole-decimals": Scenario(decimals.RentForWholeDecimals),
    "rescind-accepts-whole-decimals.plan": Scenario(
        ExecutePlan,
        run=lambda stage: decimals.run_scenario(stage.address, stage.dsn, "whole-decimal-in-a-plan"),
    ),
    "rescind-awaits-rollback": Scenario(
        PeelSlowly,
        _reconcile_during_rollback,
        is_mixed=True,
        plugin={"pace": Pace(retries=(timedelta(seconds=2),))},
    ),
    "rescind-postpones-last-look": Scenario(OrderUnlistedMachine, run=_take_over_rollback),
}

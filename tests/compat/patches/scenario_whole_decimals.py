"""An agent and a plan give whole decimals to an activity's integers. Release 0.9.0 refused each of these calls."""

from typing import Any

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    from temporalio.client import Client, WorkflowHandle
    from temporalio.worker import Worker

    from rescind import RescindPlugin, Saga, undoable
    from rescind.agents import AgentCalls
    from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
    from tests.compat.keywords import new_keywords


@activity.defn
async def rent_pitch(total_nights: int = 1, amount: int = 0) -> dict[str, Any]:
    return {"deposit": 4200.0, "nights": total_nights, "paid": amount}


@activity.defn
async def release_pitch(booking: dict[str, Any]) -> None: ...


TOOLS = [
    undoable(
        rent_pitch, undo=release_pitch, idempotent=True, **new_keywords(creates=True, undo_idempotent=True)
    )
]


@workflow.defn
class RentForWholeDecimals:
    """An agent writes a count as a decimal twice, and then as an integer."""

    @workflow.run
    async def run(self, _patch: str) -> None:
        async with Saga() as saga:
            calls = AgentCalls(saga, TOOLS)
            for nights in (2.0, 3.0, 4):
                await calls.call_or_error_text(calls.functions[0].name, {"total_nights": nights})
            await saga.commit()


def _build_plan() -> Plan:
    """The second step takes a referenced 4200.0, and falls back to an integer."""
    deposit = {"$ref": "first.value.deposit", "otherwise": 0}
    fallback = {"action": "retry", "arguments": {"amount": 1}}
    first = {"id": "first", "tool": TOOLS[0].name}
    second = {
        "id": "second",
        "tool": TOOLS[0].name,
        "arguments": {"amount": deposit},
        "on_failure": [fallback],
    }
    return Plan.model_validate({"steps": [first, second]})


async def run_scenario(address: str, dsn: str, patch: str) -> WorkflowHandle[Any, Any]:
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None)
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    scenario = SCENARIOS[patch]
    argument = ExecutePlanInput(plan=_build_plan()) if scenario is ExecutePlan else patch
    async with Worker(client, task_queue=patch, workflows=[scenario]):
        handle = await client.start_workflow(scenario.run, argument, id=patch, task_queue=patch)
        await handle.result()
    return handle


SCENARIOS: dict[str, Any] = {
    "rescind-accepts-whole-decimals": RentForWholeDecimals,
    "whole-decimal-in-a-plan": ExecutePlan,
}

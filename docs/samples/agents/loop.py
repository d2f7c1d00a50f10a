import asyncio
import sys
from collections.abc import Sequence
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RawValue, RetryPolicy
from temporalio.exceptions import FailureError, is_cancelled_exception
from temporalio.worker import Worker

from rescind import Create, RecordState, RescindPlugin, Risk, Saga, idempotency_key, undoable_remote
from rescind.cli import connect

with workflow.unsafe.imports_passed_through():
    from shop import Declined, courier, payments

TOOLS = ["Charge", "Ship", "SendReceipt"]
OPTIONS = {"schedule_to_close_timeout": timedelta(minutes=1), "retry_policy": RetryPolicy(maximum_attempts=3)}
MODEL_OPTIONS = {
    "start_to_close_timeout": timedelta(minutes=10),
    "retry_policy": RetryPolicy(maximum_attempts=10),
}
MAX_REQUESTS = 120
UNKNOWN_STATES = [RecordState.INTENDED, RecordState.IN_DOUBT]


@activity.defn(dynamic=True)
async def run_tool(args: Sequence[RawValue]) -> dict | None:
    name, key = activity.info().activity_type, idempotency_key()
    if service := {"FindCharge": payments, "FindShip": courier}.get(name):
        record = service.find(key=key)
        return {"record": record} if record else None
    arguments = activity.payload_converter().from_payload(args[0].payload, dict)
    functions = {
        "Charge": payments.create,
        "Refund": payments.cancel,
        "Ship": courier.create,
        "Recall": courier.cancel,
        "SendReceipt": lambda order, key: print(f"The receipt for order {order} is sent."),
    }
    try:
        return {"record": functions[name](**arguments, key=key)}
    except Declined as error:  # not a timeout, after which the call may have taken effect
        return {"error": error.message}


for tool, undo in [("Charge", "Refund"), ("Ship", "Recall")]:
    undoable_remote(
        tool,
        undo=undo,
        undo_args=lambda args, result: [result],
        writes=Create(lookup=f"Find{tool}"),
        lookup_by_key=True,
        idempotent=True,
        undo_idempotent=True,
        failed_if=lambda result: "error" in result,
        undo_failed_if=lambda result: "error" in result,
    )
undoable_remote("SendReceipt", undo=None, risk=Risk.HIGH, idempotent=False, rejected=["Declined"])


@activity.defn
async def ask_model(goal: dict, results: list[dict]) -> dict:
    """Stand in for an LLM, which makes three calls and then reports their outcome."""
    if not results:
        return {"calls": [["Charge", goal], ["Ship", goal], ["SendReceipt", {"order": goal["order"]}]]}
    return {"calls": [], "success": not any("error" in result for result in results)}


async def call_tool(saga: Saga, name: str, arguments: dict) -> dict:
    if name not in TOOLS:
        return {"error": "there is no such tool"}
    try:
        return await workflow.execute_activity(name, arguments, **OPTIONS)
    except FailureError as error:
        if is_cancelled_exception(error) or any(step.state in UNKNOWN_STATES for step in saga.report().steps):
            raise
        return {"error": str(error.cause or error)}


@workflow.defn
class Loop:
    @workflow.run
    async def run(self, goal: dict) -> list[dict]:
        results = []
        async with Saga(approved=["SendReceipt"], read_only_calls=["ask_model"]) as saga:
            for _ in range(MAX_REQUESTS):
                response = await workflow.execute_activity(ask_model, args=[goal, results], **MODEL_OPTIONS)
                if not response["calls"]:
                    break
                has_failed = False
                for name, arguments in response["calls"]:
                    result = {"error": "not run"} if has_failed else await call_tool(saga, name, arguments)
                    has_failed = "error" in result
                    results.append(result)
            if response.get("success") and not response["calls"]:
                await saga.commit(final=True)
            else:
                await saga.rollback("the model did not succeed")
        return results


async def main(order: str, item: str) -> None:
    client, goal = await connect(plugins=[RescindPlugin()]), {"order": order, "item": item}
    async with Worker(client, task_queue="loop", workflows=[Loop], activities=[ask_model, run_tool]):
        print(await client.execute_workflow(Loop.run, goal, id=f"loop-{order}", task_queue="loop"))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

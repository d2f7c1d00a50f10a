import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Create, RescindPlugin, Saga, undoable_remote
from rescind.cli import connect

undoable_remote(
    "Charge",
    parameters=["order"],
    undo="Refund",
    writes=Create(lookup="FindCharge"),
    lookup_by_key=True,
    idempotent=True,
    undo_idempotent=True,
)


@workflow.defn
class Checkout:
    @workflow.run
    async def run(self, order: str) -> None:
        async with Saga():
            deadline = timedelta(minutes=2)
            await workflow.execute_activity(
                "Charge", order, task_queue="payments", schedule_to_close_timeout=deadline
            )
            raise ApplicationError("out of stock")


charges: dict[str, str] = {}  # the other team's data and activities


@activity.defn(name="Charge")
async def charge(order: str) -> str:
    print("charged", order)
    return charges.setdefault(activity.info().activity_id, f"payment-{order}")


@activity.defn(name="FindCharge")
async def find_charge(order: str) -> str | None:
    return charges.get(activity.info().activity_id)


@activity.defn(name="Refund")
async def refund(order: str) -> None:
    print("refunded", charges.pop(activity.info().activity_id, None))


async def main() -> None:
    client, plain_client = await connect(plugins=[RescindPlugin()]), await connect()
    async with (
        Worker(client, task_queue="shop", workflows=[Checkout]),
        Worker(plain_client, task_queue="payments", activities=[charge, find_charge, refund]),
    ):
        with suppress(WorkflowFailureError):
            await client.execute_workflow(Checkout.run, "17", id="checkout-17", task_queue="shop")


if __name__ == "__main__":
    asyncio.run(main())

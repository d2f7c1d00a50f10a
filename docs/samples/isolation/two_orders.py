import asyncio
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Overwrite, RescindPlugin, Saga, undoable
from rescind.cli import connect

addresses = {"ada": "Rome"}


@activity.defn
async def set_address(customer: str, city: str) -> None:
    addresses[customer] = city
    print("set", city)


async def get_address(customer: str) -> str:
    return addresses[customer]


undoable(
    set_address,
    undo=set_address,
    writes=Overwrite("customers/{customer}", state=get_address, restores="city"),
    idempotent=True,
)


@workflow.defn
class Order:
    @workflow.run
    async def run(self, city: str) -> None:
        async with Saga() as saga:
            timeout = timedelta(seconds=20)
            await workflow.execute_activity(set_address, args=["ada", city], start_to_close_timeout=timeout)
            if city == "Oslo":
                await workflow.sleep(2)
                raise ApplicationError("the card was declined")
            await saga.commit()


async def main() -> None:
    client = await connect(plugins=[RescindPlugin()])
    async with Worker(client, task_queue="ada", workflows=[Order], activities=[set_address]):
        first = await client.start_workflow(Order.run, "Oslo", id="ada-1", task_queue="ada")
        while addresses["ada"] == "Rome":  # noqa: ASYNC110 - the fake provider has no events
            await asyncio.sleep(0.1)
        second = await client.start_workflow(Order.run, "Paris", id="ada-2", task_queue="ada")
        await asyncio.gather(first.result(), second.result(), return_exceptions=True)
    print(addresses)


if __name__ == "__main__":
    asyncio.run(main())

"""A program whose worker uses no optional layer. It prints its activities, and runs until its input is closed."""

import asyncio
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Call, Receipt, Request, RescindPlugin, Restoration, Result, Saga, Tool
from rescind.evidence import Refused


class Item(Request):
    """An item whose undo succeeds or is refused."""

    can_delete: bool = True


@activity.defn
async def create_item(_: Call[Item]) -> Result:
    return Result()


@activity.defn
async def delete_item(receipt: Receipt[Item, Result]) -> Restoration:
    if not receipt.call.request.can_delete:
        raise Refused("in use")
    return Restoration.exact()


CREATE = Tool(
    name="shop.create",
    description="Create an item.",
    forward=create_item,
    compensate=delete_item,
    is_reversible=True,
)


@activity.defn
async def list_layers() -> list[str]:
    return sorted({name.split(".")[1] for name in sys.modules if name.startswith("rescind.")})


@workflow.defn(sandboxed=False)
class CreateItem:
    """Commits, is undone or gets stuck."""

    @workflow.run
    async def run(self, end: str) -> None:
        async with Saga() as saga:
            await saga.step(CREATE, Item(can_delete=end != "stuck"))
            if end != "commit":
                raise ApplicationError("a later step failed")
            await saga.commit()


@workflow.defn(sandboxed=False)
class ListLayers:
    """Returns the packages of Rescind that this process has imported."""

    @workflow.run
    async def run(self) -> list[str]:
        return await workflow.execute_activity(list_layers, start_to_close_timeout=timedelta(seconds=30))


async def main(address: str, namespace: str, dsn: str, queue: str) -> None:
    plugin = RescindPlugin([CREATE], ledger=dsn, sweeping=None)
    client = await Client.connect(address, namespace=namespace, plugins=[plugin])
    async with Worker(
        client, task_queue=queue, workflows=[CreateItem, ListLayers], activities=[list_layers]
    ) as worker:
        functions = worker.config(active_config=True)["activities"]
        names = [activity._Definition.must_from_callable(each).name for each in functions]
        print(*names, flush=True)  # noqa: T201  (the test reads it)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))

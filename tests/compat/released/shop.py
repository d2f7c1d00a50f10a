"""A worker that runs on any release: `python shop.py QUEUE`, with RESCIND_LEDGER_DSN and TEMPORAL_ADDRESS."""

import asyncio
import os
import sys
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Absent, Applied, Call, Receipt, Request, RescindPlugin, Restoration, Result, Saga, Tool


class Pack(Request):
    """Create a file in a folder. If `lost` is set, the response is lost."""

    folder: str
    name: str
    lost: bool


class Packed(Result):
    """The ID of the process that created the file."""

    by: int


def item_path(call: Call[Pack]) -> Path:
    return Path(call.request.folder, f"{call.request.name} {call.key}")


@activity.defn
async def pack(call: Call[Pack]) -> Packed:
    with item_path(call).open("x") as file:  # a second time fails
        file.write(str(os.getpid()))
    if call.request.lost:
        raise ConnectionResetError("the reply was lost")
    return Packed(by=os.getpid())


@activity.defn
async def unpack(receipt: Receipt[Pack, Packed]) -> Restoration:
    assert item_path(receipt.call).read_text() == str(receipt.result.by)
    item_path(receipt.call).unlink()
    return Restoration.exact()


@activity.defn
async def find(call: Call[Pack]) -> Applied[Packed] | Absent:
    path = item_path(call)
    return Applied(result=Packed(by=int(path.read_text()))) if path.exists() else Absent()


PACK = Tool(
    name="shop.pack",
    description="Put something into a folder; it can be taken out.",
    forward=pack,
    compensate=unpack,
    lookup=find,
    is_reversible=True,
)


@workflow.defn
class Order:
    """Pack two items, and wait for the customer's decision between them."""

    def __init__(self) -> None:
        self.decision = ""

    @workflow.run
    async def run(self, folder: str, number: int) -> list[int]:
        """Return the IDs of the processes that packed the items."""
        async with Saga() as saga:
            first = await saga.step(PACK, Pack(folder=folder, name=f"{number}a", lost=False))
            await workflow.wait_condition(lambda: bool(self.decision))
            second = await saga.step(PACK, Pack(folder=folder, name=f"{number}b", lost=number % 3 == 0))
            if self.decision == "no":
                raise ApplicationError("the customer said no", non_retryable=True)
            await saga.commit()
        return [first.by, second.by]

    @workflow.signal
    def decide(self, decision: str) -> None:
        self.decision = decision


async def run_worker(queue: str) -> None:
    plugin = RescindPlugin([PACK], ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    async with Worker(client, task_queue=queue, workflows=[Order], max_cached_workflows=0):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (the test waits for it)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(run_worker(sys.argv[1]))

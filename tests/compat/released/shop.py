"""A shop that works on any release: `python shop.py QUEUE`, with RESCIND_LEDGER_DSN and TEMPORAL_ADDRESS."""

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
    """Put something into a folder; `lost` loses the reply."""

    folder: str
    name: str
    lost: bool


class Packed(Result):
    """Who has put it there."""

    by: int


def place(call: Call[Pack]) -> Path:
    """Where it is."""
    return Path(call.request.folder, f"{call.request.name} {call.key}")


@activity.defn
async def pack(call: Call[Pack]) -> Packed:
    """Put it there."""
    with place(call).open("x") as file:  # a second time fails
        file.write(str(os.getpid()))
    if call.request.lost:
        raise ConnectionResetError("the reply was lost")
    return Packed(by=os.getpid())


@activity.defn
async def unpack(receipt: Receipt[Pack, Packed]) -> Restoration:
    """Take it out again."""
    assert place(receipt.call).read_text() == str(receipt.result.by)
    place(receipt.call).unlink()
    return Restoration.exact()


@activity.defn
async def find(call: Call[Pack]) -> Applied[Packed] | Absent:
    """Look whether it is there."""
    there = place(call)
    return Applied(result=Packed(by=int(there.read_text()))) if there.exists() else Absent()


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
    """Two things, and a customer's word between them."""

    def __init__(self) -> None:
        self.word = ""

    @workflow.run
    async def run(self, folder: str, number: int) -> list[int]:
        """Pack both; answer with the processes that have."""
        async with Saga() as saga:
            first = await saga.step(PACK, Pack(folder=folder, name=f"{number}a", lost=False))
            await workflow.wait_condition(lambda: bool(self.word))
            second = await saga.step(PACK, Pack(folder=folder, name=f"{number}b", lost=number % 3 == 0))
            if self.word == "no":
                raise ApplicationError("the customer said no", non_retryable=True)
            await saga.commit()
        return [first.by, second.by]

    @workflow.signal
    def say(self, word: str) -> None:
        """Hear the customer."""
        self.word = word


async def work(queue: str) -> None:
    """Work until the process is ended."""
    plugin = RescindPlugin([PACK], ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    async with Worker(client, task_queue=queue, workflows=[Order], max_cached_workflows=0):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (the test waits for it)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(work(sys.argv[1]))

"""A worker process whose effects are files, so that they outlive it when a test kills it."""

import asyncio
import os
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import Absent, Applied, Call, Receipt, Request, RescindPlugin, Restoration, Result, Saga, Tool

QUEUE = "shelf"


class PutFile(Request):
    """The file to create."""

    path: Path


async def _hold(folder: Path, point: str) -> None:
    """If the folder is named after this point and `<folder>.hold` exists, delete that and never return."""
    if folder.name == point and (hold := folder.with_suffix(".hold")).exists():
        hold.unlink()
        await asyncio.Event().wait()


@activity.defn
async def put_file(call: Call[PutFile]) -> Result:
    call.request.path.touch(exist_ok=False)
    return Result()


@activity.defn
async def take_file(receipt: Receipt[PutFile, Result]) -> Restoration:
    path = receipt.call.request.path
    await _hold(path.parent, "before")
    path.unlink(missing_ok=True)
    await _hold(path.parent, "after")
    return Restoration.exact()


@activity.defn
async def find_file(call: Call[PutFile]) -> Applied[Result] | Absent:
    return Applied(result=Result()) if call.request.path.exists() else Absent()


PUT_FILE = Tool(
    name="shelf.put_file",
    description="Create a file.",
    forward=put_file,
    compensate=take_file,
    lookup=find_file,
    is_reversible=True,
)


@workflow.defn(sandboxed=False)
class FillShelf:
    """Creates the files `a`, `b` and `c` in a folder."""

    @workflow.run
    async def run(self, folder: str) -> None:
        async with Saga() as saga:
            for name in "abc":
                await saga.step(PUT_FILE, PutFile(path=Path(folder, name)))
            await saga.commit()


async def main() -> None:
    """Run a worker until it is killed."""
    plugin = RescindPlugin([PUT_FILE], ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"], namespace=os.environ["TEMPORAL_NAMESPACE"], plugins=[plugin]
    )
    await Worker(client, task_queue=QUEUE, workflows=[FillShelf]).run()


if __name__ == "__main__":
    asyncio.run(main())

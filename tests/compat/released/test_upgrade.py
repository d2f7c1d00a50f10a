"""Workers of the release before and new ones at work together, while their ledger is brought up to date."""

import asyncio
import os
import sys
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from temporalio.client import Client, WorkflowHandle

from rescind.ledger import Ledger, install
from tests.rescind.ledger import version_3
from tests.rescind.ledger.conftest import server
from tests.rescind.ledger.postgres import Server
from tests.rescind.sagas import eventually

__all__ = ["server"]

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
RELEASED = HERE / "rescind-0.1.0.zip"


@asynccontextmanager
async def worker(queue: str, settings: dict[str, str], release: Path) -> AsyncGenerator[int]:
    """A worker of a release, which is killed in the end; answers with its process."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, HERE / "shop.py", queue),
        env=os.environ | settings | {"PYTHONPATH": str(release)},
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        assert process.stdout is not None
        assert (await process.stdout.readline()).decode().strip() == str(release / "rescind")
        yield process.pid
    finally:
        process.kill()
        await process.wait()


def packed(folder: Path) -> list[str]:
    """What is in the folder."""
    return sorted(each.name.partition(" ")[0] for each in folder.iterdir())


async def ended(orders: list[WorkflowHandle[object, object]]) -> list[str]:
    """How workflows have ended."""
    async with asyncio.timeout(60):
        await asyncio.gather(*(each.result() for each in orders), return_exceptions=True)
    return [(await each.describe()).status.name for each in orders]


async def test_workers_of_both_releases(
    server: Server, stack_environment: dict[str, str], tmp_path: Path
) -> None:
    """Every saga ends as its customer says, whoever begins it and whoever goes on; the journals are whole."""
    dsn = version_3.installed(server, "released")
    address, queue = stack_environment["TEMPORAL_ADDRESS"], f"shop-{uuid.uuid4()}"
    settings = {"RESCIND_LEDGER_DSN": server.dsn("released", "worker"), "TEMPORAL_ADDRESS": address}
    client = await Client.connect(address)

    async def begun(numbers: range) -> list[WorkflowHandle[object, object]]:
        orders = [
            await client.start_workflow(
                "Order", args=[str(tmp_path), each], id=f"{queue}-{each}", task_queue=queue
            )
            for each in numbers
        ]
        await eventually(lambda: {f"{each}a" for each in numbers} <= set(packed(tmp_path)), within=60)
        return orders

    async def said(orders: list[WorkflowHandle[object, object]]) -> None:
        for number, each in enumerate(orders):
            await each.signal("say", "no" if number % 2 else "yes")

    async with worker(queue, settings, RELEASED):
        old = await begun(range(12))
        await asyncio.to_thread(install, dsn)
        async with worker(queue, settings, HERE.parents[2]):
            await said(old[:6])
            both = await begun(range(12, 24))
            await said(both[:6])
            assert await ended(old[:6] + both[:6]) == ["COMPLETED", "FAILED"] * 6
    async with worker(queue, settings, HERE.parents[2]):
        await said(old[6:])
        assert await ended(old[6:]) == ["COMPLETED", "FAILED"] * 3
    async with worker(queue, settings, RELEASED):
        await said(both[6:])
        assert await ended(both[6:]) == ["COMPLETED", "FAILED"] * 3
    kept = sorted(f"{number}{part}" for number in range(0, 24, 2) for part in "ab")
    assert packed(tmp_path) == kept
    async with Ledger(server.dsn("released", "worker"), connections=1) as ledger:
        verified = await ledger.verify()
    assert (verified.sagas, verified.differences) == (24, [])

"""The tools of `warehouse.py` on a worker without activities. While the file `paused` exists, every attempt fails."""

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

from temporalio.client import Client
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor, Worker
from warehouse import STORE, HandleItems

from rescind import RescindPlugin
from rescind.ledger import install


class _PausingInbound(ActivityInboundInterceptor):
    async def execute_activity(self, params: ExecuteActivityInput) -> Any:
        if await asyncio.to_thread(Path("paused").exists):
            raise ConnectionError("paused")
        return await super().execute_activity(params)


class _Pausing(Interceptor):
    def intercept_activity(self, inbound: ActivityInboundInterceptor) -> ActivityInboundInterceptor:
        return _PausingInbound(inbound)


async def run_worker(queue: str) -> None:
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"],
        namespace=os.environ["TEMPORAL_NAMESPACE"],
        plugins=[RescindPlugin([STORE], ledger=os.environ["RESCIND_LEDGER_DSN"], sweeping=None)],
    )
    async with Worker(client, task_queue=queue, workflows=[HandleItems], interceptors=[_Pausing()]):
        print(Path(sys.modules["rescind"].__file__ or "").parent, flush=True)  # noqa: T201  (signals readiness)
        await asyncio.Event().wait()


if __name__ == "__main__":
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    asyncio.run(run_worker(sys.argv[1]))

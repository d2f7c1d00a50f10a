"""A worker to kill. Its provider's books are files in the folder that its last argument names."""

import asyncio
import sys
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.worker import Worker

from rescind import Create, RescindPlugin, Saga, undoable

QUEUE = "provisioning"
KINDS = ("network", "database", "server", "dns")


def note(tenant: str, line: str) -> None:
    with Path(sys.argv[-1], tenant).open("a") as books:
        print(line, file=books)


@activity.defn
async def create_part(tenant: str, kind: str) -> str:
    if kind == "dns" and Path(sys.argv[-1], "outage").exists():  # noqa: ASYNC240
        raise ConnectionRefusedError("the DNS service is down")
    note(tenant, f"+{kind}")
    return f"{tenant} {kind}"


@activity.defn
async def delete_part(part: str) -> None:
    tenant, kind = part.split()
    note(tenant, f"-{kind}")


@workflow.defn(sandboxed=False)
class ProvisionTenant:
    """Waits for `seconds` after a failure."""

    @workflow.run
    async def run(self, tenant: str, seconds: int) -> None:
        async with Saga(ask_before_undo=timedelta(seconds=seconds)) as saga:
            for kind in KINDS:
                await workflow.execute_activity(
                    create_part,
                    args=[tenant, kind],
                    start_to_close_timeout=timedelta(seconds=30),
                    retry_policy=RetryPolicy(maximum_attempts=2),
                )
            await saga.commit(final=True)


async def serve(address: str, namespace: str, dsn: str) -> None:
    undoable(
        create_part, undo=delete_part, writes=Create(), idempotent=False, refused=[ConnectionRefusedError]
    )
    client = await Client.connect(
        address, namespace=namespace, plugins=[RescindPlugin(ledger=dsn, sweeping=None)]
    )
    await Worker(
        client, task_queue=QUEUE, workflows=[ProvisionTenant], activities=[create_part, delete_part]
    ).run()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:4]))

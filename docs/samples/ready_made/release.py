"""Runs a migration twice: with a complete `down` script, and with one that forgets a table.

Leave `rescind dev` running, and point `PGDATABASE` and PostgreSQL's other `PG...` environment variables at a scratch
database. `database="default"` selects that database. Then run `python release.py`.
"""

import asyncio
from uuid import uuid4

from temporalio import workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga
from rescind.cli import connect
from rescind.tools.postgres import MIGRATE, Migrate


@workflow.defn
class Release:
    @workflow.run
    async def run(self, down: str) -> None:
        up = "CREATE TABLE coupon (code text); CREATE TABLE voucher (code text)"
        migration = Migrate(database="default", name="discounts", up=up, down=down, restores="exact")
        async with Saga() as saga:
            await saga.step(MIGRATE, migration)
            raise ApplicationError("the smoke test failed")


async def main() -> None:
    client = await connect(plugins=[RescindPlugin([MIGRATE])])
    async with Worker(client, task_queue="releases", workflows=[Release]):
        for down in ("DROP TABLE coupon, voucher", "DROP TABLE coupon"):
            try:
                await client.execute_workflow(Release.run, down, id=str(uuid4()), task_queue="releases")
            except WorkflowFailureError as error:
                print(error.cause)


if __name__ == "__main__":
    asyncio.run(main())

import asyncio
from contextlib import suppress
from uuid import uuid4

from temporalio import workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin, Saga, get_saga_report
from rescind.cli import connect
from rescind.tools.git import CREATE_BRANCH, CreateBranch
from rescind.tools.s3 import CREATE_BUCKET, CreateBucket


@workflow.defn
class CreatePreview:
    @workflow.run
    async def run(self, name: str) -> None:
        async with Saga() as saga:
            await saga.step(CREATE_BRANCH, CreateBranch(remote="origin", branch=name))
            await saga.step(CREATE_BUCKET, CreateBucket(bucket=name))
            raise ApplicationError("the smoke test failed")


async def main() -> None:
    client = await connect(plugins=[RescindPlugin([CREATE_BRANCH, CREATE_BUCKET])])
    async with Worker(client, task_queue="previews", workflows=[CreatePreview]):
        name = f"preview-{uuid4()}"
        handle = await client.start_workflow(CreatePreview.run, name, id=name, task_queue="previews")
        with suppress(WorkflowFailureError):
            await handle.result()
    for step in (await get_saga_report(handle)).steps:
        print(step.tool, step.state, step.restoration.grade)


if __name__ == "__main__":
    asyncio.run(main())

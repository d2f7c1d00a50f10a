from temporalio import workflow

from rescind import Saga
from rescind.saga import get_worker_catalogue


@workflow.defn
class RenameContact:
    @workflow.run
    async def run(self, name: str) -> None:
        rename = get_worker_catalogue()["crm.rename"]
        async with Saga() as saga:
            await saga.step(rename, rename.request_type(id=1, name=name))
            await saga.commit()

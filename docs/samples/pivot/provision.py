"""A fake cloud, and a saga that provisions a tenant in it."""

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.common import RetryPolicy

from rescind import Create, Saga, idempotency_key, undoable

OPTIONS = workflow.ActivityConfig(
    start_to_close_timeout=timedelta(seconds=20), retry_policy=RetryPolicy(maximum_attempts=2)
)
resources: dict[str, str] = {}
forbidden = {"dns"}


class Forbidden(Exception):
    pass


@activity.defn
async def create_resource(tenant: str, kind: str) -> str:
    if kind in forbidden:
        raise Forbidden(f"the worker's role may not create a {kind} resource")
    resources[idempotency_key()] = f"{tenant}/{kind}"
    return idempotency_key()


@activity.defn
async def delete_resource(resource: str) -> None:
    resources.pop(resource, None)


undoable(
    create_resource,
    undo=delete_resource,
    writes=Create(),
    idempotent=True,
    undoes_remainder=True,
    refused=[Forbidden],
)


@workflow.defn
class Provision:
    @workflow.run
    async def run(self, tenant: str) -> None:
        async with Saga(ask_before_undo=timedelta(hours=4)) as saga:
            for kind in ("network", "database", "server", "dns"):
                await workflow.execute_activity(create_resource, args=[tenant, kind], **OPTIONS)
            await saga.commit(final=True)

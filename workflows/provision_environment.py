"""Creates a branch, a bucket, a schema change and a deployment, and announces them in a chat."""

from pydantic import ValidationError
from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.chat import NOTIFY
    from activities.docker_containers import DEPLOY_CONTAINER
    from activities.ecs_services import DEPLOY_SERVICE
    from activities.git_branches import CREATE_BRANCH
    from activities.postgres_schema import ADD_COLUMN, MIGRATE, RENAME_TABLE
    from activities.s3_buckets import CREATE_BUCKET
    from workflows.models import DEPLOYMENTS, SCHEMA_CHANGES, Environment, Provisioned


@workflow.defn(failure_exception_types=[ValidationError])  # bad input fails the workflow, not just its task
class ProvisionEnvironment:
    """Provisions an environment. A failed step or a rejected announcement undoes the earlier steps."""

    @workflow.run
    async def run(self, environment: Environment) -> Provisioned:
        """Each step goes on a stack. Without a commit, the block's `finally` undoes them in reverse, with retries."""
        environment.require()  # rejects a bucket name that S3 would refuse
        async with Saga(locks=_list_resources(environment), approved=environment.pre_approved) as saga:
            branch = await saga.step(CREATE_BRANCH, environment.branch)  # undo: delete_branch
            bucket = await saga.step(CREATE_BUCKET, environment.bucket)  # undo: delete_bucket
            await _change_schema(saga, environment)  # undo: the reverse change
            deployment = await _deploy(saga, environment)  # undo: the previous deployment
            await saga.step(NOTIFY, environment.notification)  # has no undo, so it waits for approval
            await saga.commit()  # becomes final when the workflow completes
        return Provisioned(
            branch=branch.branch, commit=branch.commit, bucket=bucket.bucket, deployment=deployment
        )


async def _change_schema(saga: Saga, environment: Environment) -> None:
    if environment.migrate:
        await saga.step(MIGRATE, environment.migrate)  # undo: migrate_back
    if environment.add_column:
        await saga.step(ADD_COLUMN, environment.add_column)  # undo: drop_column
    if environment.rename_table:
        await saga.step(RENAME_TABLE, environment.rename_table)  # undo: rename_table_back


async def _deploy(saga: Saga, environment: Environment) -> str:
    if environment.container:
        container = await saga.step(DEPLOY_CONTAINER, environment.container)  # undo: restore_container
        return container.name
    assert environment.service is not None  # noqa: S101  (validation requires one deployment)
    service = await saga.step(DEPLOY_SERVICE, environment.service)  # undo: restore_service
    return service.service


def _list_resources(environment: Environment) -> list[tuple[str, ...]]:
    """Name the environment's own resources as the tools' `acts_on` does. Environments can share a database."""
    branch = environment.branch
    resources: list[tuple[str, ...]] = [
        ("git", branch.remote, branch.branch),
        ("s3", environment.bucket.bucket),
    ]
    if environment.container:
        resources.append(("container", environment.container.service))
    if environment.service:
        resources.append(("ecs", environment.service.cluster, environment.service.service))
    return resources


__all__ = ["DEPLOYMENTS", "SCHEMA_CHANGES", "Environment", "ProvisionEnvironment", "Provisioned"]

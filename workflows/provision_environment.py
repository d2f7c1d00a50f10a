"""Example saga that provisions an environment across five systems."""

from typing import Annotated, Self

from pydantic import BaseModel, Field, ValidationError, model_validator
from temporalio import workflow

from rescind import Saga, WhenNew
from rescind.parsing import nearest

with workflow.unsafe.imports_passed_through():
    from activities.chat import NOTIFY, Notify
    from activities.docker_containers import DEPLOY_CONTAINER, DeployContainer
    from activities.ecs_services import DEPLOY_SERVICE, DeployService
    from activities.git_branches import CREATE_BRANCH, CreateBranch
    from activities.postgres_schema import ADD_COLUMN, MIGRATE, RENAME_TABLE, AddColumn, Migrate, RenameTable
    from activities.s3_buckets import CREATE_BUCKET, CreateBucket
    from workflows._input import ValidatedInput

SCHEMA_CHANGES = ("migrate", "add_column", "rename_table")
DEPLOYMENTS = ("container", "service")


def _validate_tool_name(tool: str) -> None:
    tools = (
        CREATE_BRANCH, CREATE_BUCKET, MIGRATE, ADD_COLUMN, RENAME_TABLE, DEPLOY_CONTAINER, DEPLOY_SERVICE, NOTIFY,
    )  # fmt: skip
    names = {known.name for known in tools}
    if tool not in names:
        raise ValueError(f"{tool!r} is not a tool of this workflow.{nearest(tool, names)}")


class Environment(ValidatedInput):
    """The input of `ProvisionEnvironment`, with exactly one schema change and one deployment.

    Attributes:
        branch: The git branch to create.
        bucket: The S3 bucket to create.
        migrate: A schema change written in SQL.
        add_column: A schema change that adds a column.
        rename_table: A schema change that renames a table.
        container: A deployment on Docker.
        service: A deployment on ECS.
        notification: The chat message to send once the environment is ready.
        pre_approved: Names of irreversible tools that may run without approval.
    """

    branch: CreateBranch
    bucket: CreateBucket
    migrate: Migrate | None = None
    add_column: AddColumn | None = None
    rename_table: RenameTable | None = None
    container: DeployContainer | None = None
    service: DeployService | None = None
    notification: Notify
    pre_approved: list[Annotated[str, WhenNew(_validate_tool_name)]] = Field(default_factory=list)

    @model_validator(mode="after")
    def _require_one_change_and_deployment(self) -> Self:
        for choices in (SCHEMA_CHANGES, DEPLOYMENTS):
            present = [name for name in choices if getattr(self, name) is not None]
            if len(present) != 1:
                actual = " and ".join(present) or "none"
                raise ValueError(f"set exactly one of {', '.join(choices)}; got {actual}")
        return self


class Provisioned(BaseModel):
    """The result of `ProvisionEnvironment`: the resources that it created."""

    branch: str
    commit: str
    bucket: str
    deployment: str


# Fail the workflow on invalid input instead of retrying the workflow task.
@workflow.defn(failure_exception_types=[ValidationError])
class ProvisionEnvironment:
    """Creates a branch, bucket, schema change and deployment, then notifies. Any failure rolls back all steps."""

    @workflow.run
    async def run(self, environment: Environment) -> Provisioned:
        """Provision the environment.

        Raises:
            SagaUndone: A step failed and all earlier steps were undone.
            UndoIncomplete: A step failed and some effects may remain. The report lists them.
        """
        environment.require()
        async with Saga(locks=_list_resources(environment), approved=environment.pre_approved) as saga:
            branch = await saga.step(CREATE_BRANCH, environment.branch)
            bucket = await saga.step(CREATE_BUCKET, environment.bucket)
            await _change_schema(saga, environment)
            deployment = await _deploy(saga, environment)
            await saga.step(NOTIFY, environment.notification)
            # This commit becomes final when the workflow completes. If more work follows, pass `final=True`.
            await saga.commit()
        return Provisioned(
            branch=branch.branch, commit=branch.commit, bucket=bucket.bucket, deployment=deployment
        )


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


async def _change_schema(saga: Saga, environment: Environment) -> None:
    if environment.migrate:
        await saga.step(MIGRATE, environment.migrate)
    if environment.add_column:
        await saga.step(ADD_COLUMN, environment.add_column)
    if environment.rename_table:
        await saga.step(RENAME_TABLE, environment.rename_table)


async def _deploy(saga: Saga, environment: Environment) -> str:
    if environment.container:
        container = await saga.step(DEPLOY_CONTAINER, environment.container)
        return container.name
    assert environment.service is not None  # noqa: S101  (validation requires one deployment)
    service = await saga.step(DEPLOY_SERVICE, environment.service)
    return service.service

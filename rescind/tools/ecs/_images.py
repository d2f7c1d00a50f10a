"""The builds behind a task definition's image tags. ECS resolves each tag again for every deployment."""

from typing import TYPE_CHECKING

from botocore.exceptions import ClientError

from rescind.tools._aws import get_error_code, is_not_implemented_error
from rescind.tools.ecs._models import DeployService

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import TaskDefinitionTypeDef, TaskTypeDef


def get_tagged_images(definition: TaskDefinitionTypeDef) -> dict[str, str]:
    """Return the images that are named by a tag rather than a digest, by container name."""
    return {
        container.get("name", ""): container.get("image", "")
        for container in definition.get("containerDefinitions", [])
        if "@" not in container.get("image", "")
    }


def pin_image(image: str, digest: str) -> str:
    """Replace the image's tag with the digest. A colon before the last slash belongs to the registry's port."""
    registry, slash, name = image.rpartition("/")
    return f"{registry}{slash}{name.partition(':')[0]}@{digest}"


def read_running_digests(
    client: ECSClient, request: DeployService, definition: TaskDefinitionTypeDef
) -> dict[str, str] | None:
    """Return the digest behind each of the definition's image tags in the service's tasks, by container name.

    The result is empty if the definition has no tags or the service has no tasks. It is None if the credentials may
    not read tasks, ECS reports no digest, or the tasks run different builds.
    """
    names = get_tagged_images(definition).keys()
    tasks = _describe_tasks(client, request) if names else []
    if not tasks:
        return None if tasks is None else {}
    found = {
        (name, digest)
        for task in tasks
        if task.get("taskDefinitionArn") == definition.get("taskDefinitionArn")
        for container in task.get("containers", [])
        if (name := container.get("name", "")) in names and (digest := container.get("imageDigest"))
    }
    return dict(found) if len(found) == len(dict(found)) == len(names) else None


def _describe_tasks(client: ECSClient, request: DeployService) -> list[TaskTypeDef] | None:
    pages = client.get_paginator("list_tasks").paginate(cluster=request.cluster, serviceName=request.service)
    try:
        return [
            task
            for page in pages  # of at most 100 tasks, which is also the limit of DescribeTasks
            if page["taskArns"]
            for task in client.describe_tasks(cluster=request.cluster, tasks=page["taskArns"])["tasks"]
        ]
    except ClientError as error:
        if get_error_code(error).startswith("AccessDenied") or is_not_implemented_error(error):
            return None
        raise

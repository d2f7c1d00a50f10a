"""The requests by which the deployment tool changes ECS, each sent only while there is time for its answer."""

from typing import TYPE_CHECKING, Any

from activities._aws import enough_time
from activities.ecs._read import KEY
from rescind.evidence import Refused

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import (
        AwsVpcConfigurationTypeDef,
        CreateServiceRequestTypeDef,
        TaskDefinitionTypeDef,
    )

    from activities.ecs.service import DeployService

_CPU, _MEMORY = 256, 512


def register(
    client: "ECSClient", asked: "DeployService", key: str, runs: "TaskDefinitionTypeDef | None"
) -> str:
    """Register a task definition that carries the key, and give its ARN.

    Args:
        client: The client.
        asked: What is to run.
        key: The call's key.
        runs: What the service runs now; all that is not asked for stays as it is there. None is a new service.
    """
    definition: dict[str, Any] = _changed(client, asked, runs) if runs else _new(asked)
    enough_time()
    registered = client.register_task_definition(**definition, tags=[{"key": KEY, "value": key}])
    return registered["taskDefinition"].get("taskDefinitionArn", "")


def _new(asked: "DeployService") -> dict[str, Any]:
    container = {"name": asked.service, "essential": True} | _container(asked, {})
    return {
        "family": asked.service,
        "containerDefinitions": [container],
        "requiresCompatibilities": [asked.launch_type],
        "networkMode": "awsvpc" if asked.launch_type == "FARGATE" else "bridge",
        "cpu": str(asked.cpu or _CPU),
        "memory": str(asked.memory or _MEMORY),
        **({"executionRoleArn": asked.execution_role} if asked.execution_role else {}),
    }


def _changed(client: "ECSClient", asked: "DeployService", runs: "TaskDefinitionTypeDef") -> dict[str, Any]:
    takes = client.meta.service_model.operation_model("RegisterTaskDefinition").input_shape
    kept = {name: value for name, value in runs.items() if takes and name in takes.members}
    named = main_container(asked.service, runs)
    containers: list[dict[str, Any]] = [{**each} for each in runs.get("containerDefinitions", [])]
    optional = {
        "cpu": asked.cpu and str(asked.cpu),
        "memory": asked.memory and str(asked.memory),
        "executionRoleArn": asked.execution_role,
    }
    return {
        **kept,
        "family": asked.service,
        "containerDefinitions": [
            each | _container(asked, each) if each.get("name") == named else each for each in containers
        ],
        **{name: value for name, value in optional.items() if value},
    }


def _container(asked: "DeployService", before: dict[str, Any]) -> dict[str, Any]:
    """What the request says of the container; variables are set beside those that it has."""
    variables = {each["name"]: each["value"] for each in before.get("environment", [])} | asked.environment
    return {
        "image": asked.image,
        "environment": [{"name": name, "value": value} for name, value in variables.items()],
        **({"command": asked.command} if asked.command else {}),
    }


def main_container(service: str, runs: "TaskDefinitionTypeDef") -> str:
    """The name of the container that gets the image: the only one, or the one that is called like the service.

    Raises:
        Refused: There are several, and none is called so.
    """
    names = [each.get("name", "") for each in runs.get("containerDefinitions", [])]
    if len(names) == 1 or service in names:
        return service if service in names else names[0]
    raise Refused(
        f"the service {service!r} runs the containers {', '.join(names)}, and none is called like it, so it is not "
        "clear which one the image is for. Nothing was done. Deploy it by hand"
    )


def create(client: "ECSClient", asked: "DeployService", key: str, definition: str) -> None:
    """Make the service; ECS answers a second request with the same key by the first one's service."""
    service: CreateServiceRequestTypeDef = {
        "cluster": asked.cluster,
        "serviceName": asked.service,
        "taskDefinition": definition,
        "desiredCount": asked.tasks,
        "launchType": asked.launch_type,
        "clientToken": key,
        # Without it a deployment whose tasks keep failing is tried for ever; the rollback is ours.
        "deploymentConfiguration": {"deploymentCircuitBreaker": {"enable": True, "rollback": False}},
        "tags": [{"key": KEY, "value": key}],
    }
    if asked.subnets:
        vpc: AwsVpcConfigurationTypeDef = {"subnets": asked.subnets, "securityGroups": asked.security_groups}
        service["networkConfiguration"] = {"awsvpcConfiguration": vpc}
    enough_time()
    client.create_service(**service)


def update(client: "ECSClient", asked: "DeployService", definition: str) -> None:
    """Let the service run the task definition; all else stays as it is."""
    enough_time()
    client.update_service(cluster=asked.cluster, service=asked.service, taskDefinition=definition)

"""ECS read requests: services, deployments, and task definitions tagged with a call key."""

import time
from collections.abc import Collection, Iterable
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import TYPE_CHECKING

from botocore.exceptions import BotoCoreError, ClientError

from rescind import Call, time_left
from rescind.evidence import NothingHappened, Refused
from rescind.tools._aws import (
    compute_visibility_deadline,
    get_consistency_delay,
    get_error_code,
    wait_before_next_poll,
)
from rescind.tools._deployment import Unhealthy
from rescind.tools.ecs._models import DeployService

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import ServiceTypeDef, TagTypeDef, TaskDefinitionTypeDef


KEY_TAG = "rescind:key"
ATTEMPT_TIMEOUT_SECONDS = 30
_MAX_REVISIONS_SEARCHED = 20
"""More than one, because other clients may register revisions concurrently."""
_POLL_SECONDS = 0.5
_REQUEST_RESERVE_SECONDS = 7.0
"""Leaves time for one more request, which can take six seconds."""


class StillRollingOut(Exception):
    """The deployment was still in progress when the attempt ended. The next attempt continues waiting."""


def describe_service(client: "ECSClient", cluster: str, service: str) -> "ServiceTypeDef | None":
    """Return the service with its tags, or None. A deleted service, which ECS lists as INACTIVE, counts as None."""
    services = client.describe_services(cluster=cluster, services=[service], include=["TAGS"])["services"]
    return services[0] if services and services[0].get("status") != "INACTIVE" else None


def get_deployable_service(client: "ECSClient", cluster: str, service: str) -> "ServiceTypeDef | None":
    """Return the service if it can accept a deployment, or None if it must be created.

    Raises:
        NothingHappened: The service is being deleted, or another deployment is in progress.
        Refused: The service does not use the ECS deployment controller.
    """
    description = describe_service(client, cluster, service)
    if description is None:
        return None
    subject = f"the service {service!r} in the cluster {cluster!r}"
    if description.get("status") == "DRAINING":
        raise NothingHappened(f"{subject} is being deleted. Nothing was changed", retry_after=5)
    if description.get("deploymentController", {"type": "ECS"})["type"] != "ECS":
        raise Refused(f"{subject} does not use the ECS deployment controller. Nothing was changed")
    if len(description.get("deployments", [])) > 1:
        raise NothingHappened(
            f"another deployment of {subject} is in progress. Nothing was changed", retry_after=5
        )
    return description


def list_definitions_by_key(client: "ECSClient", family: str, key: str) -> list[str]:
    """Return the ARNs of the family's recent active task definitions that are tagged with `key`.

    Each status is checked separately, because the listing may include a definition that was just deregistered.
    """
    pages = client.get_paginator("list_task_definitions").paginate(familyPrefix=family, status="ACTIVE")
    arns = [
        arn for page in pages for arn in page["taskDefinitionArns"] if parse_family_from_arn(arn) == family
    ]
    newest = islice(
        sorted(arns, key=lambda arn: int(arn.rpartition(":")[2]), reverse=True), _MAX_REVISIONS_SEARCHED
    )
    responses = {arn: client.describe_task_definition(taskDefinition=arn, include=["TAGS"]) for arn in newest}
    return [
        arn
        for arn, response in responses.items()
        if _get_key_tag(response.get("tags", [])) == key
        and response["taskDefinition"].get("status") == "ACTIVE"
    ]


def get_definition_call_key(client: "ECSClient", arn: str) -> str | None:
    """Return the call key from the task definition's tags, or None."""
    return _get_key_tag(client.describe_task_definition(taskDefinition=arn, include=["TAGS"]).get("tags", []))


def get_service_call_key(service: "ServiceTypeDef") -> str | None:
    """Return the call key from the service's tags, or None."""
    return _get_key_tag(service.get("tags", []))


def _get_key_tag(tags: "Iterable[TagTypeDef]") -> str | None:
    return next((tag.get("value") for tag in tags if tag.get("key") == KEY_TAG), None)


def describe_task_definition(client: "ECSClient", arn: str) -> "TaskDefinitionTypeDef | None":
    """Return the task definition, or None if it does not exist."""
    try:
        return client.describe_task_definition(taskDefinition=arn)["taskDefinition"]
    except ClientError as error:
        if get_error_code(error) == "ClientException":
            return None
        raise


def is_definition_active(client: "ECSClient", arn: str) -> bool:
    """Return True if the task definition can be deployed."""
    definition = describe_task_definition(client, arn)
    return definition is not None and definition.get("status") == "ACTIVE"


def describe_service_when_visible(
    client: "ECSClient", call: Call[DeployService], since: datetime | None
) -> "ServiceTypeDef | None":
    """Poll the service until the call's deployment is visible or the consistency delay has passed.

    `since` is when the first attempt was about to deploy. If it is None, the first read is returned.

    Raises:
        NothingHappened: The wait would outlast this attempt.
    """
    request, deadline = call.request, None
    while True:
        queried_at = datetime.now(UTC)  # taken first, because the response may be slow
        service = describe_service(client, request.cluster, request.service)
        running_arn = service.get("taskDefinition") if service else None
        if service and call.key in (
            get_service_call_key(service),
            get_definition_call_key(client, running_arn) if running_arn else None,
        ):
            return service
        if since is None or not get_consistency_delay("ecs"):
            return service
        deadline = deadline or compute_visibility_deadline(
            "ecs", queried_at, since, timedelta(seconds=ATTEMPT_TIMEOUT_SECONDS)
        )
        if queried_at >= deadline:
            return service
        wait_before_next_poll(
            f"the deployment of the service {request.service!r} may not be visible in ECS yet"
        )


def parse_family_from_arn(arn: str) -> str:
    """Return the family name from a task definition ARN."""
    return arn.rpartition("/")[2].rpartition(":")[0]


def wait_until_deployed(
    client: "ECSClient",
    request: DeployService,
    definition: str,
    *,
    stale_arns: Collection[str | None],
    since: float,
) -> None:
    """Wait until the service runs the desired number of tasks, all from `definition`.

    Args:
        client: The ECS client.
        request: Provides `healthy_within`, measured from when ECS started the deployment.
        definition: The task definition ARN.
        stale_arns: Earlier task definitions that a stale read may return. None represents a missing service.
        since: When the deployment was requested, as a Unix timestamp.

    Raises:
        Unhealthy: The deployment failed, was rolled back by ECS or timed out.
        StillRollingOut: The attempt ran out of time first, ECS could not be read, or another deployment appeared.
    """
    subject, timeout = f"the service {request.service!r}", request.healthy_within
    while True:
        queried_at = time.time()
        try:
            service = describe_service(client, request.cluster, request.service)
        except (BotoCoreError, ClientError) as error:  # a failed read does not mean a failed deployment
            raise StillRollingOut(
                f"{subject} is being deployed, but its status could not be read: {error}"
            ) from error
        running_arn = service.get("taskDefinition") if service else None
        if service and running_arn == definition:
            if _is_rollout_complete(service):
                return
            if (age := queried_at - get_deployment_start_time(service)) > timeout:
                raise Unhealthy(f"{subject} was not healthy after {age:.0f} s; the limit is {timeout:g} s")
        elif running_arn and running_arn not in stale_arns:
            # A rollback could remove that deployment, so the next attempt's lookup decides.
            raise StillRollingOut(f"{subject} is also being deployed with {running_arn}")
        elif running_arn not in stale_arns or queried_at > since + get_consistency_delay("ecs"):
            raise Unhealthy(f"{subject} no longer runs {definition}")
        if time_left() < _REQUEST_RESERVE_SECONDS:
            raise StillRollingOut(f"the deployment of {request.service!r} is not complete yet")
        time.sleep(_POLL_SECONDS)


def wait_until_service_deleted(client: "ECSClient", cluster: str, service: str) -> None:
    """Wait until a deleted service has drained. Raise `StillRollingOut` if the attempt runs out of time."""
    while describe_service(client, cluster, service) is not None:
        if time_left() < _REQUEST_RESERVE_SECONDS:
            raise StillRollingOut(f"the service {service!r} is being deleted and still has tasks")
        time.sleep(_POLL_SECONDS)


def _is_rollout_complete(service: "ServiceTypeDef") -> bool:
    """Return True if only a completed deployment remains. ECS lists older ones while their tasks still run."""
    deployments = service.get("deployments", [])
    states = [deployment.get("rolloutState") for deployment in deployments]
    if "FAILED" in states[:1]:
        raise Unhealthy(f"ECS reports that the deployment failed: {deployments[0].get('rolloutStateReason')}")
    # Behind a Classic Load Balancer there is no rollout state, so use task counts, as boto3's waiter does.
    return states in (["COMPLETED"], [None]) and service.get("runningCount", 0) >= service.get(
        "desiredCount", 0
    )


def get_deployment_start_time(service: "ServiceTypeDef") -> float:
    """Return the Unix time at which the newest deployment started, or the current time if ECS omits it."""
    times = [
        deployment["createdAt"].timestamp()
        for deployment in service.get("deployments", [])
        if "createdAt" in deployment
    ]
    return max(times, default=time.time())

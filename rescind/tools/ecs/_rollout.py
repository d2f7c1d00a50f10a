"""Decides when an ECS deployment is complete or has failed, and waits for that."""

import time
from collections.abc import Collection
from typing import TYPE_CHECKING

from botocore.exceptions import BotoCoreError, ClientError

from rescind import time_left
from rescind.tools._aws import get_consistency_delay
from rescind.tools._deployment import Unhealthy
from rescind.tools.ecs._models import DeployService
from rescind.tools.ecs._read import StillRollingOut, describe_service

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import DeploymentTypeDef, ServiceTypeDef

MAX_ROLLOUT_SECONDS = 720.0
"""How long after its start a deployment waits for replaced tasks. A load balancer drains them for 300 s by default.

It is more than the largest `healthy_within`, and less than the tool's attempts last together.
"""

_NO_OVERLAP_PERCENT = 100
"""With this `maximumPercent`, ECS starts a new task only after an old one has stopped."""

_POLL_SECONDS = 0.5
_REQUEST_RESERVE_SECONDS = 7.0
"""Leaves time for one more request, which can take six seconds."""


def wait_until_deployed(
    client: ECSClient,
    request: DeployService,
    definition: str,
    *,
    stale_arns: Collection[str | None],
    since: float,
) -> ServiceTypeDef:
    """Wait until the service's deployment of `definition` is complete, and return the service.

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
    subject = f"the service {request.service!r}"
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
            if is_rollout_complete(service, request, queried_at):
                return service
        elif running_arn and running_arn not in stale_arns:
            # A rollback could remove that deployment, so the next attempt's lookup decides.
            raise StillRollingOut(f"{subject} is also being deployed with {running_arn}")
        elif running_arn not in stale_arns or queried_at > since + get_consistency_delay("ecs"):
            raise Unhealthy(f"{subject} no longer runs {definition}")
        if time_left() < _REQUEST_RESERVE_SECONDS:
            raise StillRollingOut(f"the deployment of {request.service!r} is not complete yet")
        time.sleep(_POLL_SECONDS)


def wait_until_service_deleted(client: ECSClient, cluster: str, service: str) -> None:
    """Wait until a deleted service has drained. Raise `StillRollingOut` if the attempt runs out of time."""
    while describe_service(client, cluster, service) is not None:
        if time_left() < _REQUEST_RESERVE_SECONDS:
            raise StillRollingOut(f"the service {service!r} is being deleted and still has tasks")
        time.sleep(_POLL_SECONDS)


def is_rollout_complete(service: ServiceTypeDef, request: DeployService, now: float) -> bool:
    """Return True if the newest deployment's tasks have replaced all others.

    Replaced tasks that still drain after `MAX_ROLLOUT_SECONDS` are ignored, because they get no new requests.

    Raises:
        Unhealthy: The deployment failed, or its own tasks were not ready in time.
    """
    deployments = service.get("deployments", [])
    states = [deployment.get("rolloutState") for deployment in deployments]
    if "FAILED" in states[:1]:
        raise Unhealthy(f"ECS reports that the deployment failed: {deployments[0].get('rolloutStateReason')}")
    # Behind a Classic Load Balancer there is no rollout state, so use task counts, as boto3's waiter does.
    if states in (["COMPLETED"], [None]) and service.get("runningCount", 0) >= service.get("desiredCount", 0):
        return True
    limit = MAX_ROLLOUT_SECONDS if _is_delayed_by_draining(service) else request.healthy_within
    age = now - get_deployment_start_time(service)
    if age <= limit:
        return False
    replaced = deployments[1:]
    if replaced and not any(map(_is_serving, replaced)) and _has_all_new_tasks(service):
        return True
    raise Unhealthy(
        f"the service {request.service!r} was not healthy after {age:.0f} s; the limit is {limit:g} s"
    )


def get_deployment_start_time(service: ServiceTypeDef) -> float:
    """Return the Unix time at which the newest deployment started, or the current time if ECS omits it."""
    times = [
        deployment["createdAt"].timestamp()
        for deployment in service.get("deployments", [])
        if "createdAt" in deployment
    ]
    return max(times, default=time.time())


def _is_delayed_by_draining(service: ServiceTypeDef) -> bool:
    """Return True if the deployment's time goes to the tasks that it replaces, rather than to its own."""
    deployments = service.get("deployments", [])
    if not deployments or (deployments[0].get("failedTasks") and not _has_all_new_tasks(service)):
        return False
    if replaced := deployments[1:]:
        return not all(map(_is_serving, replaced))
    # Draining has ended. ECS has yet to report a steady state, or had no room for new tasks until now.
    maximum_percent = service.get("deploymentConfiguration", {}).get("maximumPercent")
    return bool(service.get("loadBalancers")) and (
        _has_all_new_tasks(service) or maximum_percent == _NO_OVERLAP_PERCENT
    )


def _has_all_new_tasks(service: ServiceTypeDef) -> bool:
    return service.get("deployments", [])[0].get("runningCount", 0) >= service.get("desiredCount", 0)


def _is_serving(replaced: DeploymentTypeDef) -> bool:
    """Return True if ECS keeps all tasks of an older deployment in service, as it does until new ones are healthy."""
    desired = replaced.get("desiredCount", 0)
    return replaced.get("status") == "ACTIVE" and replaced.get("runningCount", 0) == desired > 0

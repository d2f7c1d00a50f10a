"""ECS as the deployment tool sees it: a service, its deployments, and the task definition that carries a key."""

import time
from collections.abc import Collection, Iterable
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import TYPE_CHECKING

from botocore.exceptions import BotoCoreError, ClientError

from activities._aws import ask_again, code_of, hidden_until, shown_within
from activities._deployment import Unhealthy
from rescind import time_left
from rescind.evidence import NothingHappened, Refused

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import ServiceTypeDef, TagTypeDef, TaskDefinitionTypeDef

    from activities.ecs.service import DeployService
    from rescind import Call

KEY = "rescind:key"
ATTEMPT_SECONDS = 30
_NEWEST = 20
"""Task definitions of a family that are searched for a key; others may register some in the meantime."""
_POLL_SECONDS = 0.5
_MARGIN_SECONDS = 7.0
"""One request, which may take six seconds, is still answered within the attempt."""


class StillRollingOut(Exception):
    """A deployment that is under way when the attempt's time is over; the next attempt goes on watching it."""


def living(client: "ECSClient", cluster: str, service: str) -> "ServiceTypeDef | None":
    """The service with its tags, or None; a deleted one stays in ECS's answers for a while and counts as None."""
    found = client.describe_services(cluster=cluster, services=[service], include=["TAGS"])["services"]
    return found[0] if found and found[0].get("status") != "INACTIVE" else None


def current(client: "ECSClient", cluster: str, service: str) -> "ServiceTypeDef | None":
    """The service if it can be deployed to now, or None if it is to be made.

    Raises:
        NothingHappened: It is being deleted, or another deployment is under way.
        Refused: It is deployed by something other than ECS.
    """
    found = living(client, cluster, service)
    if found is None:
        return None
    shown = f"the service {service!r} of the cluster {cluster!r}"
    if found.get("status") == "DRAINING":
        raise NothingHappened(f"{shown} is being deleted. Nothing was done", retry_after=5)
    if found.get("deploymentController", {"type": "ECS"})["type"] != "ECS":
        raise Refused(f"{shown} is not deployed by ECS itself. Nothing was done")
    if len(found.get("deployments", [])) > 1:
        raise NothingHappened(f"another deployment of {shown} is under way. Nothing was done", retry_after=5)
    return found


def registered(client: "ECSClient", family: str, key: str) -> list[str]:
    """The active task definitions among the newest of the family that carry this key as a tag.

    The list may still have one that was retired a moment ago, which can't be deployed: each is asked for itself.
    """
    pages = client.get_paginator("list_task_definitions").paginate(familyPrefix=family, status="ACTIVE")
    arns = [arn for page in pages for arn in page["taskDefinitionArns"] if family_of(arn) == family]
    newest = islice(sorted(arns, key=lambda arn: int(arn.rpartition(":")[2]), reverse=True), _NEWEST)
    found = {arn: client.describe_task_definition(taskDefinition=arn, include=["TAGS"]) for arn in newest}
    return [
        arn
        for arn, each in found.items()
        if _key_in(each.get("tags", [])) == key and each["taskDefinition"].get("status") == "ACTIVE"
    ]


def key_of_definition(client: "ECSClient", arn: str) -> str | None:
    """The key that a task definition carries, or None."""
    return _key_in(client.describe_task_definition(taskDefinition=arn, include=["TAGS"]).get("tags", []))


def key_of_service(found: "ServiceTypeDef") -> str | None:
    """The key that a service carries, or None."""
    return _key_in(found.get("tags", []))


def _key_in(tags: "Iterable[TagTypeDef]") -> str | None:
    return next((tag.get("value") for tag in tags if tag.get("key") == KEY), None)


def definition_of(client: "ECSClient", arn: str) -> "TaskDefinitionTypeDef | None":
    """The task definition, or None where ECS can't describe one of this name, never or not any more."""
    try:
        return client.describe_task_definition(taskDefinition=arn)["taskDefinition"]
    except ClientError as error:
        if code_of(error) == "ClientException":
            return None
        raise


def is_active(client: "ECSClient", arn: str) -> bool:
    """Whether a task definition can be deployed."""
    found = definition_of(client, arn)
    return found is not None and found.get("status") == "ACTIVE"


def seen(client: "ECSClient", call: "Call[DeployService]", since: datetime | None) -> "ServiceTypeDef | None":
    """The service, asked for again for as long as ECS may show it as it was before this call deployed it.

    Args:
        client: The client.
        call: The call.
        since: When its first attempt was about to deploy; None is long ago.

    Raises:
        NothingHappened: That takes longer than this attempt.
    """
    asked, until = call.request, None
    while True:
        asked_at = datetime.now(UTC)  # an answer tells of then, however late it comes
        found = living(client, asked.cluster, asked.service)
        runs = found.get("taskDefinition") if found else None
        if found and call.key in (key_of_service(found), key_of_definition(client, runs) if runs else None):
            return found
        if since is None or not shown_within("ecs"):
            return found
        until = until or hidden_until("ecs", asked_at, since, timedelta(seconds=ATTEMPT_SECONDS))
        if asked_at >= until:
            return found
        ask_again(f"ECS may show the service {asked.service!r} as it was before it was deployed")


def family_of(arn: str) -> str:
    """The family in a task definition's ARN."""
    return arn.rpartition("/")[2].rpartition(":")[0]


def wait_until_deployed(
    client: "ECSClient",
    asked: "DeployService",
    definition: str,
    *,
    instead: Collection[str | None],
    since: float,
) -> None:
    """Return once the service runs as many tasks of the definition as it should, and no others.

    Args:
        client: The client.
        asked: The request, which says for how long that may take from the moment at which ECS began with it.
        definition: The task definition's ARN.
        instead: What the service may have run before; None is no service. ECS may show that at first.
        since: When ECS was asked to deploy it, in seconds since 1970.

    Raises:
        Unhealthy: The deployment failed, ECS rolled it back, or the limit is over.
        StillRollingOut: The attempt's time is over, the limit is not; or ECS does not answer.
    """
    shown, within = f"the service {asked.service!r}", asked.healthy_within
    while True:
        asked_at = time.time()
        try:
            found = living(client, asked.cluster, asked.service)
        except (BotoCoreError, ClientError) as error:  # which says nothing of the deployment
            raise StillRollingOut(
                f"{shown} is being deployed, and ECS does not say how it is: {error}"
            ) from error
        runs = found.get("taskDefinition") if found else None
        if found and runs == definition:
            if _is_complete(found):
                return
            if (age := asked_at - began(found)) > within:
                raise Unhealthy(f"{shown} was not healthy after {age:.0f} s; the limit is {within:g} s")
        elif runs not in instead or asked_at > since + shown_within("ecs"):
            raise Unhealthy(f"{shown} does not run {definition} any more")
        if time_left() < _MARGIN_SECONDS:
            raise StillRollingOut(f"the deployment of {asked.service!r} is not complete yet")
        time.sleep(_POLL_SECONDS)


def wait_until_gone(client: "ECSClient", cluster: str, service: str) -> None:
    """Return once a deleted service has no tasks any more; raises StillRollingOut at the attempt's end."""
    while living(client, cluster, service) is not None:
        if time_left() < _MARGIN_SECONDS:
            raise StillRollingOut(f"the service {service!r} is being deleted and still has tasks")
        time.sleep(_POLL_SECONDS)


def _is_complete(found: "ServiceTypeDef") -> bool:
    """By the service's one deployment: ECS's answers name others as long as tasks of theirs run."""
    deployments = found.get("deployments", [])
    states = [each.get("rolloutState") for each in deployments]
    if "FAILED" in states[:1]:
        raise Unhealthy(f"ECS says that the deployment failed: {deployments[0].get('rolloutStateReason')}")
    # Behind a Classic Load Balancer a deployment has no state; then its tasks tell, as to the SDK's own waiter.
    return states in (["COMPLETED"], [None]) and found.get("runningCount", 0) >= found.get("desiredCount", 0)


def began(found: "ServiceTypeDef") -> float:
    """When ECS began with the newest deployment, in seconds since 1970; now, where it does not say so."""
    times = [each["createdAt"].timestamp() for each in found.get("deployments", []) if "createdAt" in each]
    return max(times, default=time.time())

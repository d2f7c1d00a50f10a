"""Returns an ECS service to the builds that it ran before a call, and grades the outcome."""

import time
from typing import TYPE_CHECKING

from rescind import Call, Restoration
from rescind.tools._aws import require_enough_time_left
from rescind.tools._deployment import DeploymentBeforeImage
from rescind.tools.ecs._images import get_tagged_images, read_running_digests
from rescind.tools.ecs._models import DeployService
from rescind.tools.ecs._read import (
    KEY_TAG,
    RESTORED_BY_TAG,
    CallProgress,
    get_service_call_key,
    get_task_definition,
    list_definitions_by_tag,
    parse_family_from_arn,
)
from rescind.tools.ecs._rollout import wait_until_deployed, wait_until_service_deleted
from rescind.tools.ecs._write import get_main_container_name, register_pinned_copy, update_service

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import ServiceTypeDef


def roll_back_service(
    client: ECSClient, call: Call[DeployService], progress: CallProgress, before: DeploymentBeforeImage
) -> ServiceTypeDef | None:
    """Redeploy the previous builds, or delete the service if the call created it, then deregister its definitions.

    Returns:
        The service, if it was redeployed.

    Raises:
        StillRollingOut: The rollback is still in progress. Retryable.
    """
    request = call.request
    service = progress.service
    restored = None
    if before.previous and (progress.runs_own or progress.runs_previous):
        restored = _redeploy_previous(client, call, progress, before.previous, before.images or {})
    elif service and get_service_call_key(service) == call.key:
        if service.get("status") == "ACTIVE":
            require_enough_time_left()
            client.delete_service(cluster=request.cluster, service=request.service, force=True)
        wait_until_service_deleted(client, request.cluster, request.service)
    deregister_definitions(client, call, *progress.own_arns)
    return restored


def deregister_definitions(client: ECSClient, call: Call[DeployService], *known_arns: str | None) -> None:
    """Deregister the call's task definitions, including known ones that a stale listing omits."""
    listed = list_definitions_by_tag(client, call.request.service, KEY_TAG, call.key)
    for arn in {*listed, *filter(None, known_arns)}:
        require_enough_time_left()
        client.deregister_task_definition(taskDefinition=arn)


def compare_with_before_image(
    client: ECSClient, request: DeployService, service: ServiceTypeDef, before: DeploymentBeforeImage
) -> Restoration | None:
    """Return the grade of a rolled back service, or None if it demonstrably runs only the previous builds."""
    subject = f"the service {request.service!r}"
    if len(service.get("deployments", [])) > 1:
        return Restoration.unverified(f"{subject} was rolled back, but replaced tasks have not stopped yet")
    definition = get_task_definition(client, service.get("taskDefinition", ""))
    tags = ", ".join(get_tagged_images(definition).values())
    if not tags or before.images == {}:
        return None
    running = read_running_digests(client, request, definition) if before.images else None
    if not running:
        return Restoration.unverified(
            f"{subject} runs its previous revision, but the builds behind {tags} could not be compared with those "
            "that ran before this step. Check that the tags have not moved"
        )
    if running != before.images:
        return Restoration.residue(f"{subject} runs its previous revision, but with other builds of {tags}")
    return None


def _redeploy_previous(
    client: ECSClient,
    call: Call[DeployService],
    progress: CallProgress,
    previous: str,
    digests: dict[str, str],
) -> ServiceTypeDef:
    """Deploy the previous revision or, if its tags have moved, a copy that names the previous builds by digest."""
    request = call.request

    def deploy(arn: str) -> ServiceTypeDef:
        # Update even if ECS already reports this revision, because that read may predate the step.
        update_service(client, request, arn)
        stale_arns = {*progress.own_arns, previous}
        return wait_until_deployed(client, request, arn, stale_arns=stale_arns, since=time.time())

    if not digests:
        return deploy(previous)
    if progress.runs_previous and progress.running_arn != previous:
        return deploy(progress.running_arn)
    for copy in list_definitions_by_tag(client, parse_family_from_arn(previous), RESTORED_BY_TAG, call.key):
        return deploy(copy)
    if not (progress.runs_own and _has_deployed_moved_tag(client, request, progress, previous, digests)):
        service = deploy(previous)
        running = read_running_digests(client, request, get_task_definition(client, previous))
        if not running or running == digests:
            return service
    return deploy(register_pinned_copy(client, previous, digests, call.key))


def _has_deployed_moved_tag(
    client: ECSClient,
    request: DeployService,
    progress: CallProgress,
    previous: str,
    digests: dict[str, str],
) -> bool:
    """Return True if the previous revision may resolve to a build that the call deployed, which may not start."""
    old = get_task_definition(client, previous)
    new = get_task_definition(client, progress.running_arn)
    shared = dict(get_tagged_images(old).items() & get_tagged_images(new).items())
    if not shared:
        return False
    if running := read_running_digests(client, request, new):
        return any(running[name] != digests.get(name) for name in shared)
    return get_main_container_name(request.service, old) in shared

"""Tool that deploys a service as a Docker container."""

import hashlib
from datetime import timedelta
from typing import Annotated, Any

import docker
from docker.models.containers import Container
from pydantic import Field
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
    time_left,
)
from rescind.evidence import Unproven
from rescind.evidence.docker import proves
from rescind.tools._deployment import DeploymentBeforeImage, Unhealthy, roll_back_failed_deployment
from rescind.tools.docker._engine import (
    KEY_LABEL,
    REVISION_LABEL,
    SERVICE_LABEL,
    connect_to_docker,
    get_container,
    get_container_id,
    get_container_images,
    get_container_name,
    get_image_id,
    get_label,
    get_replaceable_container,
    has_nothing_to_restart,
    identify_engine,
    list_active_containers,
    list_remaining_volumes,
    require_deployment_unchanged,
    require_no_mounts,
    require_settings_kept,
    wait_until_healthy,
    was_started_after,
)

RESTART: Any = {"Name": "unless-stopped"}  # the SDK stubs list only two of the four restart policies
_STOP_TIMEOUT_SECONDS = 5
_CLEANUP_RESERVE_SECONDS = 12.0
"""Time reserved after the health wait for stopping one container and removing another."""


class DeployContainer(Request):
    """Run a service from a local image. No ports are published, as they would clash with the previous revision.

    The worker needs a Docker engine. If `ecs.deploy` is offered too, use that unless the goal names this engine.

    Attributes:
        service: Service name. At most one revision stays running.
        image: An image already on the engine. It is never pulled.
        command: Command to run. None uses the image's default.
        environment: Environment variables. Do not include secrets, because requests are stored.
        network: A Docker network name, `host` or `none`.
        healthy_within: Seconds allowed for the new revision to become healthy.
        stays_up: Seconds that an image without a HEALTHCHECK must run to count as healthy.
    """

    service: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9_.-]{0,60}$", examples=["shop"])]
    image: str = Field(min_length=1)
    command: list[str] | None = None
    environment: dict[str, str] = Field(default_factory=dict)
    network: str = "bridge"
    healthy_within: float = Field(default=15.0, gt=0, le=20)
    stays_up: float = Field(default=2.0, ge=0, le=10)


class DeployedContainer(Result):
    """The deployed container and the ID of the container it replaced."""

    id: str
    name: str
    previous: str | None


@activity.defn(no_thread_cancel_exception=True)
def deploy_container(call: Call[DeployContainer]) -> DeployedContainer:
    """Start the new revision, wait until it is healthy, then stop the previous one. Roll back on failure."""
    request = call.request
    with connect_to_docker() as client:
        revision = _hash_container_config(client, request)
        match _look_up_deployment(client, call, remembered(DeploymentBeforeImage)):
            case Applied(partial=False, result=completed):
                return completed
            case Applied(result=unfinished):
                _roll_back_container(client, call, unfinished.previous)
            case Unknown(why=why):
                raise Unproven(why)
            case Absent():
                pass
        previous = get_replaceable_container(client, request.service)
        if previous and get_label(previous, REVISION_LABEL) == revision and previous.status == "running":
            return DeployedContainer(
                id=get_container_id(previous), name=get_container_name(previous), previous=None, changed=False
            )
        image = DeploymentBeforeImage(previous=None)
        if previous:
            require_no_mounts(previous, request.service)
            image = DeploymentBeforeImage(
                previous=get_container_id(previous), images=get_container_images(previous)
            )
        return _replace_container(client, call, remember_blocking(image), revision)


@activity.defn(no_thread_cancel_exception=True)
def restore_container(receipt: Receipt[DeployContainer, DeployedContainer]) -> Restoration:
    """Restart the previous revision and remove the new one, unless the service has been redeployed."""
    call = receipt.call
    result = receipt.result
    if not result.changed:
        return Restoration.nothing("the service was already running the requested revision")
    with connect_to_docker() as client:
        deployed = get_container(client, _build_container_name(call))
        if deployed is not None:
            require_deployment_unchanged(client, call.request.service, deployed, result.id, result.previous)
        elif has_nothing_to_restart(client, call.request.service, result.id, result.previous):
            return Restoration.nothing("the container no longer exists, and there is nothing to restart")
        restarted = _roll_back_container(client, call, result.previous)
        if difference := _describe_difference(client, receipt, deployed):
            return Restoration.residue(difference)
    if deployed is None and not restarted:
        return Restoration.nothing("the container no longer exists, and the previous one is running")
    if result.previous is None:
        return Restoration.exact()
    return Restoration.equivalent("the previous container was restarted with its files intact")


@activity.defn(no_thread_cancel_exception=True)
def find_container(call: Call[DeployContainer]) -> Applied[DeployedContainer] | Absent | Unknown:
    """Look up the deployment by the call key in the container name."""
    before = remembered(DeploymentBeforeImage)
    with connect_to_docker() as client:
        if get_container(client, _build_container_name(call)) is None and before and before.previous:
            previous = get_container(client, before.previous)
            if previous is None or previous.status != "running":
                return Unknown(why="neither the new container nor the previous one is running")
        return _look_up_deployment(client, call, before)


DEPLOY_CONTAINER = Tool(
    name="container.deploy",
    description=(
        "Replace a service's container with a new image or configuration once the new container is healthy. The undo "
        "restarts the previous container and removes the new one."
    ),
    forward=deploy_container,
    compensate=restore_container,
    lookup=find_container,
    is_reversible=True,
    system=identify_engine,
    acts_on=("container/{service}",),
    detect_conflicts=True,
    allow_repeats=True,
    risk=Risk.MEDIUM,
    timeout=timedelta(seconds=35),
    undo_timeout=timedelta(seconds=35),
    max_provider_delay=timedelta(seconds=_STOP_TIMEOUT_SECONDS + 1),
    classify_error=proves,
)


def _replace_container(
    client: docker.DockerClient, call: Call[DeployContainer], before: DeploymentBeforeImage, revision: str
) -> DeployedContainer:
    request = call.request
    try:
        deployed = client.containers.create(
            request.image,
            request.command,
            name=_build_container_name(call),
            environment=request.environment,
            labels={SERVICE_LABEL: request.service, REVISION_LABEL: revision, KEY_LABEL: call.key},
            network_mode=request.network,
            restart_policy=RESTART,
            use_config_proxy=False,
        )
        if before.previous:
            require_settings_kept(client, before.previous, deployed, request.service)
        deployed.start()
        _wait_for_healthy_container(deployed, request)
        if before.previous:
            _stop_previous_container(client, before.previous)
    except Exception as error:
        subject = f"the deployment of {request.service!r} from {request.image!r}"
        restored_message = "The new container was removed and the previous state was restored"
        raise roll_back_failed_deployment(
            subject,
            error,
            proves,
            lambda: _roll_back_container(client, call, before.previous),
            restored_message=restored_message,
        ) from error
    return DeployedContainer(
        id=get_container_id(deployed), name=_build_container_name(call), previous=before.previous
    )


def _look_up_deployment(
    client: docker.DockerClient, call: Call[DeployContainer], before: DeploymentBeforeImage | None
) -> Applied[DeployedContainer] | Absent | Unknown:
    """Find the call's container. It is a partial effect until it is healthy and the only one of its service."""
    service = call.request.service
    deployed = get_container(client, _build_container_name(call))
    if deployed is None:
        return Absent()
    result = DeployedContainer(
        id=get_container_id(deployed),
        name=_build_container_name(call),
        previous=before.previous if before else None,
    )
    why = None
    try:
        _wait_for_healthy_container(deployed, call.request)
    except Unhealthy as error:
        why = str(error)
    for active in list_active_containers(client, service):
        if get_container_id(active) == result.previous:
            why = why or f"the previous container of {service!r} is still running"
        elif get_container_id(active) != result.id:
            return Unknown(why=f"{service!r} has been redeployed and now runs {get_container_name(active)}")
    return Applied[DeployedContainer](result=result, partial=why is not None, why=why)


def _describe_difference(
    client: docker.DockerClient,
    receipt: Receipt[DeployContainer, DeployedContainer],
    removed: Container | None,
) -> str | None:
    """Describe how the service differs from its state before the step, if it does."""
    before = receipt.before_as(DeploymentBeforeImage)
    if removed and (volumes := list_remaining_volumes(client, removed)):
        return f"the container was removed, but its volumes are in use or could not be deleted: {', '.join(volumes)}"
    if receipt.result.previous is None:
        return None
    previous = client.containers.get(receipt.result.previous)
    if previous.status != "running":
        return f"the new container was removed, but the previous one is {previous.status}"
    if before and before.images not in (None, get_container_images(previous)):
        return "the previous container was restarted, but with another image"
    return None


def _roll_back_container(
    client: docker.DockerClient, call: Call[DeployContainer], previous: str | None
) -> bool:
    """Start the previous container and remove the call's container. Return True if a restart was needed."""
    restarted = False
    deployed = get_container(client, _build_container_name(call))
    if previous:
        previous_container = client.containers.get(previous)
        if restarted := previous_container.status != "running":
            previous_container.start()
        # An earlier attempt may have started it without seeing it become healthy.
        if restarted or (deployed and was_started_after(previous_container, deployed)):
            _wait_for_healthy_container(previous_container, call.request)
    if deployed is not None and get_label(deployed, KEY_LABEL) == call.key:
        deployed.remove(force=True, v=True)
    return restarted


def _hash_container_config(client: docker.DockerClient, request: DeployContainer) -> str:
    parts = (
        get_image_id(client, request.image),
        request.command,
        sorted(request.environment.items()),
        request.network,
    )
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:32]


def _wait_for_healthy_container(instance: Container, request: DeployContainer) -> None:
    within = min(request.healthy_within, max(0.5, time_left() - _CLEANUP_RESERVE_SECONDS))
    wait_until_healthy(instance, within=within, stays_up=request.stays_up)


def _stop_previous_container(client: docker.DockerClient, previous: str) -> None:
    if time_left() < _STOP_TIMEOUT_SECONDS:
        raise Unhealthy(
            "the new container became healthy too late to stop the previous one before the timeout"
        )
    client.containers.get(previous).stop(timeout=_STOP_TIMEOUT_SECONDS)


def _build_container_name(call: Call[DeployContainer]) -> str:
    """Include the call key in the name. Docker rejects duplicate names, so a call cannot be applied twice."""
    return f"{call.request.service}-{call.key}"

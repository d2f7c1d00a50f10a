"""Docker Engine helpers. Labels identify the containers that are revisions of a service."""

import os
import socket
import time
from collections.abc import Generator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, cast

import docker
from docker.errors import APIError, DockerException, ImageNotFound, NotFound
from docker.models.containers import Container

from rescind import time_left
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.tools._deployment import Unhealthy
from rescind.tools._settings import settings
from rescind.tools._system_names import format_address
from rescind.tools.docker._lost_settings import find_lost_settings

SERVICE_LABEL = "rescind.service"
REVISION_LABEL = "rescind.revision"
KEY_LABEL = "rescind.key"

_REQUEST_TIMEOUT_SECONDS = 10.0
_POLL_SECONDS = 0.2
_ACTIVE_STATUSES = ("running", "restarting", "paused")

_UNAVAILABLE_OPERATION_STATUSES = (403, 404, 501)
"""A proxy in front of the engine's socket may allow only the operations on containers and images."""

_NO_HEALTH_CHECK_STATUSES = (None, "", "none")
"""Podman before 5.0 reports an empty status for a container without a health check."""


@contextmanager
def connect_to_docker() -> Generator[docker.DockerClient]:
    """Yield a client for the configured engine.

    Raises:
        NothingHappened: The engine's socket is unreachable.
    """
    client = _create_client(max(1, int(min(_REQUEST_TIMEOUT_SECONDS, time_left()))))
    try:
        yield client
    finally:
        client.close()


def _create_client(timeout: int) -> docker.DockerClient:
    config = settings()
    if "docker_host" in config.model_fields_set:
        _require_socket_reachable(config.docker_host, "RESCIND_DOCKER_HOST")
        return docker.DockerClient(base_url=config.docker_host, timeout=timeout)
    _require_socket_reachable(os.environ.get("DOCKER_HOST", ""), "DOCKER_HOST")
    try:
        return docker.from_env(timeout=timeout)
    except DockerException as error:
        raise NothingHappened(
            f"cannot connect to a Docker engine: {error}. Nothing was changed. Start Docker or set DOCKER_HOST"
        ) from error


def _require_socket_reachable(host: str, variable: str) -> None:
    """Fail early with a clear message, because the SDK client leaks a socket if it cannot connect."""
    if not host.startswith("unix://"):
        return
    path = "/" + host.removeprefix("unix://").lstrip("/")  # the SDK also accepts two slashes
    with socket.socket(socket.AF_UNIX) as probe:
        if error := probe.connect_ex(path):
            raise NothingHappened(
                f"cannot connect to a Docker engine at {host}: {os.strerror(error)}. Nothing was changed. Start Docker "
                f"or set {variable}"
            )


def identify_engine(_: object) -> str:
    """Name the configured engine by its ID, which is the same at each of its addresses.

    The name is not cached, because another engine can take over an address.
    """
    with connect_to_docker() as client:
        try:
            first = client.info()
            second = client.info()
        except APIError as error:
            if error.status_code not in _UNAVAILABLE_OPERATION_STATUSES:
                raise
            return f"the Docker engine at {_get_engine_address()}"
    if first.get("ID") and first["ID"] == second.get("ID"):
        return f"the Docker engine {first['ID']}"
    # Podman makes up a new ID for each request.
    return f"the Docker engine on {first.get('Name')} with its data in {first.get('DockerRootDir')}"


def _get_engine_address() -> str:
    config = settings()
    is_overridden = "docker_host" in config.model_fields_set
    address = config.docker_host if is_overridden else os.environ.get("DOCKER_HOST") or config.docker_host
    return format_address(address)


def list_active_containers(client: docker.DockerClient, service: str) -> list[Container]:
    """Return the service's running, restarting and paused containers."""
    containers: list[Container] = client.containers.list(
        filters={"label": f"{SERVICE_LABEL}={service}"}, all=True
    )
    return [candidate for candidate in containers if candidate.status in _ACTIVE_STATUSES]


def get_container(client: docker.DockerClient, name_or_id: str) -> Container | None:
    """Return the container in any state, or None if it does not exist."""
    try:
        instance: Container = client.containers.get(name_or_id)
    except NotFound:
        return None
    return instance


def get_label(instance: Container, name: str) -> str | None:
    """Return the label's value, or None."""
    labels: dict[str, str] = instance.labels
    return labels.get(name)


def get_container_name(instance: Container) -> str:
    """Return the container's name."""
    return str(instance.name)


def get_container_id(instance: Container) -> str:
    """Return the container's full ID."""
    return str(instance.id)


def get_container_images(instance: Container) -> dict[str, str]:
    """Return the ID of the container's image, keyed by the container's ID, which survives renaming."""
    return {get_container_id(instance): str(instance.attrs.get("Image", ""))}


def get_mounts(instance: Container) -> list[dict[str, Any]]:
    """Return the container's mounts. Unlike `HostConfig`, they include the volumes that its image declares."""
    return instance.attrs.get("Mounts") or []


def require_no_mounts(instance: Container, service: str) -> None:
    """Raise `Refused` if the container has mounts, whose data a new revision would not see."""
    if paths := sorted(str(mount.get("Destination")) for mount in get_mounts(instance)):
        raise Refused(
            f"the container {get_container_name(instance)!r} of {service!r} has volumes at {', '.join(paths)}, and "
            "its replacement would start without their data. Nothing was changed. Deploy it manually"
        )


def list_remaining_volumes(client: docker.DockerClient, removed: Container) -> list[str]:
    """Return the volumes that outlived the container. The engine keeps one that is in use or cannot be deleted."""
    names = [str(mount["Name"]) for mount in get_mounts(removed) if mount.get("Type") == "volume"]
    try:
        existing = {volume.name for volume in client.volumes.list()} if names else set[str]()
        return [name for name in names if name in existing]
    except APIError as error:
        if error.status_code not in _UNAVAILABLE_OPERATION_STATUSES:
            raise
    users = cast("list[dict[str, Any]]", client.api.containers(all=True))
    used = {mount.get("Name") for user in users for mount in cast("list[Any]", user.get("Mounts") or [])}
    return [name for name in names if name in used]


def get_image_id(client: docker.DockerClient, image: str) -> str:
    """Return the ID of a local image. Raise `Refused` if the engine does not have the image."""
    try:
        return str(client.images.get(image).id)
    except ImageNotFound:
        raise Refused(
            f"the Docker engine has no image {image!r}, and this tool does not pull images. Nothing was changed. Pull "
            "or load the image first"
        ) from None


def get_replaceable_container(client: docker.DockerClient, service: str) -> Container | None:
    """Return the service's running container, if any. Raise `Refused` if it cannot be replaced safely."""
    active = list_active_containers(client, service)
    if len(active) > 1:
        raise Refused(
            f"more than one container is running for {service!r}: {', '.join(map(get_container_name, active))}"
        )
    if not active:
        return None
    if active[0].status != "running":
        raise Refused(
            f"the container {get_container_name(active[0])!r} of {service!r} is {active[0].status}, not running"
        )
    if active[0].attrs["HostConfig"]["AutoRemove"]:
        raise Refused(
            f"the container {get_container_name(active[0])!r} of {service!r} is removed when it stops (--rm), so it "
            "could not be restored"
        )
    return active[0]


def require_settings_kept(
    client: docker.DockerClient, previous: str, created: Container, service: str
) -> None:
    """Raise `Refused` if a container that is not started yet lacks a setting of the one that it is to replace."""
    old = client.containers.get(previous)
    image = client.images.get(old.attrs["Image"])
    if lost := find_lost_settings(old.attrs, image.attrs, created.attrs):
        raise Refused(
            f"the container {get_container_name(old)!r} of {service!r} has settings that its replacement would lose "
            f"({', '.join(lost)}), so deploy it manually"
        )


def require_deployment_unchanged(
    client: docker.DockerClient, service: str, deployed: Container, deployed_id: str, previous: str | None
) -> None:
    """Raise `Conflict` if the step's container was replaced or superseded, or its predecessor was removed.

    Args:
        client: The Docker client.
        service: The service name.
        deployed: The container that now has the step's container name.
        deployed_id: ID of the container that the step created.
        previous: ID of the container that ran before the step, if any.
    """
    if get_container_id(deployed) != deployed_id:
        raise Conflict(
            f"the container {deployed.name!r} is not the one that this step deployed. Nothing was changed"
        )
    if others := [
        get_container_name(candidate)
        for candidate in list_active_containers(client, service)
        if get_container_id(candidate) not in (deployed_id, previous)
    ]:
        raise Conflict(
            f"{service!r} has been redeployed and now runs {', '.join(others)}. Nothing was changed"
        )
    if previous and get_container(client, previous) is None:
        raise Conflict(
            f"the previous container of {service!r} has been removed and cannot be restored. The new one is still "
            "running. Deploy the correct revision, then resolve this step manually"
        )


def has_nothing_to_restart(
    client: docker.DockerClient, service: str, deployed_id: str, previous: str | None
) -> bool:
    """Return True if there is no previous container to restart, or another container has taken over.

    Call this only if no container has the step's container name.

    Raises:
        Conflict: The step's container was renamed, or no container is left to run the service.
    """
    if renamed := get_container(client, deployed_id):
        raise Conflict(
            f"the container of {service!r} has been renamed to {get_container_name(renamed)!r}. Nothing was changed"
        )
    if previous is None or any(
        get_container_id(candidate) != previous for candidate in list_active_containers(client, service)
    ):
        return True
    if get_container(client, previous) is None:
        raise Conflict(
            f"both the new and the previous container of {service!r} have been removed, so the service is not "
            "running. Deploy the correct revision, then resolve this step manually"
        )
    return False


def was_started_after(instance: Container, other: Container) -> bool:
    """Return True if the container was started on request, and not by its restart policy, after `other` was created."""
    started_at = datetime.fromisoformat(instance.attrs["State"]["StartedAt"])
    return not instance.attrs["RestartCount"] and started_at > datetime.fromisoformat(other.attrs["Created"])


def wait_until_healthy(instance: Container, *, within: float, stays_up: float) -> None:
    """Wait until the health check passes or, without one, the container has run for `stays_up` seconds.

    Raises:
        Unhealthy: The container exited, restarted, failed its health check or was not ready in `within` seconds.
    """
    deadline = time.monotonic() + within
    while True:
        is_last_poll = time.monotonic() > deadline  # checked first, because the response may be slow
        if _is_healthy(instance, stays_up):
            return
        if is_last_poll:
            raise Unhealthy(f"the container was not healthy within {within:g} s{_format_log_tail(instance)}")
        time.sleep(_POLL_SECONDS)


def _is_healthy(instance: Container, stays_up: float) -> bool:
    queried_at = datetime.now(UTC)
    instance.reload()
    state: dict[str, Any] = instance.attrs["State"]
    if not state["Running"] or instance.attrs["RestartCount"]:
        raise Unhealthy(
            f"the container stopped with exit code {_get_last_exit_code(instance)}{_format_log_tail(instance)}"
        )
    health: dict[str, Any] = state.get("Health") or {}
    if health.get("Status") not in _NO_HEALTH_CHECK_STATUSES:
        if health["Status"] == "unhealthy":
            raise Unhealthy(f"the container's health check failed{_format_log_tail(instance)}")
        return bool(health["Status"] == "healthy")
    uptime = queried_at - _parse_docker_timestamp(state["StartedAt"])
    return uptime.total_seconds() - 1 >= stays_up  # allow for the truncated fraction of a second


def _get_last_exit_code(instance: Container) -> int:
    """Return the last exit code. After a restart it is available only from the engine's events."""
    state: dict[str, Any] = instance.attrs["State"]
    if state["ExitCode"] or not state["Running"]:
        return int(state["ExitCode"])
    client: Any = instance.client
    created_at, restarted_at = (
        int(_parse_docker_timestamp(timestamp).timestamp())
        for timestamp in (instance.attrs["Created"], state["StartedAt"])
    )
    filters = {"container": instance.id, "event": "die"}
    events = list(client.api.events(since=created_at, until=restarted_at + 1, filters=filters, decode=True))
    return int(events[-1]["Actor"]["Attributes"]["exitCode"]) if events else 0


def _parse_docker_timestamp(timestamp: str) -> datetime:
    """Parse a Docker timestamp, dropping the nanoseconds."""
    return datetime.strptime(timestamp[:19], "%Y-%m-%dT%H:%M:%S").replace(tzinfo=UTC)


def _format_log_tail(instance: Container) -> str:
    """Return the last log lines as an error message suffix, or an empty string if there is no log."""
    try:
        output = instance.logs(tail=5).decode(errors="replace").strip()
    except APIError:
        return ""
    return f"; last output: {output[-300:]}" if output else ""

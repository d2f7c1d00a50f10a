"""Docker: the step that deploys a container, implemented in `rescind/tools/docker/service.py`."""

from activities._ready_made import use_tool
from rescind.tools import docker
from rescind.tools.docker.service import DeployContainer, deploy_container, find_container, restore_container

__all__ = ["DEPLOY_CONTAINER", "DeployContainer"]

DEPLOY_CONTAINER = use_tool(
    docker.DEPLOY_CONTAINER,
    forward=deploy_container,  # starts the new container, and stops the previous one once it is healthy
    compensate=restore_container,  # restarts the previous container and removes the new one
    lookup=find_container,  # finds the idempotency key in the container's name
)

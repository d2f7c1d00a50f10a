"""Amazon ECS: the step that deploys a service, implemented in `rescind/tools/ecs/service.py`."""

from activities._ready_made import use_tool
from rescind.tools import ecs
from rescind.tools.ecs import DeployService, deploy_service, find_service, restore_service

__all__ = ["DEPLOY_SERVICE", "DeployService"]

DEPLOY_SERVICE = use_tool(
    ecs.DEPLOY_SERVICE,
    forward=deploy_service,  # registers a revision, deploys it and waits until it is healthy
    compensate=restore_service,  # redeploys the previous revision, or deletes a new service
    lookup=find_service,  # finds the task definition tagged with the idempotency key
)

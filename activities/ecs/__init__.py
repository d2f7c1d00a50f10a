"""Amazon ECS deployment tool."""

from activities.ecs._models import DeployService
from activities.ecs._read import StillRollingOut
from activities.ecs.service import (
    DEPLOY_SERVICE,
    DeployedService,
    deploy_service,
    find_service,
    restore_service,
)

__all__ = [
    "DEPLOY_SERVICE",
    "DeployService",
    "DeployedService",
    "StillRollingOut",
    "deploy_service",
    "find_service",
    "restore_service",
]

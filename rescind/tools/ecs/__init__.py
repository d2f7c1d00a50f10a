"""Amazon ECS deployment tool."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.ecs._models import DeployService
    from rescind.tools.ecs._read import StillRollingOut
    from rescind.tools.ecs.service import (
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

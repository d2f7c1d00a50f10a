"""Docker container deployment tool."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.docker.service import (
        DEPLOY_CONTAINER,
        RESTART,
        DeployContainer,
        DeployedContainer,
        deploy_container,
        find_container,
        restore_container,
    )

__all__ = [
    "DEPLOY_CONTAINER",
    "RESTART",
    "DeployContainer",
    "DeployedContainer",
    "deploy_container",
    "find_container",
    "restore_container",
]

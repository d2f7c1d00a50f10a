"""Docker container deployment tool."""

from activities.container.service import (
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

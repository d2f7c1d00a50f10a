"""Docker container deployment tool.

A step's system is the engine's ID. For Podman it is the host name and data directory, and if a proxy blocks `/info`,
the engine's address.

`container.deploy` does not replace a container that has a setting which the new one would lack, such as a port, a
resource limit, a label or a second network. Nor does it replace one with volumes, including those that its image
declares. The undo restarts the previous container itself, so a moved tag does not affect it.
"""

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

"""Docker: the step that deploys a container, implemented in `rescind/tools/docker/service.py`.

- Activity: `deploy_container` starts the new container, and stops the previous one once it is healthy.
- Compensation: `restore_container` restarts the previous container and removes the new one.
- Lookup: `find_container` finds the idempotency key in the container's name.
"""

from rescind.tools.docker import (
    DEPLOY_CONTAINER,
    DeployContainer,
    deploy_container,
    find_container,
    restore_container,
)

__all__ = ["DEPLOY_CONTAINER", "DeployContainer", "deploy_container", "find_container", "restore_container"]

"""Amazon ECS: the step that deploys a service, implemented in `rescind/tools/ecs/service.py`.

- Activity: `deploy_service` registers a revision, deploys it and waits until it is healthy.
- Compensation: `restore_service` redeploys the previous revision, or deletes a new service.
- Lookup: `find_service` finds the task definition tagged with the idempotency key.
"""

from rescind.tools.ecs import DEPLOY_SERVICE, DeployService, deploy_service, find_service, restore_service

__all__ = ["DEPLOY_SERVICE", "DeployService", "deploy_service", "find_service", "restore_service"]

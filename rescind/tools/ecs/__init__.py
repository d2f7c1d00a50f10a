"""Amazon ECS deployment tool.

`ecs.deploy` keeps a service's ports, secrets, logging and roles. It rejects a service whose revision is deregistered,
because the undo could not redeploy it. A step's system is the endpoint, region and account.

The worker's RESCIND_ECS_SUBNETS, RESCIND_ECS_SECURITY_GROUPS and RESCIND_ECS_EXECUTION_ROLE supply what the request for
a new Fargate service omits. With `RESCIND_ECS_SUBNETS=subnet-0a1,subnet-0b2`, a workflow or a model names only the
cluster, the service and the image. A request with its own subnets does not get the worker's security groups, which may
belong to another VPC. An existing service keeps its settings. The tasks have no public IP address, so their subnets
need a NAT gateway or VPC endpoints to pull the image.

`healthy_within` limits how long the new tasks may take to become healthy. While a load balancer drains the old tasks,
the step waits for up to twelve minutes from the start of the deployment. A rollback has the same limits. The
tool refuses a service whose deployment strategy is not `ROLLING`, or whose bake time exceeds `healthy_within`.

ECS resolves an image tag again for each deployment, so the tool records the digests of the running tasks. If a tag has
moved, the undo deploys a copy of the previous revision that names those digests. If the tool cannot read the digests,
the undo is `unverified`, and deploying the tag that already runs needs approval.

`RegisterTaskDefinition` has no idempotency key, so a paused worker can leave an unused revision.

The tool needs the IAM permissions `ecs:RegisterTaskDefinition`, `DeregisterTaskDefinition`, `DescribeTaskDefinition`,
`ListTaskDefinitions`, `TagResource`, `CreateService`, `UpdateService`, `DeleteService`, `DescribeServices`, `ListTasks`
and `DescribeTasks`, and `iam:PassRole` for the task's own roles.

Keep a service's old images in the registry, because the undo redeploys them by digest.
"""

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

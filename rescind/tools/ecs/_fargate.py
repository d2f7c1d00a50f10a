"""The worker's defaults for a new Fargate service: the network and the role that only an operator knows.

They are recorded in the before-image and never in the request. ECS accepts a repeated `CreateService` only with the
same parameters, so a retry must send what the first attempt sent, whatever its own worker's settings say.
"""

import re

from botocore.exceptions import ClientError
from pydantic import BaseModel, ConfigDict

from rescind.tools._deployment import DeploymentBeforeImage
from rescind.tools._settings import settings
from rescind.tools.ecs._models import DeployService

_NETWORK_ERROR_PATTERN = re.compile(r"subnet|network configuration", re.IGNORECASE)


class FargateDefaults(BaseModel):
    """The worker's settings at the time of a call's first attempt."""

    model_config = ConfigDict(frozen=True)

    subnets: list[str]
    security_groups: list[str]
    execution_role: str | None


class ServiceBeforeImage(DeploymentBeforeImage):
    """The state of an ECS service before a deployment.

    Attributes:
        defaults: None unless the call creates a Fargate service, or if they were not recorded.
    """

    defaults: FargateDefaults | None = None


def read_defaults(request: DeployService) -> FargateDefaults | None:
    """Return this worker's defaults for a new service, or None if it does not run on Fargate."""
    if request.launch_type != "FARGATE":
        return None
    configured = settings()
    return FargateDefaults(
        subnets=_split_ids(configured.ecs_subnets),
        security_groups=_split_ids(configured.ecs_security_groups),
        execution_role=configured.ecs_execution_role,
    )


def _split_ids(text: str) -> list[str]:
    return text.replace(",", " ").split()


def apply_defaults(request: DeployService, defaults: FargateDefaults | None) -> DeployService:
    """Return a copy of the request in which the defaults fill what it omits."""
    if defaults is None:
        return request
    filled: dict[str, object] = {"execution_role": request.execution_role or defaults.execution_role}
    # A security group belongs to one VPC, and the request's own subnets may be in another.
    if not request.subnets:
        filled["subnets"] = defaults.subnets
        filled["security_groups"] = request.security_groups or defaults.security_groups
    return request.model_copy(update=filled)


def needs_subnets_setting(request: DeployService, error: Exception) -> bool:
    """Return True if ECS rejected the network of a new Fargate service whose request left it to the worker."""
    if request.launch_type != "FARGATE" or request.subnets:
        return False
    if not isinstance(error, ClientError) or error.operation_name != "CreateService":
        return False
    return _NETWORK_ERROR_PATTERN.search(str(error)) is not None

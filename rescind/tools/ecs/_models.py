"""The request model, shared by the tool and its helper modules."""

from typing import Annotated, Literal

from pydantic import Field

from rescind import Request


class DeployService(Request):
    """Deploy an image as an ECS service. An existing service keeps all settings not specified here.

    Prefer this to `container.deploy`, unless the goal names Docker as the place to run the service.

    Attributes:
        cluster: An existing cluster. Use `default`, AWS's default cluster, unless another is named.
        service: Name of the service and of its task definition family.
        image: Container image.
        command: Command to run. If empty, the current command or the image's default is used.
        environment: Variables merged into the existing ones. Do not include secrets, because requests are stored.
        cpu: CPU units per task. Defaults to the current value, or 256.
        memory: MiB per task. Defaults to the current value, or 512.
        tasks: Desired task count for a new service.
        launch_type: Launch type for a new service.
        subnets: Subnet IDs for a new service. Omit them unless the goal names some: the worker's settings supply them.
        security_groups: Security group IDs for a new service. Omit them unless the goal names some.
        execution_role: ARN of the role that pulls the image. Omit it unless the goal names one: the worker's settings
            supply it.
        healthy_within: Seconds allowed for the new tasks to become healthy. Draining the old ones may take longer.
    """

    cluster: str = Field(min_length=1)
    service: Annotated[str, Field(pattern=r"^[A-Za-z0-9_-]{1,200}$", examples=["shop"])]
    image: str = Field(min_length=1)
    command: list[str] = Field(default_factory=list)
    environment: dict[str, str] = Field(default_factory=dict)
    cpu: int | None = Field(default=None, gt=0)
    memory: int | None = Field(default=None, gt=0)
    tasks: int = Field(default=1, gt=0)
    launch_type: Literal["FARGATE", "EC2"] = "FARGATE"
    subnets: list[str] = Field(default_factory=list)
    security_groups: list[str] = Field(default_factory=list)
    execution_role: str | None = None
    healthy_within: float = Field(default=240.0, gt=0, le=600)

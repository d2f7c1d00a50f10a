"""Patches that add S3, ECS and EC2 behavior missing from moto."""

import re
import time
from typing import Any
from xml.etree import ElementTree

from moto.core.models import DEFAULT_ACCOUNT_ID
from moto.ec2.exceptions import EC2ClientError
from moto.ec2.models import EC2Backend, ec2_backends
from moto.ec2.models.instances import Instance
from moto.ec2.responses.instances import InstanceResponse
from moto.ec2.utils import filter_dict_attribute_mapping
from moto.ecs.exceptions import EcsClientException, InvalidParameterException
from moto.ecs.models import Service, ecs_backends
from moto.moto_api._internal import mock_random
from moto.s3.models import s3_backends

from embedded._fakes import BROKEN_IMAGE
from embedded.environment import REGION, SUBNET

MOTO_DEFAULT_CLIENT_TOKEN = "ABCDE"  # noqa: S105 - moto's default client token, not a password
_SHUTDOWN_SECONDS = 0.5
_ENDED_STATES = ("shutting-down", "terminated")
_MOTO_VALIDATE_NETWORK: Any = Service._validate_network  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  (moto has no hook)


def tag_new_bucket(environ: dict[str, Any], body: bytes) -> None:
    """Apply the tags of a CreateBucket request, which moto ignores."""
    name = re.fullmatch(r"/([^/]+)/?", environ.get("PATH_INFO", ""))
    if environ["REQUEST_METHOD"] != "PUT" or not name or b"<CreateBucketConfiguration" not in body:
        return
    tags = ElementTree.fromstring(body).findall(".//{*}Tag")  # noqa: S314  (from our own clients)
    if tags:
        tag_values = {tag.findtext("{*}Key", ""): tag.findtext("{*}Value", "") for tag in tags}
        s3_backends[DEFAULT_ACCOUNT_ID]["aws"].put_bucket_tagging(name[1], tag_values)


def patch_s3() -> None:
    """Delete a bucket's tags with the bucket. Moto passes them to the next bucket of that name."""
    backend: Any = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
    delete = backend.delete_bucket

    def delete_bucket(name: str) -> Any:
        if deleted := delete(name):
            backend.tagger.delete_all_tags_for_resource(deleted.arn)
        return deleted

    backend.delete_bucket = delete_bucket


def patch_ecs() -> None:
    """Create the `default` cluster, in which a service's tasks run immediately unless its image is broken."""
    account: Any = ecs_backends[DEFAULT_ACCOUNT_ID]
    for region in account.regions:  # a worker with a real S3 sends that account's region
        _patch_ecs_region(account[region])
    setattr(Service, "_validate_network", _validate_network)  # noqa: B010  (mypy rejects assignment to a method)


def _validate_network(service: Service, network: dict[str, Any]) -> Any:
    """Accept `SUBNET` in every region, and any security group with it, as for a request that has no subnets.

    The IDs of moto's own subnets depend on the region and on its version.
    """
    vpc = network["awsvpcConfiguration"]
    if vpc["subnets"] == [SUBNET]:
        return {"awsvpcConfiguration": {"securityGroups": [], "assignPublicIp": "DISABLED"} | vpc}
    return _MOTO_VALIDATE_NETWORK(service, network)


def _patch_ecs_region(backend: Any) -> None:
    backend.create_cluster("default")
    create, update = backend.create_service, backend.update_service

    def create_service(
        cluster: str, name: str, count: int, revision: str | None, *args: Any, **kwargs: Any
    ) -> Any:
        existing = backend.services.get(f"{cluster.rsplit('/', 1)[-1]}:{name}")
        if existing is not None and existing.status == "ACTIVE":
            # moto discards the client token, but calls with a token also have unique tags.
            if (tags := args[2] if len(args) > 2 else None) and existing.tags == tags:
                return existing
            raise InvalidParameterException("Creation of service was not idempotent.")
        require_active_task_definition(backend, revision)
        return _roll_out(backend, create(cluster, name, count, revision, *args, **kwargs))

    def update_service(properties: dict[str, Any]) -> Any:
        revision_arn = properties.get("task_definition")
        require_active_task_definition(backend, revision_arn)
        existing = backend.services.get(
            f"{properties.get('cluster', 'default').rsplit('/', 1)[-1]}:{properties['service']}"
        )
        redeploy = (
            {"force_new_deployment": True}
            if existing and revision_arn not in (None, existing.task_definition)
            else {}
        )
        return _roll_out(backend, update(properties | redeploy))

    backend.create_service, backend.update_service = create_service, update_service


def _roll_out(backend: Any, service: Any) -> Any:
    """Run the service's tasks, and complete its deployment.

    A deployment of `BROKEN_IMAGE` fails instead, as with ECS's circuit breaker. The next deployment clears the failure.
    """
    _run_desired_tasks(backend, service)
    if service.task_definition and service.deployments:
        containers = backend.describe_task_definition(service.task_definition).container_definitions
        deployment = service.deployments[0]
        if any(container.get("image") == BROKEN_IMAGE for container in containers):
            deployment.update(rolloutState="FAILED", rolloutStateReason="tasks failed to start")
        elif deployment["rolloutState"] != "COMPLETED":
            deployment.update(rolloutState="COMPLETED", rolloutStateReason="the deployment completed")
    return service


def _run_desired_tasks(backend: Any, service: Any) -> None:
    """Make the service, its deployment and its cluster report as many running tasks as the service asks for.

    Moto starts a fixed number of tasks for a new service, and does not update a deployment when its service is scaled.
    """
    count = service.desired_count
    service.running_count, service.pending_count = count, 0
    for deployment in service.deployments:
        deployment.update(desiredCount=count, runningCount=count, pendingCount=0)
    active = [
        each
        for each in backend.services.values()
        if each.cluster_name == service.cluster_name and each.status == "ACTIVE"
    ]
    cluster = backend.clusters[service.cluster_name]
    cluster.running_tasks_count = sum(each.running_count for each in active)
    cluster.pending_tasks_count = 0


def require_active_task_definition(backend: Any, task_definition: str | None) -> None:
    """Raise if the task definition is deregistered."""
    if task_definition and backend.describe_task_definition(task_definition).status == "INACTIVE":
        raise EcsClientException("TaskDefinition is inactive")


def patch_ec2() -> None:
    """Make EC2 deduplicate and filter by client token, and validate image IDs.

    Volumes outlive their instance, as moto's images specify. Terminated instances cannot be modified.
    """
    mock_random.seed(0)
    ec2_backends[DEFAULT_ACCOUNT_ID][REGION]  # pyright: ignore[reportUnusedExpression] # create with seeded IDs
    launch: Any = EC2Backend.run_instances
    update: Any = InstanceResponse.modify_instance_attribute
    filter_dict_attribute_mapping["client-token"] = "client_token"

    def run_instances(self: Any, image_id: str, *args: Any, **kwargs: Any) -> Any:
        for reservation in self.reservations.values():
            first = reservation.instances[0] if reservation.instances else None
            if first and first.client_token == kwargs.get("client_token") != MOTO_DEFAULT_CLIENT_TOKEN:
                if first.state in _ENDED_STATES:
                    raise EC2ClientError(
                        "IdempotentInstanceTerminated", "The client token's instance is terminated."
                    )
                return reservation
        self.describe_images(ami_ids=[image_id])
        reservation = launch(self, image_id, *args, **kwargs)
        for instance in reservation.instances:
            for disk in instance.block_device_mapping.values():
                disk.delete_on_termination = False  # as in all of moto's images
        return reservation

    def modify_instance_attribute(self: Any) -> Any:
        name = self._get_param("InstanceId")
        if self.ec2_backend.get_instance(name).state in _ENDED_STATES:
            raise EC2ClientError("IncorrectInstanceState", f"The instance '{name}' is terminated.")
        return update(self)

    # mypy rejects assignment to a method
    setattr(EC2Backend, "run_instances", run_instances)  # noqa: B010
    setattr(InstanceResponse, "modify_instance_attribute", modify_instance_attribute)  # noqa: B010


class Shutdowns:
    """Keeps a terminated instance in the state `shutting-down` for a moment, which moto skips."""

    def __init__(self) -> None:
        self._pending: list[tuple[float, Any]] = []
        terminate: Any = Instance.terminate

        def start_shutdown(instance: Any) -> Any:
            previous, state = terminate(instance), instance.instance_state
            if previous.name != "terminated":
                state.name, state.code = "shutting-down", 32
                self._pending.append((time.monotonic() + _SHUTDOWN_SECONDS, state))
            return previous

        setattr(Instance, "terminate", start_shutdown)  # noqa: B010  (mypy rejects assignment to a method)

    def finish_due(self) -> None:
        """End the shutdowns whose time has passed."""
        while self._pending and self._pending[0][0] <= time.monotonic():
            _, state = self._pending.pop(0)
            state.name, state.code = "terminated", 48

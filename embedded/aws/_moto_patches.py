"""What S3, ECS and EC2 do and moto does not, so that tools meet it here before they meet it there."""

import os
import re
from typing import Any
from xml.etree import ElementTree

from moto.core.models import DEFAULT_ACCOUNT_ID
from moto.ec2.exceptions import EC2ClientError
from moto.ec2.models import EC2Backend, ec2_backends
from moto.ec2.responses.instances import InstanceResponse
from moto.ec2.utils import filter_dict_attribute_mapping
from moto.ecs.exceptions import EcsClientException, InvalidParameterException
from moto.ecs.models import ecs_backends
from moto.moto_api._internal import mock_random
from moto.s3.models import s3_backends

from embedded.environment import REGION

NO_TOKEN = "ABCDE"  # noqa: S105 - no password, but what moto takes for the token of a launch that has none


def tag_new_bucket(environ: dict[str, Any], body: bytes) -> None:
    """Gives a bucket the tags that CreateBucket was sent with; moto leaves them out."""
    name = re.fullmatch(r"/([^/]+)/?", environ.get("PATH_INFO", ""))
    if environ["REQUEST_METHOD"] != "PUT" or not name or b"<CreateBucketConfiguration" not in body:
        return
    tags = ElementTree.fromstring(body).findall(".//{*}Tag")  # noqa: S314  (from our own clients)
    if tags:
        given = {tag.findtext("{*}Key", ""): tag.findtext("{*}Value", "") for tag in tags}
        s3_backends[DEFAULT_ACCOUNT_ID]["aws"].put_bucket_tagging(name[1], given)


def prepare_s3() -> None:
    """Lets a bucket's tags go with it; moto gives them to the next bucket of its name."""
    backend: Any = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
    delete = backend.delete_bucket

    def delete_bucket(name: str) -> Any:
        if deleted := delete(name):
            backend.tagger.delete_all_tags_for_resource(deleted.arn)
        return deleted

    backend.delete_bucket = delete_bucket


def prepare_ecs() -> None:
    """Gives ECS the cluster `default`, in which the one task of a new service runs at once."""
    os.environ["MOTO_ECS_SERVICE_RUNNING"] = "1"  # moto runs no container, and by default says so
    backend: Any = ecs_backends[DEFAULT_ACCOUNT_ID][REGION]
    backend.create_cluster("default")
    make, change = backend.create_service, backend.update_service

    def create_service(
        cluster: str, name: str, count: int, revision: str | None, *rest: Any, **more: Any
    ) -> Any:
        there = backend.services.get(f"{cluster.rsplit('/', 1)[-1]}:{name}")
        if there is not None and there.status == "ACTIVE":
            # moto does not keep the client token; a call that has one also has tags of its own.
            if (tags := rest[2] if len(rest) > 2 else None) and there.tags == tags:
                return there
            raise InvalidParameterException("Creation of service was not idempotent.")
        refuse_retired(backend, revision)
        return make(cluster, name, count, revision, *rest, **more)

    def update_service(properties: dict[str, Any]) -> Any:
        wanted = properties.get("task_definition")
        refuse_retired(backend, wanted)
        there = backend.services.get(
            f"{properties.get('cluster', 'default').rsplit('/', 1)[-1]}:{properties['service']}"
        )
        anew = {"force_new_deployment": True} if there and wanted not in (None, there.task_definition) else {}
        return change(properties | anew)

    backend.create_service, backend.update_service = create_service, update_service


def refuse_retired(backend: Any, task_definition: str | None) -> None:
    """Refuses to run a task definition that was deregistered."""
    if task_definition and backend.describe_task_definition(task_definition).status == "INACTIVE":
        raise EcsClientException("TaskDefinition is inactive")


def prepare_ec2() -> None:
    """Lets EC2 launch once for each client token, be asked by it, and know its images; moto only keeps the token.

    An instance's disks outlive it where its image says so, which moto's images do. One that has ended can't be changed.
    """
    mock_random.seed(0)
    ec2_backends[DEFAULT_ACCOUNT_ID][REGION]  # pyright: ignore[reportUnusedExpression] # made now, with these ids
    launch: Any = EC2Backend.run_instances
    change: Any = InstanceResponse.modify_instance_attribute
    filter_dict_attribute_mapping["client-token"] = "client_token"

    def run_instances(self: Any, image_id: str, *rest: Any, **more: Any) -> Any:
        for reservation in self.reservations.values():
            first = reservation.instances[0] if reservation.instances else None
            if first and first.client_token == more.get("client_token") != NO_TOKEN:
                if first.state == "terminated":
                    raise EC2ClientError(
                        "IdempotentInstanceTerminated", "The client token's instance is terminated."
                    )
                return reservation
        self.describe_images(ami_ids=[image_id])
        reservation = launch(self, image_id, *rest, **more)
        for instance in reservation.instances:
            for disk in instance.block_device_mapping.values():
                disk.delete_on_termination = False  # as moto says of all of its images
        return reservation

    def modify_instance_attribute(self: Any) -> Any:
        name = self._get_param("InstanceId")
        if self.ec2_backend.get_instance(name).state == "terminated":
            raise EC2ClientError("IncorrectInstanceState", f"The instance '{name}' is terminated.")
        return change(self)

    # mypy takes an assignment for a mistake
    setattr(EC2Backend, "run_instances", run_instances)  # noqa: B010
    setattr(InstanceResponse, "modify_instance_attribute", modify_instance_attribute)  # noqa: B010

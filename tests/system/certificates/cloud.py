"""Buckets, objects and services as worlds, looked at with boto3 and not with the tools."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from typing import TYPE_CHECKING, Any

from rescind.tools._aws import ecs_client, get_consistency_delay
from rescind.tools.ec2 import LaunchInstance
from rescind.tools.ecs import DeployService
from rescind.tools.s3 import CreateBucket, PutObject
from rescind.tools.s3.find import FindBucket
from tests.rescind.tools.s3_snapshot import snapshot as bucket_snapshot
from tests.support.machines import an_image

if TYPE_CHECKING:
    from mypy_boto3_ec2.client import EC2Client
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_s3.client import S3Client

_numbers = count(1)
_RUN = uuid.uuid4().hex[:8]  # bucket names are those of all accounts
CLUSTER = "certified"
IMAGES = ("shop:1", "shop:2", "theirs:1")


def _name() -> str:
    return f"certified-{_RUN}-{next(_numbers)}"


class _WorkerDied(BaseException):
    """Ends a call without letting the tool clean up."""


def _die_before(client: Any, operation: str) -> None:
    """Make the next such request of a tool's client end its call."""

    def die(**_: object) -> None:
        client.meta.events.unregister(f"before-call.{operation}", die)
        raise _WorkerDied

    client.meta.events.register(f"before-call.{operation}", die)


class Buckets:
    """The buckets that were asked for, with everything that S3 shows of them."""

    compares = "the bucket with its tags, all versions of its objects with content, headers and tags, and its uploads"

    def __init__(self, s3: S3Client) -> None:
        self.s3 = s3
        self.asked: list[str] = []
        self.all: list[str] = []
        self.seen: set[str] = set()

    @property
    def bucket(self) -> str:
        """The bucket that was asked for last."""
        return self.asked[-1]

    def request(self) -> CreateBucket:
        """Create a bucket of another name each time."""
        self._next()
        return CreateBucket(bucket=self.bucket)

    async def reset(self) -> None:
        self.asked = []

    async def snapshot(self) -> Any:
        found = {name: await asyncio.to_thread(bucket_snapshot, self.s3, name) for name in self.asked}
        existing = {name: bucket for name, bucket in found.items() if bucket is not None}
        # Until a new bucket is visible, us-east-1 lets a second call create it again.
        if existing.keys() - self.seen:
            self.seen |= existing.keys()
            await asyncio.sleep(get_consistency_delay("s3"))
        return existing

    async def disturb(self) -> None:
        await asyncio.to_thread(self._put, "theirs", "kept")

    async def take_away(self) -> None:
        await asyncio.to_thread(self.s3.delete_bucket, Bucket=self.bucket)
        await asyncio.sleep(get_consistency_delay("s3"))

    async def already(self) -> None:
        await asyncio.to_thread(self._create)
        await asyncio.sleep(get_consistency_delay("s3"))

    def clear(self) -> None:
        """Delete every bucket that was asked for, with all that is in it."""
        for name in self.all:
            with suppress(self.s3.exceptions.NoSuchBucket):
                listed = self.s3.list_object_versions(Bucket=name)
                for each in [*listed.get("Versions", []), *listed.get("DeleteMarkers", [])]:
                    which: Any = {"Key": each.get("Key"), "VersionId": each.get("VersionId")}
                    self.s3.delete_object(Bucket=name, **which)
                self.s3.delete_bucket(Bucket=name)

    def _next(self) -> None:
        self.asked.append(_name())
        self.all.append(self.bucket)

    def _create(self) -> None:
        self.seen.add(self.bucket)
        region: Any = self.s3.meta.region_name
        elsewhere = (
            {"CreateBucketConfiguration": {"LocationConstraint": region}} if region != "us-east-1" else {}
        )
        self.s3.create_bucket(Bucket=self.bucket, **elsewhere)

    def _put(self, key: str, body: str, kind: str = "binary/octet-stream") -> None:
        self.s3.put_object(Bucket=self.bucket, Key=key, Body=body.encode(), ContentType=kind)


class Objects(Buckets):
    """One object in a bucket, written over another one."""

    def __init__(self, s3: S3Client, *, versions: bool = False) -> None:
        super().__init__(s3)
        self.versions = versions

    def put(self) -> PutObject:
        """Write over the object."""
        return PutObject(bucket=self.bucket, key="settings", body="new", content_type="text/plain")

    def find(self) -> FindBucket:
        """Look for the bucket."""
        return FindBucket(bucket=self.bucket)

    async def reset(self) -> None:
        self.asked = []
        self._next()
        await asyncio.to_thread(self._begin)

    async def disturb(self) -> None:
        await asyncio.to_thread(self._put, "settings", "theirs")

    async def take_away(self) -> None:
        await asyncio.to_thread(self._restore)

    async def already(self) -> None:
        await asyncio.to_thread(self._put, "settings", "new", "text/plain")

    def _begin(self) -> None:
        self._create()
        if self.versions:
            self.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self._put("settings", "old")

    def _restore(self) -> None:
        if not self.versions:
            self._put("settings", "old")
            return
        latest = self.s3.head_object(Bucket=self.bucket, Key="settings")["VersionId"]
        self.s3.delete_object(Bucket=self.bucket, Key="settings", VersionId=latest)


class Services:
    """One service of an ECS cluster that runs a revision already, and all revisions of its family."""

    compares = (
        "the service with its task definition, status, number of tasks and tags, and every revision of its family; "
        "equivalence ignores INACTIVE revisions"
    )

    def __init__(
        self, ecs: ECSClient, *, images: Sequence[str] = IMAGES, subnets: Sequence[str] = ()
    ) -> None:
        self.ecs, self.service = ecs, ""
        self.images, self.subnets = images, list(subnets)
        self.all: list[str] = []

    def request(self) -> DeployService:
        """Deploy another image."""
        return DeployService(cluster=CLUSTER, service=self.service, image=self.images[1], launch_type="EC2")

    async def reset(self) -> None:
        self.service = _name()
        self.all.append(self.service)
        await asyncio.to_thread(self._begin)

    async def snapshot(self) -> dict[str, Any]:
        return await asyncio.to_thread(self._look)

    def meaning(self, snapshot: dict[str, Any]) -> dict[str, Any]:
        living = {arn: status for arn, status in snapshot["revisions"].items() if status == "ACTIVE"}
        return snapshot | {"revisions": living}

    async def disturb(self) -> None:
        await asyncio.to_thread(self._deploy, self.images[2])
        await asyncio.sleep(get_consistency_delay("ecs"))  # nobody can heed what ECS does not show yet

    def _begin(self) -> None:
        self.ecs.create_cluster(clusterName=CLUSTER)
        self.ecs.create_service(
            cluster=CLUSTER,
            serviceName=self.service,
            taskDefinition=self._register(self.images[0]),
            desiredCount=1,
            **self._place(),
        )

    def _place(self) -> Any:
        """Fargate, which runs tasks of one's own nowhere, needs to know where; a stand-in does not."""
        if not self.subnets:
            return {"launchType": "EC2"}
        # The task needs a public address to pull the image.
        vpc = {"subnets": self.subnets, "securityGroups": [], "assignPublicIp": "ENABLED"}
        return {"launchType": "FARGATE", "networkConfiguration": {"awsvpcConfiguration": vpc}}

    def clear(self) -> None:
        """Delete every service, and retire the revisions; the cluster is empty then."""
        gone = self.ecs.exceptions
        for name in self.all:
            with suppress(gone.ServiceNotFoundException, gone.ServiceNotActiveException):
                self.ecs.delete_service(cluster=CLUSTER, service=name, force=True)
            for arn in self.ecs.list_task_definitions(familyPrefix=name)["taskDefinitionArns"]:
                self.ecs.deregister_task_definition(taskDefinition=arn)

    def _deploy(self, image: str) -> None:
        self.ecs.update_service(cluster=CLUSTER, service=self.service, taskDefinition=self._register(image))

    def _register(self, image: str) -> str:
        container: Any = {"name": "main", "image": image, "memory": 64}
        size: Any = {
            "requiresCompatibilities": ["FARGATE"],
            "networkMode": "awsvpc",
            "cpu": "256",
            "memory": "512",
        }
        made = self.ecs.register_task_definition(
            family=self.service, containerDefinitions=[container], **(size if self.subnets else {})
        )
        return made["taskDefinition"].get("taskDefinitionArn", "")

    def _look(self) -> dict[str, Any]:
        found = self.ecs.describe_services(cluster=CLUSTER, services=[self.service], include=["TAGS"])[
            "services"
        ]
        shown = ("status", "taskDefinition", "desiredCount", "tags")
        statuses: Any = ("ACTIVE", "INACTIVE")
        return {
            "services": [{name: each.get(name) for name in shown} for each in found],
            "revisions": {
                arn: status
                for status in statuses
                for arn in self.ecs.list_task_definitions(familyPrefix=self.service, status=status)[
                    "taskDefinitionArns"
                ]
            },
        }


class InterruptibleServices(Services):
    """The same, where a call can end early."""

    async def interrupt(self) -> None:
        """Leave a revision that the service does not run."""
        _die_before(ecs_client(), "ecs.UpdateService")


class Machines:
    """The virtual machines of one name, those that have ended too, and the disks that they had.

    An account has other disks, which are nobody's business here: they are neither compared nor deleted.
    """

    compares = (
        "the ID, image, type, state, tags and volumes of every instance with the name; "
        "equivalence ignores terminated instances"
    )

    def __init__(self, ec2: EC2Client) -> None:
        self.ec2, self.name = ec2, ""
        self.image = an_image(ec2)
        self.all: list[str] = []
        self.disks: set[str] = set()

    def request(self) -> LaunchInstance:
        """Launch one."""
        return LaunchInstance(name=self.name, image=self.image)

    async def reset(self) -> None:
        self.name, self.disks = _name(), set()
        self.all.append(self.name)

    async def snapshot(self) -> dict[str, Any]:
        return await asyncio.to_thread(self._look)

    def meaning(self, snapshot: dict[str, Any]) -> dict[str, Any]:
        return {name: each for name, each in snapshot.items() if each[2] != "terminated"}

    def clear(self) -> None:
        """Terminate every machine, with its disks."""
        found = self.ec2.describe_instances(Filters=[{"Name": "tag:Name", "Values": self.all}])
        for each in (
            one for reservation in found["Reservations"] for one in reservation.get("Instances", [])
        ):
            if each.get("State", {}).get("Name") in ("shutting-down", "terminated"):
                continue
            name, disks = each.get("InstanceId", ""), each.get("BlockDeviceMappings", [])
            self.ec2.modify_instance_attribute(
                InstanceId=name,
                BlockDeviceMappings=[
                    {"DeviceName": disk.get("DeviceName", ""), "Ebs": {"DeleteOnTermination": True}}
                    for disk in disks
                ],
            )
            self.ec2.terminate_instances(InstanceIds=[name])

    async def disturb(self) -> None:
        await asyncio.to_thread(self.ec2.stop_instances, InstanceIds=await self._living())
        await asyncio.sleep(get_consistency_delay("ec2"))

    async def take_away(self) -> None:
        """Whoever ends a machine by hand sees to its disks too."""
        disks = [name for name, each in (await self.snapshot()).items() if each[0] == "disk"]
        await asyncio.to_thread(self.ec2.terminate_instances, InstanceIds=await self._living())
        while await self._living():  # noqa: ASYNC110  (polls EC2)
            await asyncio.sleep(0.5)
        for disk in disks:
            await asyncio.to_thread(self.ec2.delete_volume, VolumeId=disk)
        await asyncio.sleep(get_consistency_delay("ec2"))

    async def _living(self) -> list[str]:
        return [name for name, each in self.meaning(await self.snapshot()).items() if each[0] != "disk"]

    def _look(self) -> dict[str, Any]:
        found = self.ec2.describe_instances(Filters=[{"Name": "tag:Name", "Values": [self.name]}])
        machines = [one for each in found["Reservations"] for one in each.get("Instances", [])]
        self.disks |= {
            disk.get("Ebs", {}).get("VolumeId", "")
            for one in machines
            for disk in one.get("BlockDeviceMappings", [])
        }
        theirs = [{"Name": "volume-id", "Values": sorted(self.disks)}]
        disks = self.ec2.describe_volumes(Filters=theirs)["Volumes"] if self.disks else []
        return {each.get("VolumeId", ""): ("disk", each.get("Size"), each.get("State")) for each in disks} | {
            one.get("InstanceId", ""): (
                one.get("ImageId"),
                one.get("InstanceType"),
                one.get("State", {}).get("Name"),
                one.get("Tags"),
            )
            for one in machines
        }

"""Snapshots of S3, ECS and EC2, read with boto3."""

import hashlib
from collections.abc import Mapping
from functools import cache
from typing import TYPE_CHECKING

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError
from pydantic import BaseModel, ConfigDict

if TYPE_CHECKING:
    from mypy_boto3_ec2 import EC2Client
    from mypy_boto3_ecs import ECSClient
    from mypy_boto3_s3 import S3Client
    from mypy_boto3_s3.type_defs import TagTypeDef

CLIENT_CONFIG = Config(connect_timeout=5, read_timeout=20, retries={"total_max_attempts": 2}, proxies={})


class S3Object(BaseModel):
    """An S3 object's content hash and metadata."""

    model_config = ConfigDict(frozen=True)
    size: int
    sha256: str
    content_type: str
    metadata: dict[str, str]
    tags: dict[str, str]


class Bucket(BaseModel):
    """One bucket with all current objects."""

    model_config = ConfigDict(frozen=True)
    versioning: str
    tags: dict[str, str]
    objects: dict[str, S3Object]


class EcsService(BaseModel):
    """One service that is not deleted."""

    model_config = ConfigDict(frozen=True)
    status: str
    task_definition: str
    desired: int
    tags: dict[str, str]


class EcsCluster(BaseModel):
    """One cluster that is not deleted."""

    model_config = ConfigDict(frozen=True)
    status: str
    tags: dict[str, str]
    services: dict[str, EcsService]


class Ec2Instance(BaseModel):
    """One virtual machine that is not terminated."""

    model_config = ConfigDict(frozen=True)
    image: str
    type: str
    state: str
    tags: dict[str, str]


def read_buckets(environment: Mapping[str, str]) -> dict[str, Bucket]:
    """Return all buckets by name."""
    s3 = s3_client(environment["RESCIND_S3_ENDPOINT"])
    names = [entry.get("Name", "") for entry in s3.list_buckets()["Buckets"]]
    return {name: read_bucket(s3, name) for name in names}


def read_bucket(s3: S3Client, name: str) -> Bucket:
    """Read a bucket and all its objects."""
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=name)
    keys = [entry.get("Key", "") for page in pages for entry in page.get("Contents", [])]
    return Bucket(
        versioning=s3.get_bucket_versioning(Bucket=name).get("Status", ""),
        tags=read_bucket_tags(s3, name),
        objects={key: read_object(s3, name, key) for key in keys},
    )


def read_bucket_tags(s3: S3Client, name: str) -> dict[str, str]:
    """Return the bucket's tags. S3 reports an empty tag set as an error."""
    try:
        return tags_to_dict(s3.get_bucket_tagging(Bucket=name)["TagSet"])
    except ClientError as error:
        if error.response.get("Error", {}).get("Code") == "NoSuchTagSet":
            return {}
        raise


def read_object(s3: S3Client, name: str, key: str) -> S3Object:
    """Read an object and hash its content."""
    response = s3.get_object(Bucket=name, Key=key)
    content = response["Body"].read()
    return S3Object(
        size=len(content),
        sha256=hashlib.sha256(content).hexdigest(),
        content_type=response.get("ContentType", ""),
        metadata=response["Metadata"],
        tags=tags_to_dict(s3.get_object_tagging(Bucket=name, Key=key)["TagSet"]),
    )


def tags_to_dict(tags: list[TagTypeDef]) -> dict[str, str]:
    """Convert an S3 tag list to a dict."""
    return {tag["Key"]: tag["Value"] for tag in tags}


@cache  # creating a client is slower than using it
def s3_client(endpoint: str) -> S3Client:
    """Return a client for fake S3."""
    return boto3.Session().client("s3", endpoint_url=endpoint, config=CLIENT_CONFIG)


@cache
def ecs_client(endpoint: str) -> ECSClient:
    """Return a client for fake ECS."""
    return boto3.Session().client("ecs", endpoint_url=endpoint, config=CLIENT_CONFIG)


@cache
def ec2_client(endpoint: str) -> EC2Client:
    """Return a client for fake EC2."""
    return boto3.Session().client("ec2", endpoint_url=endpoint, config=CLIENT_CONFIG)


def read_instances(environment: Mapping[str, str]) -> dict[str, Ec2Instance]:
    """Return instances by ID, except those shutting down or terminated."""
    endpoint = environment.get("RESCIND_EC2_ENDPOINT")
    if not endpoint:
        return {}
    pages = ec2_client(endpoint).get_paginator("describe_instances").paginate()
    instances = [
        instance
        for page in pages
        for reservation in page["Reservations"]
        for instance in reservation.get("Instances", [])
    ]
    return {
        instance.get("InstanceId", ""): Ec2Instance(
            image=instance.get("ImageId", ""),
            type=str(instance.get("InstanceType")),
            state=str(instance.get("State", {}).get("Name")),
            tags={tag.get("Key", ""): tag.get("Value", "") for tag in instance.get("Tags", [])},
        )
        for instance in instances
        if instance.get("State", {}).get("Name") not in ("shutting-down", "terminated")
    }


def read_clusters(environment: Mapping[str, str]) -> dict[str, EcsCluster]:
    """Return the active clusters by name, with their services."""
    ecs = ecs_client(environment["RESCIND_ECS_ENDPOINT"])
    arns = [arn for page in ecs.get_paginator("list_clusters").paginate() for arn in page["clusterArns"]]
    if not arns:
        return {}
    described = ecs.describe_clusters(clusters=arns, include=["TAGS"])["clusters"]
    return {
        entry.get("clusterName", ""): EcsCluster(
            status=entry.get("status", ""),
            tags={tag.get("key", ""): tag.get("value", "") for tag in entry.get("tags", [])},
            services=read_services(ecs, entry.get("clusterArn", "")),
        )
        for entry in described
        if entry.get("status") != "INACTIVE"
    }


def read_services(ecs: ECSClient, cluster: str) -> dict[str, EcsService]:
    """Return a cluster's active services by name."""
    pages = ecs.get_paginator("list_services").paginate(cluster=cluster)
    arns = [arn for page in pages for arn in page["serviceArns"]]
    by_name: dict[str, EcsService] = {}
    for start in range(0, len(arns), 10):  # ECS describes at most ten at once
        batch = ecs.describe_services(cluster=cluster, services=arns[start : start + 10], include=["TAGS"])
        for entry in batch["services"]:
            if entry.get("status") != "INACTIVE":
                by_name[entry.get("serviceName", "")] = EcsService(
                    status=entry.get("status", ""),
                    task_definition=entry.get("taskDefinition", "").rpartition("/")[2],
                    desired=entry.get("desiredCount", 0),
                    tags={tag.get("key", ""): tag.get("value", "") for tag in entry.get("tags", [])},
                )
    return by_name


def read_task_definitions(environment: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Map each active `family:revision` to its images by container name."""
    ecs = ecs_client(environment["RESCIND_ECS_ENDPOINT"])
    pages = ecs.get_paginator("list_task_definitions").paginate(status="ACTIVE")
    by_name: dict[str, dict[str, str]] = {}
    for arn in [arn for page in pages for arn in page["taskDefinitionArns"]]:
        entry = ecs.describe_task_definition(taskDefinition=arn)["taskDefinition"]
        images = entry.get("containerDefinitions", [])
        by_name[arn.rpartition("/")[2]] = {
            container.get("name", ""): container.get("image", "") for container in images
        }
    return by_name

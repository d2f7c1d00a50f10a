"""S3 and ECS come back after a kill as they were."""

from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError
from moto.moto_api._internal.models import moto_api_backend

from embedded._fakes import BROKEN_IMAGE
from embedded.aws import Remembering
from tests.rescind.tools.aws_stubs import serve_fake_aws
from tests.support.machines import an_image

SESSION = boto3.Session(aws_access_key_id="x", aws_secret_access_key="x", region_name="us-east-1")


@contextmanager
def served(path: Path) -> Generator[tuple[Any, Any]]:
    """Clients of S3 and ECS on a server that forgets all but what `path` holds."""
    moto_api_backend.reset()
    with serve_fake_aws(Remembering(path)) as url:
        yield SESSION.client("s3", endpoint_url=url), SESSION.client("ecs", endpoint_url=url)


def deployment_ids(ecs: Any) -> list[str]:
    """The ids that ECS has made up for the service's deployments."""
    (service,) = ecs.describe_services(cluster="c", services=["web"])["services"]
    assert service["desiredCount"] == 2
    return [deployment["id"] for deployment in service["deployments"]]


def test_restart_preserves_objects_versions_and_generated_ids(tmp_path: Path) -> None:
    """Objects, versions and generated ids are the same; a failed request and a torn line leave nothing."""
    path = tmp_path / "aws.jsonl"
    with served(path) as (s3, ecs):
        s3.create_bucket(Bucket="kept")
        s3.put_bucket_versioning(Bucket="kept", VersioningConfiguration={"Status": "Enabled"})
        first = s3.put_object(Bucket="kept", Key="a/b c/ü?", Body=b"\x00\xff")["VersionId"]
        second = s3.put_object(Bucket="kept", Key="a/b c/ü?", Body=b"two", Metadata={"by": "me"})["VersionId"]
        s3.create_bucket(Bucket="gone")
        s3.delete_bucket(Bucket="gone")
        with pytest.raises(ClientError):
            s3.put_object(Bucket="never", Key="x", Body=b"")
        ecs.create_cluster(clusterName="c")
        containers = [{"name": "web", "image": "web:1", "memory": 64}]
        ecs.register_task_definition(family="web", containerDefinitions=containers)
        ecs.create_service(cluster="c", serviceName="web", taskDefinition="web", desiredCount=1)
        ecs.update_service(cluster="c", service="web", desiredCount=2)
        deployments = deployment_ids(ecs)
    with path.open("a") as file:
        file.write('{"seed": 99, "envi')
    with served(path) as (s3, ecs):
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["kept"]
        versions = s3.list_object_versions(Bucket="kept")["Versions"]
        assert [version["VersionId"] for version in versions] == [second, first]
        old = s3.get_object(Bucket="kept", Key="a/b c/ü?", VersionId=first)["Body"].read()
        new = s3.get_object(Bucket="kept", Key="a/b c/ü?")
        assert (old, new["Body"].read(), new["Metadata"]) == (b"\x00\xff", b"two", {"by": "me"})
        assert deployment_ids(ecs) == deployments
        s3.create_bucket(Bucket="later")
    with served(path) as (s3, _):
        assert {bucket["Name"] for bucket in s3.list_buckets()["Buckets"]} == {"kept", "later"}


def test_ecs_rejects_duplicate_service_and_deregistered_revision(tmp_path: Path) -> None:
    """Both are refused as ECS refuses them, so that a late create can't replace what runs."""
    containers = [{"name": "web", "image": "web:1", "memory": 64}]
    with served(tmp_path / "aws.jsonl") as (_, ecs):
        ecs.register_task_definition(family="web", containerDefinitions=containers)
        ecs.create_service(serviceName="web", taskDefinition="web:1", desiredCount=1)
        with pytest.raises(ClientError, match="not idempotent"):
            ecs.create_service(serviceName="web", taskDefinition="web:1", desiredCount=1)
        ecs.delete_service(service="web", force=True)
        ecs.deregister_task_definition(taskDefinition="web:1")
        with pytest.raises(ClientError, match="inactive"):
            ecs.create_service(serviceName="web", taskDefinition="web:1", desiredCount=1)


def test_ec2_launch_with_same_client_token_runs_once_across_restart(tmp_path: Path) -> None:
    """It launches once, as on EC2, also after a restart; an unknown image is refused; reads are not written down."""
    path = tmp_path / "aws.jsonl"
    launched: list[str] = []
    for _ in range(2):
        with served(path) as (s3, _):
            ec2: Any = SESSION.client("ec2", endpoint_url=s3.meta.endpoint_url)
            image = an_image(ec2)
            for token in ("one", "one", "two"):
                answer = ec2.run_instances(ImageId=image, MinCount=1, MaxCount=1, ClientToken=token)
                launched.append(answer["Instances"][0]["InstanceId"])
            with pytest.raises(ClientError, match="InvalidAMIID"):
                ec2.run_instances(ImageId="ami-00000000", MinCount=1, MaxCount=1)
    assert launched[:3] == launched[3:]
    assert (launched[0], len(set(launched))) == (launched[1], 2)
    assert path.read_text().count("\n") == 6


def test_terminated_instance_cannot_be_modified(tmp_path: Path) -> None:
    """It can't be changed any more."""
    with served(tmp_path / "aws.jsonl") as (s3, _):
        ec2: Any = SESSION.client("ec2", endpoint_url=s3.meta.endpoint_url)
        answer = ec2.run_instances(ImageId=an_image(ec2), MinCount=1, MaxCount=1)
        name = answer["Instances"][0]["InstanceId"]
        ec2.terminate_instances(InstanceIds=[name])
        disk = {"DeviceName": "/dev/sda1", "Ebs": {"DeleteOnTermination": True}}
        with pytest.raises(ClientError, match="IncorrectInstanceState"):
            ec2.modify_instance_attribute(InstanceId=name, BlockDeviceMappings=[disk])


def test_recreated_bucket_does_not_inherit_tags(tmp_path: Path) -> None:
    """A new bucket has no tags of the one before, by which it would be taken for that one."""
    with served(tmp_path / "aws.jsonl") as (s3, _):
        for _ in range(2):
            s3.create_bucket(Bucket="twice")
            with pytest.raises(ClientError, match="NoSuchTagSet"):
                s3.get_bucket_tagging(Bucket="twice")
            s3.put_bucket_tagging(Bucket="twice", Tagging={"TagSet": [{"Key": "by", "Value": "me"}]})
            s3.delete_bucket(Bucket="twice")


def test_broken_image_fails_its_deployment_until_another_replaces_it(tmp_path: Path) -> None:
    states = []
    with served(tmp_path / "aws.jsonl") as (_, ecs):
        for image in (BROKEN_IMAGE, "web:1", BROKEN_IMAGE):
            containers = [{"name": "web", "image": image, "memory": 64}]
            ecs.register_task_definition(family="web", containerDefinitions=containers)
            if states:
                reply = ecs.update_service(service="web", taskDefinition="web")
            else:
                reply = ecs.create_service(serviceName="web", taskDefinition="web", desiredCount=1)
            states.append(reply["service"]["deployments"][0]["rolloutState"])
    assert states == ["FAILED", "COMPLETED", "FAILED"]

"""The ready-made tools keep a setting that they do not know, or refuse before they write."""

import boto3
import pytest
from botocore.stub import ANY, Stubber

from rescind import Grade
from rescind.evidence import Conflict, Refused
from rescind.tools.docker._lost_settings import find_lost_settings
from rescind.tools.ecs import DeployService
from rescind.tools.ecs._read import require_service_deployable
from rescind.tools.ecs._write import register_task_definition
from rescind.tools.s3._annotations import check_later_annotations, require_no_annotations
from rescind.tools.s3._conditional_writes import list_object_versions

DEPLOY = DeployService(cluster="default", service="shop", image="shop:2")
ANNOTATION = {"AnnotationName": "review", "LastModified": "2027-01-01T00:00:00Z", "Size": 1}


@pytest.fixture
def connect():
    """Return a client whose requests are all answered by its stubber, and that stubber."""
    clients = []

    def create(service, **options):
        credentials = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
        clients.append(boto3.Session(region_name="eu-west-1", **credentials).client(service, **options))
        stubber = Stubber(clients[-1])
        stubber.activate()
        return clients[-1], stubber

    yield create
    for client in clients:
        client.close()


def test_annotated_object_is_neither_overwritten_nor_undone(connect):
    s3, stubber = connect("s3")
    for _ in range(2):
        stubber.add_response("list_object_annotations", {"Annotations": [ANNOTATION]})
    with pytest.raises(Refused):
        require_no_annotations(s3, "bucket", "key")
    with pytest.raises(Conflict):
        check_later_annotations(s3, "bucket", "key", "v1")


def test_unreadable_annotations_prevent_an_overwrite_but_no_undo(connect):
    s3, stubber = connect("s3")
    for _ in range(2):
        stubber.add_client_error("list_object_annotations", "AccessDenied", http_status_code=403)
    with pytest.raises(Refused):
        require_no_annotations(s3, "bucket", "key")
    assert check_later_annotations(s3, "bucket", "key").grade is Grade.UNVERIFIED


@pytest.mark.parametrize("status", [400, 500, 501])
def test_store_without_annotations_keeps_working(connect, status):
    s3, stubber = connect("s3", endpoint_url="http://store.invalid")
    stubber.add_client_error("list_object_annotations", "Unknown", http_status_code=status)
    assert check_later_annotations(s3, "bucket", "key") is None


def test_each_way_to_attach_data_to_an_object_is_accounted_for(connect):
    """A new operation needs a decision: the before-image holds its data, or the tool refuses such an object."""
    s3, _ = connect("s3")
    found = {name for name in s3.meta.service_model.operation_names if name.startswith("PutObject")}
    known = ("", "Acl", "Tagging", "Annotation", "LegalHold", "Retention", "LockConfiguration")
    assert found == {f"PutObject{suffix}" for suffix in known}


def test_versions_are_read_until_another_key_begins(connect):
    s3, stubber = connect("s3")
    more = {"IsTruncated": True, "NextKeyMarker": "key", "NextVersionIdMarker": "v2"}
    stubber.add_response("list_object_versions", {"Versions": [{"Key": "key", "VersionId": "v2"}], **more})
    last = [{"Key": "key", "VersionId": "v1"}, {"Key": "keys", "VersionId": "other"}]
    stubber.add_response("list_object_versions", {"Versions": last, **more, "NextKeyMarker": "keys"})
    assert list_object_versions(s3, "bucket", "key").versions == ("v2", "v1")


def test_new_task_definition_inherits_the_tags_of_the_old(connect):
    ecs, stubber = connect("ecs")
    old = {"team": "shop", "aws:cloudformation:stack": "s", "rescind:key": "old", "rescind:restored-by": "x"}
    current = {"taskDefinitionArn": "shop:1", "containerDefinitions": [{"name": "shop", "image": "shop:1"}]}
    tags = [{"key": name, "value": value} for name, value in old.items()]
    stubber.add_response("describe_task_definition", {"taskDefinition": current, "tags": tags})
    kept = [{"key": "team", "value": "shop"}, {"key": "rescind:key", "value": "new"}]
    expected = {"family": "shop", "containerDefinitions": ANY, "tags": kept}
    stubber.add_response(
        "register_task_definition", {"taskDefinition": {"taskDefinitionArn": "shop:2"}}, expected
    )
    assert register_task_definition(ecs, DEPLOY, "new", current) == "shop:2"


@pytest.mark.parametrize(
    "configuration", [{"strategy": "BLUE_GREEN"}, {"strategy": "NEW"}, {"bakeTimeInMinutes": 10}]
)
def test_service_that_keeps_its_old_tasks_is_refused(configuration):
    require_service_deployable(
        {"deploymentConfiguration": {"strategy": "ROLLING", "bakeTimeInMinutes": 1}}, DEPLOY
    )
    with pytest.raises(Refused):
        require_service_deployable({"deploymentConfiguration": configuration}, DEPLOY)


def inspect_container(letter, host=(), config=(), networks=("bridge",)):
    return {
        "Id": letter * 64,
        "HostConfig": {"ShmSize": 64, "MaskedPaths": ["/proc/keys"], "PidsLimit": None, **dict(host)},
        "Config": {"Hostname": letter * 12, "Labels": {"rescind.key": letter}, "User": "", **dict(config)},
        "NetworkSettings": {"Networks": dict.fromkeys(networks)},
    }


@pytest.mark.parametrize(
    ("old", "lost"),
    [
        ({}, []),
        ({"host": {"RestartPolicy": {"Name": "no", "MaximumRetryCount": 0}, "NetworkMode": "host"}}, []),
        ({"config": {"Cmd": ["old"], "WorkingDir": "/app", "Labels": {"version": "1"}}}, []),
        ({"host": {"PidsLimit": 100, "ShmSize": 128}}, ["ShmSize", "PidsLimit"]),
        ({"host": {"InventedLater": ["gpu"]}}, ["InventedLater"]),
        ({"config": {"User": "7", "Labels": {"traefik.enable": "true"}}}, ["Labels", "User"]),
        ({"networks": ("bridge", "db")}, ["the networks bridge and db"]),
    ],
)
def test_container_settings_that_neither_its_image_nor_the_request_supplies_are_lost(old, lost):
    image = {"Config": {"WorkingDir": "/app", "Labels": {"version": "1"}}}
    new = inspect_container("b", host={"MaskedPaths": ["/proc/keys", "/proc/newer"]})
    assert find_lost_settings(inspect_container("a", **old), image, new) == lost

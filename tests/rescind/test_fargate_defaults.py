"""A new Fargate service takes the network and the role that its request omits from the worker's settings."""

import os
import uuid
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from botocore.exceptions import ClientError, ReadTimeoutError

from embedded.environment import SUBNET, only
from rescind import Applied, Call, Receipt
from rescind.evidence import Refused
from rescind.tools._aws import ec2_client, ecs_client
from rescind.tools._deployment import Unfinished
from rescind.tools.ecs import DeployService, deploy_service, find_service, restore_service
from tests.rescind.tools.attempts import ATTEMPT_SECONDS, AttemptRunner
from tests.rescind.tools.aws_stubs import handle_aws_event
from tests.support.compose_file import services

ROLE = "arn:aws:iam::123456789012:role/worker"
OWN_ROLE = "arn:aws:iam::123456789012:role/own"


@pytest.fixture
def service(stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """An unused service name, in the environment that `make up` gives a worker."""
    monkeypatch.setattr("rescind.tools._aws.READ_TIMEOUT_SECONDS", ATTEMPT_SECONDS)
    name = f"web-{uuid.uuid4().hex}"
    with only(stack_environment | {"RESCIND_AWS_SHOWN_WITHIN": "0"}):
        yield name
        with suppress(ClientError):
            ecs_client().delete_service(cluster="default", service=name, force=True)
        for arn in list_definitions(name):
            ecs_client().deregister_task_definition(taskDefinition=arn)


def build_call(service: str, **fields: Any) -> Call[DeployService]:
    request = DeployService(cluster="default", service=service, image="web:1", **fields)
    key = uuid.uuid4().hex
    return Call(request=request, key=key, undo_key=f"{key}-u")


def list_definitions(service: str) -> list[str]:
    return ecs_client().list_task_definitions(familyPrefix=service, status="ACTIVE")["taskDefinitionArns"]


def read_service(service: str) -> tuple[list[str], list[str], str | None]:
    """Return the service's subnets, security groups and execution role."""
    (found,) = ecs_client().describe_services(cluster="default", services=[service])["services"]
    vpc = found.get("networkConfiguration", {}).get("awsvpcConfiguration", {})
    definition = ecs_client().describe_task_definition(taskDefinition=found["taskDefinition"])[
        "taskDefinition"
    ]
    return vpc.get("subnets", []), vpc.get("securityGroups", []), definition.get("executionRoleArn")


def configure_worker() -> tuple[list[str], list[str]]:
    """Set all three defaults, and return the subnets and the security groups."""
    subnets = [each["SubnetId"] for each in ec2_client().describe_subnets()["Subnets"][1:3]]
    group = ec2_client().describe_security_groups(GroupNames=["default"])["SecurityGroups"][0]["GroupId"]
    os.environ["RESCIND_ECS_SUBNETS"] = ", ".join(subnets)
    os.environ["RESCIND_ECS_SECURITY_GROUPS"] = group
    os.environ["RESCIND_ECS_EXECUTION_ROLE"] = ROLE
    return subnets, [group]


@pytest.mark.parametrize("region", ["us-east-1", "eu-central-1"])
async def test_local_services_and_compose_supply_a_subnet(service: str, region: str) -> None:
    os.environ.update(AWS_REGION=region, AWS_DEFAULT_REGION=region)
    await AttemptRunner().run(deploy_service, build_call(service))
    assert read_service(service) == ([services()["worker"]["environment"]["RESCIND_ECS_SUBNETS"]], [], None)


async def test_defaults_fill_the_service_and_the_undo_does_not_need_them(service: str) -> None:
    subnets, groups = configure_worker()
    attempts = AttemptRunner()
    call = build_call(service)
    stored = call.model_dump_json()
    result = await attempts.run(deploy_service, call)
    assert read_service(service) == (subnets, groups, ROLE)
    assert call.model_dump_json() == stored

    os.environ["RESCIND_ECS_SUBNETS"] = "subnet-gone"
    assert await attempts.run(find_service, call) == Applied(result=result)
    await attempts.run(restore_service, Receipt(call=call, result=result, before=attempts.image))
    assert list_definitions(service) == []


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"subnets": [SUBNET]}, ([SUBNET], [], ROLE)),
        ({"subnets": [SUBNET], "execution_role": OWN_ROLE}, ([SUBNET], [], OWN_ROLE)),
        ({"launch_type": "EC2"}, ([], [], None)),
    ],
)
async def test_request_takes_precedence(service: str, fields: dict[str, Any], expected: object) -> None:
    configure_worker()
    await AttemptRunner().run(deploy_service, build_call(service, **fields))
    assert read_service(service) == expected


async def test_own_security_groups_join_the_default_subnets(service: str) -> None:
    subnets, groups = configure_worker()
    os.environ["RESCIND_ECS_SECURITY_GROUPS"] = "sg-unused"
    await AttemptRunner().run(deploy_service, build_call(service, security_groups=groups))
    assert read_service(service) == (subnets, groups, ROLE)


async def test_fake_ecs_accepts_any_security_group_without_subnets(service: str) -> None:
    await AttemptRunner().run(deploy_service, build_call(service, security_groups=["sg-own"]))
    assert read_service(service) == ([SUBNET], ["sg-own"], None)


async def test_existing_service_gets_no_defaults(service: str) -> None:
    await AttemptRunner().run(deploy_service, build_call(service))
    configure_worker()
    await AttemptRunner().run(deploy_service, build_call(service))
    assert read_service(service) == ([SUBNET], [], None)


@pytest.mark.parametrize(("has_recorded_defaults", "subnets"), [(True, [SUBNET]), (False, [])])
async def test_retry_sends_what_the_first_attempt_sent(
    service: str, subnets: list[str], *, has_recorded_defaults: bool
) -> None:
    """The first request may still arrive. Workers of 0.9.0 recorded no defaults, and sent none."""

    def time_out(**_: object) -> None:
        raise ReadTimeoutError(endpoint_url="ecs")

    attempts = AttemptRunner()
    call = build_call(service)
    with handle_aws_event("before-call.*.CreateService", time_out), pytest.raises(Unfinished):
        await attempts.run(deploy_service, call)
    if not has_recorded_defaults:
        del attempts.image["defaults"]
    configure_worker()
    await attempts.run(deploy_service, call)
    assert read_service(service) == (subnets, [], None)


async def test_without_the_setting_ecs_decides_and_its_refusal_names_the_setting(service: str) -> None:
    def refuse_as_aws(**_: object) -> None:
        message = "Network Configuration must be provided when networkMode 'awsvpc' is specified."
        error = {"Code": "InvalidParameterException", "Message": message}
        raise ClientError({"Error": error, "ResponseMetadata": {"HTTPStatusCode": 400}}, "CreateService")

    del os.environ["RESCIND_ECS_SUBNETS"]
    with (
        handle_aws_event("before-call.*.CreateService", refuse_as_aws),
        pytest.raises(Refused, match="RESCIND_ECS_SUBNETS"),
    ):
        await AttemptRunner().run(deploy_service, build_call(service))
    assert list_definitions(service) == []

    await AttemptRunner().run(deploy_service, build_call(service))  # an emulator needs no subnets
    assert read_service(service) == ([], [], None)


@pytest.mark.parametrize(("subnets", "names_setting"), [([], True), (["subnet-own"], False)])
async def test_unknown_subnet_is_blamed_on_the_setting_only_if_it_came_from_there(
    service: str, subnets: list[str], *, names_setting: bool
) -> None:
    os.environ["RESCIND_ECS_SUBNETS"] = "subnet-gone"
    with pytest.raises(Refused) as refusal:
        await AttemptRunner().run(deploy_service, build_call(service, subnets=subnets))
    assert ("RESCIND_ECS_SUBNETS" in str(refusal.value)) is names_setting
    assert list_definitions(service) == []

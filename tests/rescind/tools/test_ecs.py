"""The ECS tool against a server that speaks ECS's API: a complete deployment, or everything as it was."""

import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import boto3
import pytest
from botocore.config import Config
from moto.moto_api._internal.models import moto_api_backend

from embedded.aws import Remembering as RememberingAws
from rescind import Absent, Applied, Call, Grade, Receipt, Unknown
from rescind.evidence import Conflict, NothingHappened, Refused
from rescind.tools._deployment import DeploymentBeforeImage
from rescind.tools.ecs import (
    DeployedService,
    DeployService,
    deploy_service,
    find_service,
    restore_service,
)
from rescind.tools.ecs._read import StillRollingOut
from tests.rescind.tools.attempts import ATTEMPT_SECONDS, AttemptRunner
from tests.rescind.tools.aws_stubs import handle_aws_event, serve_fake_aws, stub_aws_response
from tests.support.faults import servers

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient


@pytest.fixture
def ecs(moto_url: str, aws: None, monkeypatch: pytest.MonkeyPatch) -> Iterator[ECSClient]:
    """The provider's own client, with a cluster `test` in which new tasks run at once."""
    monkeypatch.setenv("MOTO_ECS_SERVICE_RUNNING", "1")  # so many tasks of a new service run, says moto
    client = with_cluster(moto_url, monkeypatch)
    yield client
    for arn in client.list_services(cluster="test")["serviceArns"]:
        client.delete_service(cluster="test", service=arn, force=True)


def with_cluster(url: str, monkeypatch: pytest.MonkeyPatch) -> ECSClient:
    """The client of an ECS with that cluster, to which the worker's environment points."""
    monkeypatch.setenv("RESCIND_ECS_ENDPOINT", url)
    client = boto3.session.Session().client("ecs", endpoint_url=url, config=Config(proxies={}))
    client.create_cluster(clusterName="test")
    return client


@pytest.fixture
def service() -> str:
    """A name that no other test uses."""
    return f"web-{uuid.uuid4().hex}"


def wanted(service: str, version: str = "1", **changes: Any) -> Call[DeployService]:
    plain = {
        "cluster": "test",
        "service": service,
        "image": f"web:{version}",
        "environment": {"VERSION": version},
    }
    key = f"rsc-{version}-{service[-20:]}"
    return Call(request=DeployService.model_validate(plain | changes), key=key, undo_key=f"{key}-u")


def receipt(call: Call[DeployService], result: DeployedService) -> Receipt[DeployService, DeployedService]:
    return Receipt(call=call, result=result)


def snapshot(ecs: ECSClient, service: str) -> dict[str, Any]:
    """The service with its tags and all active task definitions of its family."""
    found = ecs.describe_services(cluster="test", services=[service], include=["TAGS"])["services"]
    kept = ("taskDefinition", "desiredCount", "tags", "launchType", "status")
    return {
        "services": [
            {name: each.get(name) for name in kept} for each in found if each.get("status") != "INACTIVE"
        ],
        "definitions": ecs.list_task_definitions(familyPrefix=service, status="ACTIVE")["taskDefinitionArns"],
    }


async def test_new_service_deploys_once_and_undo_deletes_it(ecs: ECSClient, service: str) -> None:
    """It runs the image, is found, is deployed once for two calls, and its undo deletes it."""
    before, attempts, call = snapshot(ecs, service), AttemptRunner(), wanted(service)
    result = await attempts.run(deploy_service, call)
    after = snapshot(ecs, service)
    assert after["services"][0]["taskDefinition"] == result.task_definition
    assert await attempts.run(deploy_service, call) == result
    assert snapshot(ecs, service) == after
    assert await attempts.run(find_service, call) == Applied[DeployedService](result=result)
    undone = await attempts.run(restore_service, receipt(call, result))
    assert (undone.grade, undone.detail) == (Grade.EQUIVALENT, f"{service}:1 stays listed as INACTIVE")
    assert snapshot(ecs, service) == before
    assert (await attempts.run(restore_service, receipt(call, result))).grade is Grade.NOTHING
    assert await attempts.run(find_service, call) == Absent()


async def test_undo_of_new_revision_restores_previous_revision(ecs: ECSClient, service: str) -> None:
    """It replaces the first in the same service, and its undo lets the service run the first again."""
    await AttemptRunner().run(deploy_service, wanted(service))
    before, attempts, call = snapshot(ecs, service), AttemptRunner(), wanted(service, "2")
    result = await attempts.run(deploy_service, call)
    assert snapshot(ecs, service)["services"][0]["taskDefinition"] == result.task_definition
    assert await attempts.run(deploy_service, call) == result
    assert await attempts.run(find_service, call) == Applied[DeployedService](result=result)
    undo = receipt(call, result).model_copy(update={"before": attempts.image})
    assert (await attempts.run(restore_service, undo)).grade is Grade.EQUIVALENT
    assert snapshot(ecs, service) == before
    assert (await attempts.run(restore_service, undo)).grade is Grade.NOTHING
    assert snapshot(ecs, service) == before


@pytest.fixture
def lagging(aws: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ECSClient]:
    """The client of an ECS that shows the tools what was there up to a second ago."""
    with serve_fake_aws(RememberingAws(tmp_path / "aws.jsonl")) as url:
        monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "2")
        yield with_cluster(url, monkeypatch)


async def test_ecs_shows_what_was_there_before(lagging: ECSClient, service: str) -> None:
    """Old answers neither fail a deployment nor let its undo, or a lookup, believe that there is none."""
    before, attempts, call = snapshot(lagging, service), AttemptRunner(), wanted(service)
    result = await attempts.run(deploy_service, call)
    newer, second = AttemptRunner(), wanted(service, "2")
    changed = await newer.run(deploy_service, second)
    assert snapshot(lagging, service)["services"][0]["taskDefinition"] == changed.task_definition
    assert await newer.run(find_service, second) == Applied[DeployedService](result=changed)
    undo = receipt(second, changed).model_copy(update={"before": newer.image})
    assert (await newer.run(restore_service, undo)).grade is Grade.EQUIVALENT
    assert snapshot(lagging, service)["services"][0]["taskDefinition"] == result.task_definition
    undo = receipt(call, result).model_copy(update={"before": attempts.image})
    assert (await attempts.run(restore_service, undo)).grade is Grade.EQUIVALENT
    assert snapshot(lagging, service) == before


async def test_undo_with_delayed_stale_response_restores_previous_revision(
    lagging: ECSClient, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It tells of when it was asked for; by then ECS could still show what was there before."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "1")
    first = await AttemptRunner().run(deploy_service, wanted(service))
    attempts, call = AttemptRunner(), wanted(service, "2")
    changed = await attempts.run(deploy_service, call)
    asked = list[str]()

    def late(model: Any, **_: Any) -> None:
        asked.append(model.name)
        if asked[-2:] == ["UpdateService", "DescribeServices"]:
            time.sleep(1.1)

    with handle_aws_event("after-call.ecs", late):
        await attempts.run(restore_service, receipt(call, changed))
    assert snapshot(lagging, service)["services"][0]["taskDefinition"] == first.task_definition


@pytest.fixture
def disagreeing(lagging: ECSClient) -> Iterator[list[str]]:
    """Every second answer of ECS to the tools shows no service; the list is of all requests."""
    asked = list[str]()

    def old(model: Any, parsed: dict[str, Any], **_: Any) -> None:
        asked.append(model.name)
        if model.name == "DescribeServices" and asked.count(model.name) % 2 == 0:
            parsed["services"] = []

    with handle_aws_event("after-call.ecs", old):
        yield asked


async def test_undo_deletes_service_missing_from_one_response(
    lagging: ECSClient, disagreeing: list[str], service: str
) -> None:
    """The undo has seen it, so it is deleted, whatever the next answer is."""
    before, attempts, call = snapshot(lagging, service), AttemptRunner(), wanted(service)
    result = await attempts.run(deploy_service, call)
    disagreeing.clear()
    undo = receipt(call, result).model_copy(update={"before": attempts.image})
    assert (await attempts.run(restore_service, undo)).grade is Grade.EQUIVALENT
    assert snapshot(lagging, service) == before


async def test_unhealthy_service_missing_from_one_response_is_rolled_back(
    lagging: ECSClient, disagreeing: list[str], service: str
) -> None:
    """It is taken back all the same, as the error says."""
    before = snapshot(lagging, service)

    def failed(parsed: dict[str, Any], **_: Any) -> None:
        for each in parsed["services"]:
            each["deployments"][0]["rolloutState"] = "FAILED"

    with (
        handle_aws_event("after-call.ecs.DescribeServices", failed),
        pytest.raises(Refused, match="previous state was restored"),
    ):
        await AttemptRunner().run(deploy_service, wanted(service))
    assert snapshot(lagging, service) == before


async def test_ecs_has_too_many_questions(ecs: ECSClient, service: str) -> None:
    """A question that is refused during a deployment says nothing of it: it goes on, and another attempt watches."""
    await AttemptRunner().run(deploy_service, wanted(service))
    attempts, call = AttemptRunner(), wanted(service, "2")

    def throttled(**_: Any) -> None:
        room.enter_context(stub_aws_response("DescribeServices", 400, "ThrottlingException"))

    with (
        ExitStack() as room,
        handle_aws_event("after-call.ecs.UpdateService", throttled),
        pytest.raises(StillRollingOut, match="status could not be read"),
    ):
        await attempts.run(deploy_service, call)
    found = await attempts.run(find_service, call)
    assert isinstance(found, Applied)
    assert snapshot(ecs, service)["services"][0]["taskDefinition"] == found.result.task_definition


async def test_deployment_without_rollout_state_completes_by_task_count(ecs: ECSClient, service: str) -> None:
    """Behind a Classic Load Balancer ECS gives none; then the number of tasks tells."""

    def without(parsed: dict[str, Any], **_: Any) -> None:
        for each in parsed["services"]:
            for deployment in each["deployments"]:
                deployment.pop("rolloutState", None)

    with handle_aws_event("after-call.ecs.DescribeServices", without):
        assert (await AttemptRunner().run(deploy_service, wanted(service))).changed


async def test_deploy_over_deregistered_revision_is_rejected(ecs: ECSClient, service: str) -> None:
    """It could not be deployed again, so the step is refused before anything is done."""
    first = await AttemptRunner().run(deploy_service, wanted(service))
    ecs.deregister_task_definition(taskDefinition=first.task_definition)
    before = snapshot(ecs, service)
    with pytest.raises(Refused, match="an undo could not redeploy it"):
        await AttemptRunner().run(deploy_service, wanted(service, "2"))
    assert snapshot(ecs, service) == before


FURNISHED: dict[str, Any] = {
    "requiresCompatibilities": ["FARGATE"],
    "networkMode": "awsvpc",
    "cpu": "1024",
    "memory": "2048",
    "taskRoleArn": "arn:aws:iam::123456789012:role/web",
    "executionRoleArn": "arn:aws:iam::123456789012:role/pull",
}


def container(name: str) -> dict[str, Any]:
    return {
        "name": name,
        "image": f"{name}:1",
        "essential": True,
        "portMappings": [{"containerPort": 8080}],
        "environment": [{"name": "DATABASE", "value": "orders"}, {"name": "VERSION", "value": "1"}],
        "secrets": [{"name": "TOKEN", "valueFrom": "arn:aws:ssm:x"}],
        "logConfiguration": {"logDriver": "awslogs", "options": {"awslogs-group": "web"}},
    }


def furnished(ecs: ECSClient, service: str, *containers: str) -> None:
    """A service with all that people give to one, as something else than the tool has made it."""
    made = ecs.register_task_definition(
        family=service, containerDefinitions=[container(name) for name in containers], **FURNISHED
    )
    arn = made["taskDefinition"].get("taskDefinitionArn", "")
    ecs.create_service(
        cluster="test", serviceName=service, taskDefinition=arn, desiredCount=1, launchType="FARGATE"
    )


async def test_another_image_for_a_furnished_service(ecs: ECSClient, service: str) -> None:
    """Ports, secrets, log, roles and size stay; a variable of the request is set beside those that are there."""
    furnished(ecs, service, "proxy", service)
    result = await AttemptRunner().run(deploy_service, wanted(service, "2", memory=4096))
    now: Any = ecs.describe_task_definition(taskDefinition=result.task_definition)["taskDefinition"]
    assert {name: now[name] for name in FURNISHED} == FURNISHED | {"memory": "4096"}
    proxy, main = now["containerDefinitions"]
    assert proxy.items() >= container("proxy").items()
    assert (
        main.items()
        >= {
            **container(service),
            "image": "web:2",
            "environment": [{"name": "DATABASE", "value": "orders"}, {"name": "VERSION", "value": "2"}],
        }.items()
    )


async def test_it_is_not_clear_which_container_is_meant(ecs: ECSClient, service: str) -> None:
    """With several, none of which is called like the service, nothing is done."""
    furnished(ecs, service, "one", "two")
    before = snapshot(ecs, service)
    with pytest.raises(Refused, match="cannot choose a container"):
        await AttemptRunner().run(deploy_service, wanted(service, "2"))
    assert snapshot(ecs, service) == before


async def test_incomplete_deployment_is_rolled_back_after_its_time_limit(
    aws: None, service: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After its limit it is refused and taken back; before it, a later attempt goes on waiting."""
    monkeypatch.setenv("MOTO_ECS_SERVICE_RUNNING", "0")
    moto_api_backend.reset()  # an earlier `RememberingAws` has patched this process's moto to run every task
    with servers.aws() as url:
        await never_complete(with_cluster(url, monkeypatch), service)


async def never_complete(ecs: ECSClient, service: str) -> None:
    before, attempts = snapshot(ecs, service), AttemptRunner()
    with pytest.raises(Refused, match="was not healthy after"):
        await attempts.run(deploy_service, wanted(service, healthy_within=0.2))
    assert snapshot(ecs, service) == before
    slow = AttemptRunner()
    with pytest.MonkeyPatch.context() as patch:
        # The attempt stops polling at once, but has time for its writes.
        patch.setattr("rescind.tools.ecs._rollout._REQUEST_RESERVE_SECONDS", ATTEMPT_SECONDS)
        with pytest.raises(Exception, match="not complete yet"):
            await slow.run(deploy_service, wanted(service, "2"))
        assert len(snapshot(ecs, service)["services"]) == 1
        found = await slow.run(find_service, wanted(service, "2"))
    assert isinstance(found, Applied)
    assert found.partial
    await slow.run(restore_service, receipt(wanted(service, "2"), found.result))
    assert snapshot(ecs, service) == before
    assert await slow.run(find_service, wanted(service, "2")) == Absent()


async def test_there_is_no_such_cluster(ecs: ECSClient, service: str) -> None:
    """The call is refused before anything is registered."""
    before = snapshot(ecs, service)
    with pytest.raises(Exception, match="Cluster not found"):
        await AttemptRunner().run(deploy_service, wanted(service, cluster="nowhere"))
    assert snapshot(ecs, service) == before


async def test_undo_after_later_deployment_raises_conflict(ecs: ECSClient, service: str) -> None:
    """The undo is a conflict, and what they deployed goes on running."""
    await AttemptRunner().run(deploy_service, wanted(service))
    attempts, call = AttemptRunner(), wanted(service, "2")
    result = await attempts.run(deploy_service, call)
    await AttemptRunner().run(deploy_service, wanted(service, "3"))
    after = snapshot(ecs, service)
    assert isinstance(await attempts.run(find_service, call), Unknown)
    with pytest.raises(Conflict, match="has been redeployed"):
        await attempts.run(restore_service, receipt(call, result))
    assert snapshot(ecs, service) == after


async def test_simultaneous_deployment_is_not_rolled_back(ecs: ECSClient, service: str) -> None:
    other = await AttemptRunner().run(deploy_service, wanted(service))
    await AttemptRunner().run(deploy_service, wanted(service, "2"))
    attempts, call = AttemptRunner(), wanted(service, "3")

    def redeploy(**_: Any) -> None:
        ecs.update_service(cluster="test", service=service, taskDefinition=other.task_definition)

    with handle_aws_event("after-call.ecs.UpdateService", redeploy), pytest.raises(StillRollingOut):
        await attempts.run(deploy_service, call)
    assert isinstance(await attempts.run(find_service, call), Unknown)
    assert len(snapshot(ecs, service)["definitions"]) == 3


async def test_lookup_keeps_an_unhealthy_service(ecs: ECSClient, service: str) -> None:
    attempts = AttemptRunner()
    await attempts.run(deploy_service, wanted(service))
    after = snapshot(ecs, service)

    def stop_tasks(parsed: dict[str, Any], **_: Any) -> None:
        parsed["services"][0]["runningCount"] = 0

    with handle_aws_event("after-call.ecs.DescribeServices", stop_tasks):
        found = await attempts.run(find_service, wanted(service, healthy_within=0.1))
    assert isinstance(found, Applied)
    assert found.partial
    assert snapshot(ecs, service) == after


async def test_undo_keeps_created_service_that_was_scaled_or_redeployed(ecs: ECSClient, service: str) -> None:
    """The service that the step made is not deleted."""
    attempts, call = AttemptRunner(), wanted(service)
    result = await attempts.run(deploy_service, call)
    ecs.update_service(cluster="test", service=service, desiredCount=3)
    after = snapshot(ecs, service)
    with pytest.raises(Conflict, match="scaled to 3"):
        await attempts.run(restore_service, receipt(call, result))
    assert snapshot(ecs, service) == after
    await AttemptRunner().run(deploy_service, wanted(service, "2"))
    after = snapshot(ecs, service)
    assert isinstance(await attempts.run(find_service, call), Unknown)
    with pytest.raises(Conflict, match="has been redeployed"):
        await attempts.run(restore_service, receipt(call, result))
    assert snapshot(ecs, service) == after


async def test_undo_with_deregistered_previous_definition_raises_conflict(
    ecs: ECSClient, service: str
) -> None:
    """The undo is a conflict, and the new revision goes on running."""
    first = await AttemptRunner().run(deploy_service, wanted(service))
    attempts, call = AttemptRunner(), wanted(service, "2")
    result = await attempts.run(deploy_service, call)
    ecs.deregister_task_definition(taskDefinition=first.task_definition)
    after = snapshot(ecs, service)
    with pytest.raises(Conflict, match="has been deregistered"):
        await attempts.run(restore_service, receipt(call, result))
    assert snapshot(ecs, service) == after


async def test_undoing_a_deployment_that_never_was(ecs: ECSClient, service: str) -> None:
    """Nothing is undone, although the service is there."""
    await AttemptRunner().run(deploy_service, wanted(service))
    before, call = snapshot(ecs, service), wanted(service, "2")
    never = DeployedService(
        service=service, task_definition=f"arn:aws:ecs::task-definition/{service}:9", previous=None
    )
    undone = await AttemptRunner().run(restore_service, receipt(call, never))
    assert undone.grade is Grade.NOTHING
    assert snapshot(ecs, service) == before


async def test_undo_after_manual_service_deletion_deregisters_definition(
    ecs: ECSClient, service: str
) -> None:
    """The undo retires the task definition, and there is nothing else to do."""
    before, attempts, call = snapshot(ecs, service), AttemptRunner(), wanted(service)
    result = await attempts.run(deploy_service, call)
    ecs.delete_service(cluster="test", service=service, force=True)
    await attempts.run(restore_service, receipt(call, result))
    assert snapshot(ecs, service) == before


@pytest.mark.parametrize("there", [False, True])
@pytest.mark.parametrize("point", ["registered", "deployed"])
async def test_interrupted_deployment_can_be_undone_or_completed(
    ecs: ECSClient, service: str, point: str, *, there: bool
) -> None:
    """A registration is a partial effect, which the undo removes; another attempt completes either."""
    previous = None
    if there:
        previous = (await AttemptRunner().run(deploy_service, wanted(service))).task_definition
    before, call = snapshot(ecs, service), wanted(service, "2")
    attempts = AttemptRunner()
    attempts.image = DeploymentBeforeImage(previous=previous).model_dump()

    def half_way() -> str:
        tags: Any = [{"key": "rescind:key", "value": call.key}]
        containers: Any = [{"name": "web", "image": "web:2", "memory": 64}]
        made = ecs.register_task_definition(family=service, containerDefinitions=containers, tags=tags)
        arn = made["taskDefinition"].get("taskDefinitionArn", "")
        if point == "deployed" and there:
            ecs.update_service(cluster="test", service=service, taskDefinition=arn)
        elif point == "deployed":
            ecs.create_service(
                cluster="test",
                serviceName=service,
                taskDefinition=arn,
                desiredCount=1,
                launchType="EC2",
                tags=tags,
            )
        return arn

    arn = half_way()
    after = snapshot(ecs, service)
    found = await attempts.run(find_service, call)
    assert isinstance(found, Applied)
    assert (found.partial, snapshot(ecs, service)) == (point == "registered", after)
    if point == "registered":
        await attempts.run(restore_service, receipt(call, found.result))
        assert snapshot(ecs, service) == before
        arn = half_way()
    result = await attempts.run(deploy_service, call)
    assert (result.task_definition, result.previous) == (arn, previous)
    await attempts.run(restore_service, receipt(call, result))
    assert snapshot(ecs, service) == before


async def test_deploy_to_unreachable_endpoint_raises_connection_error(
    ecs: ECSClient, service: str, closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing happened."""
    monkeypatch.setenv("RESCIND_ECS_ENDPOINT", f"http://{closed_address}")
    with pytest.raises(Exception, match="Could not connect"):
        await AttemptRunner().run(deploy_service, wanted(service))


async def test_no_time_is_left(ecs: ECSClient, service: str) -> None:
    """Nothing is sent that could not be answered within the attempt."""
    before = snapshot(ecs, service)
    with pytest.raises(NothingHappened):
        await AttemptRunner().run(deploy_service, wanted(service), seconds=3)
    assert snapshot(ecs, service) == before

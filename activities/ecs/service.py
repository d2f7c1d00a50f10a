"""The tool that deploys a service on Amazon ECS."""

import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Literal

from pydantic import Field
from temporalio import activity

from activities._aws import ecs_client, enough_time
from activities._deployment import Before, Unhealthy, failed
from activities.ecs._read import (
    ATTEMPT_SECONDS,
    StillRollingOut,
    began,
    current,
    definition_of,
    is_active,
    key_of_definition,
    key_of_service,
    registered,
    seen,
    wait_until_deployed,
    wait_until_gone,
)
from activities.ecs._write import create, register, update
from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind.evidence import Conflict, Refused, before_writing
from rescind.evidence.aws import proves

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import ServiceTypeDef, TaskDefinitionTypeDef


class DeployService(Request):
    """Run a service from an image; an existing service keeps all that is not asked for here.

    Attributes:
        cluster: A cluster that is there.
        service: The name of the service, and of its family of task definitions.
        image: The image.
        command: The command; empty is what runs now, or the image's own.
        environment: Variables for the container, beside those that it has; no secrets, since requests are kept.
        cpu: CPU units of a task; None is what runs now, or 256.
        memory: MiB of a task; None is what runs now, or 512.
        tasks: How many tasks a service that is made anew runs.
        launch_type: What a service that is made anew runs on.
        subnets: Subnets for a service that is made anew; needed by FARGATE on AWS.
        security_groups: The same for security groups.
        execution_role: The ARN of the role that pulls the image, where one is needed.
        healthy_within: Seconds in which the deployment has to be complete.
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


class DeployedService(Result):
    """A deployed revision: its task definition, and the one that the service ran before, if it was there."""

    service: str
    task_definition: str
    previous: str | None


@activity.defn(no_thread_cancel_exception=True)
def deploy_service(call: Call[DeployService]) -> DeployedService:
    """Register a revision, deploy it, and wait until it is complete; or put everything back.

    Raises:
        Refused: What the service runs could not be deployed again, so that the step could not be undone.
    """
    asked, client = call.request, ecs_client()
    with before_writing(proves):
        found = current(client, asked.cluster, asked.service)
        ours = registered(client, asked.service, call.key)
        runs = found.get("taskDefinition") if found else None
        now = _restorable(client, asked, runs) if runs and runs not in ours else None
    if runs in ours:
        before = remembered(Before) or Before(previous=None)
    else:
        before = remember_blocking(Before(previous=runs, at=datetime.now(UTC)))
    definition, since = next(iter([runs] if runs in ours else ours), None), None
    try:
        definition = definition or register(client, asked, call.key, now)
        if runs != definition:
            update(client, asked, definition) if before.previous else create(
                client, asked, call.key, definition
            )
        since = began(found) if found and runs == definition else time.time()
        wait_until_deployed(client, asked, definition, instead=[before.previous], since=since)
    except StillRollingOut:
        raise
    except Exception as error:
        raise _after(client, call, before, error, definition, asked_for=since is not None) from error
    return DeployedService(service=asked.service, task_definition=definition, previous=before.previous)


@activity.defn(no_thread_cancel_exception=True)
def restore_service(receipt: Receipt[DeployService, DeployedService]) -> Restoration:
    """Deploy the previous revision again, or delete the service that was made, unless somebody changed it since."""
    call, made, client = receipt.call, receipt.result, ecs_client()
    before = receipt.before_as(Before)
    with before_writing(proves):
        found = seen(client, call, before.at if before else None)
        is_there = is_active(client, made.task_definition)
    if not is_there and (found is None or found.get("taskDefinition") != made.task_definition):
        return Restoration.nothing("the task definition of this step is retired, and no service runs it")
    if found is not None:
        _refuse_if_changed(client, found, call, made)
    _take_back(client, call, found, made.previous, made.task_definition)
    return Restoration.equivalent(f"{made.task_definition.rpartition('/')[2]} stays listed as INACTIVE")


@activity.defn(no_thread_cancel_exception=True)
def find_service(call: Call[DeployService]) -> Applied[DeployedService] | Absent | Unknown:
    """Tell by the task definition that carries the call's key, and wait for a deployment that is under way.

    What an attempt left unfinished is taken back, since it is neither a deployment nor nothing: this is only
    asked when no attempt works on it any more.

    Raises:
        StillRollingOut: To be asked again.
        NothingHappened: The same.
        Refused: The deployment failed; it was taken back.
    """
    asked, client, before = call.request, ecs_client(), remembered(Before)
    if before is None:
        return Absent()  # nothing is registered before that is remembered
    found = seen(client, call, before.at)
    runs = found.get("taskDefinition", "") if found else ""
    ours = registered(client, asked.service, call.key)
    if found and runs not in ours and key_of_definition(client, runs) == call.key:
        ours = [runs, *ours]
    if found and runs not in ours and key_of_service(found) == call.key:
        return Unknown(
            why=f"the service {asked.service!r} was made by this call and deployed by somebody since"
        )
    if runs not in ours:
        if ours:
            _take_back(client, call, found, before.previous)
        return Absent()
    try:
        since = began(found) if found else time.time()
        wait_until_deployed(client, asked, runs, instead=[before.previous], since=since)
    except Unhealthy as error:
        raise _after(client, call, before, error, runs) from error
    return Applied(
        result=DeployedService(service=asked.service, task_definition=runs, previous=before.previous)
    )


DEPLOY_SERVICE = Tool(
    name="ecs.deploy",
    description=(
        "Deploy an image as a service on Amazon ECS and wait until it is healthy; the undo deploys what ran before, "
        "or deletes the service if there was none."
    ),
    forward=deploy_service,
    compensate=restore_service,
    lookup=find_service,
    is_reversible=True,
    acts_on=("ecs/{cluster}/{service}",),
    risk=Risk.MEDIUM,
    timeout=timedelta(seconds=ATTEMPT_SECONDS),
    retries=Retries(tries=30, longest_wait=timedelta(seconds=5)),
    undo_timeout=timedelta(seconds=30),
    undo_retries=Retries(tries=30, longest_wait=timedelta(seconds=10)),
    late_for=timedelta(seconds=2),
    proves=proves,
)


def _restorable(client: "ECSClient", asked: DeployService, runs: str) -> "TaskDefinitionTypeDef":
    """What the service runs.

    Raises:
        Refused: It was retired, so that ECS would not deploy it again.
    """
    found = definition_of(client, runs)
    if found is None or found.get("status") != "ACTIVE":
        raise Refused(
            f"the service {asked.service!r} runs {runs}, which was retired, so that it could not be deployed again and "
            "the step could not be undone. Nothing was done. Deploy a revision that is ACTIVE by hand first"
        )
    return found


def _after(
    client: "ECSClient",
    call: Call[DeployService],
    before: Before,
    error: Exception,
    definition: str | None,
    *,
    asked_for: bool = True,
) -> Exception:
    """The error to raise; what ECS was not asked to deploy, or refused to, is only retired."""

    def take_back() -> None:
        if asked_for:
            found = seen(client, call, before.at)  # which one answer may not show, although another has
            _take_back(client, call, found, before.previous, definition)
        else:
            _retire(client, call, definition)

    now = "What ran before runs again" if asked_for else "What ran before runs"
    return failed(f"the deployment of {call.request.service!r}", error, proves, take_back, now=now)


def _take_back(
    client: "ECSClient",
    call: Call[DeployService],
    found: "ServiceTypeDef | None",
    previous: str | None,
    definition: str | None = None,
) -> None:
    """Let the service be as it was, then retire our task definitions.

    Args:
        client: The client.
        call: The call.
        found: The service as `seen` has it.
        previous: The task definition that it ran before; None is no service.
        definition: The one that it was to run.

    Raises:
        StillRollingOut: What was asked for is not complete yet; to be called again.
    """
    asked = call.request
    ours = {*registered(client, asked.service, call.key), *filter(None, [definition])}
    runs = found.get("taskDefinition") if found else None
    if previous and (runs in ours or runs == previous):
        # Also where ECS shows it already: that may be what was there before the step.
        update(client, asked, previous)
        wait_until_deployed(client, asked, previous, instead=ours, since=time.time())
    elif found and key_of_service(found) == call.key:
        if found.get("status") == "ACTIVE":
            enough_time()
            client.delete_service(cluster=asked.cluster, service=asked.service, force=True)
        wait_until_gone(client, asked.cluster, asked.service)
    _retire(client, call, definition)


def _retire(client: "ECSClient", call: Call[DeployService], definition: str | None) -> None:
    for each in {*registered(client, call.request.service, call.key), *filter(None, [definition])}:
        enough_time()
        client.deregister_task_definition(taskDefinition=each)


def _refuse_if_changed(
    client: "ECSClient", found: "ServiceTypeDef", call: Call[DeployService], made: DeployedService
) -> None:
    runs, shown = found.get("taskDefinition"), f"the service {made.service!r}"
    if runs not in (made.task_definition, made.previous):
        raise Conflict(f"{shown} was deployed by somebody since and runs {runs}; it was left running")
    if made.previous and not is_active(client, made.previous):
        raise Conflict(
            f"{made.previous}, which {shown} ran before, was retired since; the new one was left running"
        )
    if made.previous is None and key_of_service(found) != call.key:
        raise Conflict(f"{shown} is not the one that this step made; it was left running")
    if made.previous is None and found.get("desiredCount") not in (call.request.tasks, 0):
        raise Conflict(f"{shown} was scaled to {found.get('desiredCount')} tasks since; it was left running")

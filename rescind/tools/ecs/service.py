"""Tool that deploys a service on Amazon ECS."""

import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING

from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Restoration,
    Result,
    Retries,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind._core.worker._attempt import is_preview
from rescind.evidence import Conflict, Refused, before_writing
from rescind.evidence.aws import proves
from rescind.tools._aws import ecs_client, require_enough_time_left
from rescind.tools._deployment import DeploymentBeforeImage, Unhealthy, roll_back_failed_deployment
from rescind.tools.ecs._models import DeployService
from rescind.tools.ecs._read import (
    ATTEMPT_TIMEOUT_SECONDS,
    StillRollingOut,
    describe_service_when_visible,
    describe_task_definition,
    get_definition_call_key,
    get_deployable_service,
    get_deployment_start_time,
    get_service_call_key,
    is_definition_active,
    list_definitions_by_key,
    wait_until_deployed,
    wait_until_service_deleted,
)
from rescind.tools.ecs._write import create_service, register_task_definition, update_service

if TYPE_CHECKING:
    from mypy_boto3_ecs.client import ECSClient
    from mypy_boto3_ecs.type_defs import ServiceTypeDef, TaskDefinitionTypeDef


class DeployedService(Result):
    """The deployed task definition and, for an existing service, the previous one."""

    service: str
    task_definition: str
    previous: str | None


@activity.defn(no_thread_cancel_exception=True)
def deploy_service(call: Call[DeployService]) -> DeployedService:
    """Register a revision, deploy it and wait for completion. Roll back on failure.

    Raises:
        Refused: The current revision cannot be redeployed, so the step could not be undone.
    """
    request, client = call.request, ecs_client()
    with before_writing(proves):
        service = get_deployable_service(client, request.cluster, request.service)
        own_arns = list_definitions_by_key(client, request.service, call.key)
        running_arn = service.get("taskDefinition") if service else None
        base_definition = (
            _get_restorable_definition(client, request, running_arn)
            if running_arn and running_arn not in own_arns
            else None
        )
    if running_arn in own_arns:
        before = remembered(DeploymentBeforeImage) or DeploymentBeforeImage(previous=None)
    else:
        before = remember_blocking(DeploymentBeforeImage(previous=running_arn, at=datetime.now(UTC)))
    definition, since = next(iter([running_arn] if running_arn in own_arns else own_arns), None), None
    try:
        definition = definition or register_task_definition(client, request, call.key, base_definition)
        if running_arn != definition:
            if before.previous:
                update_service(client, request, definition)
            else:
                create_service(client, request, call.key, definition)
        since = get_deployment_start_time(service) if service and running_arn == definition else time.time()
        wait_until_deployed(client, request, definition, stale_arns=[before.previous], since=since)
    except StillRollingOut:
        raise
    except Exception as error:
        raise _roll_back_and_build_error(
            client, call, before, error, definition, was_started=since is not None
        ) from error
    return DeployedService(service=request.service, task_definition=definition, previous=before.previous)


@activity.defn(no_thread_cancel_exception=True)
def restore_service(receipt: Receipt[DeployService, DeployedService]) -> Restoration:
    """Redeploy the previous revision or delete the new service, unless the service has been modified."""
    call, result, client = receipt.call, receipt.result, ecs_client()
    before = receipt.before_as(DeploymentBeforeImage)
    with before_writing(proves):
        service = describe_service_when_visible(client, call, before.at if before else None)
        is_registered = is_definition_active(client, result.task_definition)
    if not is_registered and (service is None or service.get("taskDefinition") != result.task_definition):
        return Restoration.nothing("this step's task definition is already deregistered and not in use")
    if service is not None:
        _require_service_unchanged(client, service, call, result)
    _roll_back_service(client, call, service, result.previous, result.task_definition)
    return Restoration.equivalent(f"{result.task_definition.rpartition('/')[2]} stays listed as INACTIVE")


@activity.defn(no_thread_cancel_exception=True)
def find_service(call: Call[DeployService]) -> Applied[DeployedService] | Absent | Unknown:
    """Look up the task definition tagged with the call key, waiting for a deployment in progress.

    A partial deployment is rolled back, except in a preview or if the service has been redeployed.

    Raises:
        StillRollingOut: The deployment is still in progress. Retryable.
        NothingHappened: The deployment may not be visible yet. Retryable.
        Refused: The deployment failed and was rolled back.
    """
    request, client, before = call.request, ecs_client(), remembered(DeploymentBeforeImage)
    if before is None:
        return Absent()  # the before-image is recorded before any write
    service = describe_service_when_visible(client, call, before.at)
    running_arn = service.get("taskDefinition", "") if service else ""
    own_arns = list_definitions_by_key(client, request.service, call.key)
    if service and running_arn not in own_arns and get_definition_call_key(client, running_arn) == call.key:
        own_arns = [running_arn, *own_arns]
    if service and running_arn not in (*own_arns, before.previous):
        # The later deployment may have inherited from this step's revision, and needs it for its own undo.
        may_have_updated = bool(own_arns and before.previous)
        if may_have_updated or get_service_call_key(service) == call.key:
            return Unknown(
                why=f"the service {request.service!r} has been redeployed and now runs {running_arn}"
            )
    if running_arn not in own_arns:
        if own_arns and not is_preview():
            _roll_back_service(client, call, service, before.previous)
        return Absent()
    try:
        since = get_deployment_start_time(service) if service else time.time()
        wait_until_deployed(client, request, running_arn, stale_arns=[before.previous], since=since)
    except Unhealthy as error:
        if is_preview():
            return Unknown(why=str(error))
        raise _roll_back_and_build_error(client, call, before, error, running_arn) from error
    return Applied(
        result=DeployedService(service=request.service, task_definition=running_arn, previous=before.previous)
    )


DEPLOY_SERVICE = Tool(
    name="ecs.deploy",
    description=(
        "Deploy an image as an Amazon ECS service and wait until it is healthy. The undo redeploys the previous "
        "revision, or deletes the service if it was new."
    ),
    forward=deploy_service,
    compensate=restore_service,
    lookup=find_service,
    is_reversible=True,
    acts_on=("ecs/{cluster}/{service}",),
    detect_conflicts=True,
    risk=Risk.MEDIUM,
    timeout=timedelta(seconds=ATTEMPT_TIMEOUT_SECONDS),
    retries=Retries(maximum_attempts=30, maximum_interval=timedelta(seconds=5)),
    undo_timeout=timedelta(seconds=30),
    undo_retries=Retries(maximum_attempts=30, maximum_interval=timedelta(seconds=10)),
    max_provider_delay=timedelta(seconds=2),
    classify_error=proves,
)


def _get_restorable_definition(
    client: "ECSClient", request: DeployService, running_arn: str
) -> "TaskDefinitionTypeDef":
    """Return the running task definition. Raise `Refused` if it is deregistered and cannot be redeployed."""
    definition = describe_task_definition(client, running_arn)
    if definition is None or definition.get("status") != "ACTIVE":
        raise Refused(
            f"the service {request.service!r} runs {running_arn}, which is deregistered, so an undo could not redeploy "
            "it. Nothing was changed. Manually deploy an ACTIVE revision first"
        )
    return definition


def _roll_back_and_build_error(
    client: "ECSClient",
    call: Call[DeployService],
    before: DeploymentBeforeImage,
    error: Exception,
    definition: str | None,
    *,
    was_started: bool = True,
) -> Exception:
    """Roll back and return the error to raise. If the rollout never started, only deregister the definition."""

    def roll_back() -> None:
        if was_started:
            service = describe_service_when_visible(
                client, call, before.at
            )  # a read can be stale even after a fresh one
            _roll_back_service(client, call, service, before.previous, definition)
        else:
            _deregister_definitions(client, call, definition)

    restored_message = "The previous state was restored" if was_started else "The service is unchanged"
    return roll_back_failed_deployment(
        f"the deployment of {call.request.service!r}",
        error,
        proves,
        roll_back,
        restored_message=restored_message,
    )


def _roll_back_service(
    client: "ECSClient",
    call: Call[DeployService],
    service: "ServiceTypeDef | None",
    previous: str | None,
    definition: str | None = None,
) -> None:
    """Redeploy `previous`, or delete the service if the call created it, then deregister the call's definitions.

    Raises:
        StillRollingOut: The rollback is still in progress. Retryable.
    """
    request = call.request
    own_arns = {*list_definitions_by_key(client, request.service, call.key), *filter(None, [definition])}
    running_arn = service.get("taskDefinition") if service else None
    if previous and (running_arn in own_arns or running_arn == previous):
        # Update even if ECS already reports `previous`, because that read may predate the step.
        update_service(client, request, previous)
        wait_until_deployed(client, request, previous, stale_arns=own_arns, since=time.time())
    elif service and get_service_call_key(service) == call.key:
        if service.get("status") == "ACTIVE":
            require_enough_time_left()
            client.delete_service(cluster=request.cluster, service=request.service, force=True)
        wait_until_service_deleted(client, request.cluster, request.service)
    _deregister_definitions(client, call, definition)


def _deregister_definitions(client: "ECSClient", call: Call[DeployService], definition: str | None) -> None:
    for arn in {
        *list_definitions_by_key(client, call.request.service, call.key),
        *filter(None, [definition]),
    }:
        require_enough_time_left()
        client.deregister_task_definition(taskDefinition=arn)


def _require_service_unchanged(
    client: "ECSClient", service: "ServiceTypeDef", call: Call[DeployService], result: DeployedService
) -> None:
    running_arn, subject = service.get("taskDefinition"), f"the service {result.service!r}"
    if running_arn not in (result.task_definition, result.previous):
        raise Conflict(f"{subject} has been redeployed and now runs {running_arn}. Nothing was changed")
    if result.previous and not is_definition_active(client, result.previous):
        raise Conflict(
            f"{result.previous}, the previous revision of {subject}, has been deregistered. The new revision is still "
            "running"
        )
    if result.previous is None and get_service_call_key(service) != call.key:
        raise Conflict(f"{subject} was not created by this step. Nothing was changed")
    if result.previous is None and service.get("desiredCount") not in (call.request.tasks, 0):
        raise Conflict(
            f"{subject} has been scaled to {service.get('desiredCount')} tasks. Nothing was changed"
        )

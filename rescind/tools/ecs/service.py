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
    require_approval,
)
from rescind.evidence import Conflict, Refused, before_writing
from rescind.evidence.aws import proves
from rescind.tools._aws import ecs_client, identify_ecs
from rescind.tools._deployment import DeploymentBeforeImage, Unhealthy, roll_back_failed_deployment
from rescind.tools.ecs._fargate import (
    ServiceBeforeImage,
    apply_defaults,
    needs_subnets_setting,
    read_defaults,
)
from rescind.tools.ecs._images import get_tagged_images, read_running_digests
from rescind.tools.ecs._models import DeployService
from rescind.tools.ecs._read import (
    ATTEMPT_TIMEOUT_SECONDS,
    CallProgress,
    StillRollingOut,
    describe_service,
    describe_service_when_visible,
    describe_task_definition,
    get_service_call_key,
    is_definition_active,
    read_call_progress,
    require_service_deployable,
)
from rescind.tools.ecs._rollback import compare_with_before_image, deregister_definitions, roll_back_service
from rescind.tools.ecs._rollout import get_deployment_start_time, is_rollout_complete, wait_until_deployed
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
    request = call.request
    client = ecs_client()
    before = remembered(ServiceBeforeImage)
    with before_writing(proves):
        service = describe_service(client, request.cluster, request.service)
        progress = read_call_progress(client, call, service, before.previous if before else None)
    if before and _is_rolling_back(progress, before):
        failure = Unhealthy("it did not become healthy in an earlier attempt")
        raise _roll_back_and_build_error(client, call, before, failure, progress.own_arns[0])
    base_definition = None
    definition = next(iter(progress.own_arns), None)
    since = None
    if service and progress.runs_own:
        before = before or ServiceBeforeImage(previous=None)
        since = get_deployment_start_time(service)
    else:
        with before_writing(proves):
            base_definition, image = _read_restorable_state(client, request, service)
        before = remember_blocking(image)
        request = apply_defaults(request, before.defaults)
    try:
        definition = definition or register_task_definition(client, request, call.key, base_definition)
        if since is None:
            if before.previous:
                update_service(client, request, definition)
            else:
                create_service(client, request, call.key, definition)
            since = time.time()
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
    """Redeploy the previous builds or delete the new service, unless the service has been modified."""
    call = receipt.call
    result = receipt.result
    client = ecs_client()
    before = receipt.before_as(DeploymentBeforeImage) or DeploymentBeforeImage(previous=result.previous)
    with before_writing(proves):
        service = describe_service_when_visible(client, call, before.at)
        progress = read_call_progress(client, call, service, before.previous, result.task_definition)
        is_registered = is_definition_active(client, result.task_definition)
    if not is_registered and not progress.runs_own:
        restored = service if progress.runs_previous else None
        restoration = Restoration.nothing(
            "this step's task definition is already deregistered and not in use"
        )
    else:
        _require_service_unchanged(client, progress, call, result)
        restored = roll_back_service(client, call, progress, before)
        restoration = Restoration.equivalent(_describe_differences(result, restored))
    if restored is None:
        return restoration
    return compare_with_before_image(client, call.request, restored, before) or restoration


@activity.defn(no_thread_cancel_exception=True)
def find_service(call: Call[DeployService]) -> Applied[DeployedService] | Absent | Unknown:
    """Look up the task definition tagged with the call key. It is a partial effect until its deployment is complete.

    Raises:
        NothingHappened: The deployment may not be visible yet. Retryable.
    """
    request = call.request
    client = ecs_client()
    before = remembered(DeploymentBeforeImage)
    if before is None:
        return Absent()  # the before-image is recorded before any write
    service = describe_service_when_visible(client, call, before.at)
    progress = read_call_progress(client, call, service, before.previous)
    if service and not (progress.runs_own or progress.runs_previous):
        # The later deployment may have inherited from this step's revision, and needs it for its own undo.
        may_have_updated = bool(progress.own_arns and before.previous)
        if may_have_updated or get_service_call_key(service) == call.key:
            return Unknown(
                why=f"the service {request.service!r} has been redeployed and now runs {progress.running_arn}"
            )
    if not progress.own_arns:
        return Absent()
    result = DeployedService(
        service=request.service, task_definition=progress.own_arns[0], previous=before.previous
    )
    why = _explain_incomplete(progress, request)
    return Applied(result=result, partial=why is not None, why=why)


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
    system=lambda request: identify_ecs(request.cluster, request.service),
    acts_on=("ecs/{cluster}/{service}",),
    detect_conflicts=True,
    allow_repeats=True,
    risk=Risk.MEDIUM,
    timeout=timedelta(seconds=ATTEMPT_TIMEOUT_SECONDS),
    retries=Retries(maximum_attempts=30, maximum_interval=timedelta(seconds=5)),
    undo_timeout=timedelta(seconds=30),
    undo_retries=Retries(maximum_attempts=30, maximum_interval=timedelta(seconds=10)),
    max_provider_delay=timedelta(seconds=2),
    classify_error=proves,
)


def _read_restorable_state(
    client: ECSClient, request: DeployService, service: ServiceTypeDef | None
) -> tuple[TaskDefinitionTypeDef | None, ServiceBeforeImage]:
    """Return the running task definition and the before-image.

    Raises:
        Refused: An undo could not redeploy what is running, or the step needs approval because that is uncertain.
    """
    if service is None:
        return None, ServiceBeforeImage(previous=None, at=datetime.now(UTC), defaults=read_defaults(request))
    require_service_deployable(service, request)
    running_arn = service.get("taskDefinition", "")
    definition = describe_task_definition(client, running_arn)
    if definition is None or definition.get("status") != "ACTIVE":
        raise Refused(
            f"the service {request.service!r} runs {running_arn}, which is deregistered, so an undo could not redeploy "
            "it. Nothing was changed. Manually deploy an ACTIVE revision first"
        )
    digests = read_running_digests(client, request, definition)
    if digests is None and request.image in get_tagged_images(definition).values():
        require_approval(
            f"the service {request.service!r} already runs the tag {request.image}, and its tasks do not show which "
            "build that is, so an undo could not bring the build back. To avoid this approval, allow ecs:ListTasks "
            "and ecs:DescribeTasks, or give each build its own tag"
        )
    return definition, ServiceBeforeImage(
        previous=running_arn, at=datetime.now(UTC), images=digests, deployment=_get_deployment_id(service)
    )


def _get_deployment_id(service: ServiceTypeDef) -> str | None:
    return next((deployment.get("id") for deployment in service.get("deployments", [])), None)


def _is_rolling_back(progress: CallProgress, before: DeploymentBeforeImage) -> bool:
    """Return True if an earlier attempt or ECS has given up the call's deployment, so it must not start again."""
    service = progress.service
    if service is None or not progress.own_arns:
        return False
    if progress.runs_own:
        return service.get("status") == "DRAINING"
    replaced = {deployment.get("taskDefinition") for deployment in service.get("deployments", [])[1:]}
    is_new_deployment = before.deployment not in (None, _get_deployment_id(service))
    return progress.runs_previous and (is_new_deployment or not replaced.isdisjoint(progress.own_arns))


def _explain_incomplete(progress: CallProgress, request: DeployService) -> str | None:
    service = progress.service
    if service is None or not progress.runs_own or service.get("status") == "DRAINING":
        return f"{progress.own_arns[0]} is registered, but the service {request.service!r} does not run it"
    try:
        is_complete = is_rollout_complete(service, request, time.time())
    except Unhealthy as error:
        return str(error)
    return None if is_complete else f"the deployment of {request.service!r} is not complete yet"


def _describe_differences(result: DeployedService, restored: ServiceTypeDef | None) -> str:
    detail = f"{result.task_definition.rpartition('/')[2]} stays listed as INACTIVE"
    running_arn = restored.get("taskDefinition") if restored else None
    if running_arn is None or running_arn == result.previous:
        return detail
    return (
        f"{detail}; the service runs {running_arn.rpartition('/')[2]}, a copy of its previous revision that names "
        "the previous builds by digest"
    )


def _roll_back_and_build_error(
    client: ECSClient,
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
            # A read can be stale even after a fresh one.
            service = describe_service_when_visible(client, call, before.at)
            progress = read_call_progress(client, call, service, before.previous, definition)
            roll_back_service(client, call, progress, before)
        else:
            deregister_definitions(client, call, definition)

    restored_message = "The previous state was restored" if was_started else "The service is unchanged"
    if was_started and before.previous and before.images is None:
        restored_message = "The previous revision was redeployed, but its builds could not be compared"
    if needs_subnets_setting(call.request, error):
        restored_message += (
            ". Set RESCIND_ECS_SUBNETS to subnets of this account and region, and restart the worker"
        )
    return roll_back_failed_deployment(
        f"the deployment of {call.request.service!r}",
        error,
        proves,
        roll_back,
        restored_message=restored_message,
    )


def _require_service_unchanged(
    client: ECSClient, progress: CallProgress, call: Call[DeployService], result: DeployedService
) -> None:
    service = progress.service
    subject = f"the service {result.service!r}"
    if service is None:
        return
    if not (progress.runs_own or progress.runs_previous):
        raise Conflict(
            f"{subject} has been redeployed and now runs {progress.running_arn}. Nothing was changed"
        )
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

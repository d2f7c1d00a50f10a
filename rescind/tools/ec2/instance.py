"""Tool that launches an Amazon EC2 instance, using the call key as its client token and as a tag."""

from __future__ import annotations

import time
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Annotated

from botocore.exceptions import ClientError
from pydantic import Field
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Repeat,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    Tool,
    Unknown,
    time_left,
)
from rescind.evidence import Conflict, NothingHappened, Refused, before_writing
from rescind.evidence.aws import proves
from rescind.tools._aws import (
    MAX_REQUEST_SECONDS,
    ec2_client,
    get_error_code,
    identify_ec2,
    require_enough_time_left,
)

if TYPE_CHECKING:
    from mypy_boto3_ec2.client import EC2Client
    from mypy_boto3_ec2.type_defs import InstanceTypeDef

KEY_TAG = "rescind-key"
"""The tag that holds the key of the call that launched the instance."""

SHOWN_WITHIN = timedelta(minutes=5)
"""Time after a launch from which the lookup and the undo treat a missing instance as absent.

EC2 guarantees no bound. "Eventual consistency in the Amazon EC2 API" says that a new instance may not be found, and
recommends backing off for up to five minutes. To use another value, register
`LAUNCH_INSTANCE.model_copy(update={"late_for": ...})` in the catalogue.
"""

_TERMINATED_STATES = ("shutting-down", "terminated")
_STALE_INSTANCE_CODES = ("IncorrectInstanceState", "IncorrectState", "InvalidInstanceID.NotFound")
"""Returned when modifying an instance that is terminated or not yet visible."""

_POLL_SECONDS = 0.5


class LaunchInstance(Request):
    """Launch one instance.

    Attributes:
        name: Value of the `Name` tag.
        image: AMI ID.
        instance_type: EC2 instance type.
        subnet: Subnet ID. None uses the default subnet.
        security_groups: Security group IDs. If empty, the default group is used.
        key_pair: Name of the key pair for logging in, if any.
    """

    name: Annotated[str, Field(min_length=1, max_length=200)]
    image: Annotated[str, Field(pattern=r"^ami-[0-9a-f]{8,17}$", examples=["ami-760aaa0f"])]
    instance_type: Annotated[str, Field(pattern=r"^[a-z0-9-]+\.[a-z0-9-]+$", examples=["t3.micro"])] = (
        "t3.micro"
    )
    subnet: str | None = None
    security_groups: list[str] = Field(default_factory=list)
    key_pair: str | None = None


class Instance(Result):
    """A running instance and its private IP address.

    Attributes:
        launched_at: Launch time reported by EC2. None in results from earlier versions.
        disks: IDs of the volumes created at launch. None in results from earlier versions.
    """

    instance: str
    address: str | None
    launched_at: datetime | None = None
    disks: list[str] | None = None


class StillStarting(Exception):
    """The instance is still pending. The next attempt continues waiting."""


@activity.defn(no_thread_cancel_exception=True)
def launch_instance(call: Call[LaunchInstance]) -> Instance:
    """Launch the instance and wait until it is running. EC2 deduplicates requests by client token.

    Raises:
        Refused: The instance was launched but has terminated. The message includes EC2's reason.
        StillStarting: The instance is still pending. Retryable.
    """
    ec2 = ec2_client()
    require_enough_time_left()
    try:
        launched = _send_run_instances(ec2, call)
    except ClientError as error:
        if (
            get_error_code(error) != "IdempotentInstanceTerminated"
            or (terminated := _find_instance_by_key(ec2, call)) is None
        ):
            raise
        launched = terminated
    return _wait_until_running(ec2, launched)


@activity.defn(no_thread_cancel_exception=True)
def terminate_instance(receipt: Receipt[LaunchInstance, Instance]) -> Restoration:
    """Terminate the instance and delete the volumes created at launch.

    EC2 only starts the shutdown, so the step is undone once `find_instance` confirms that it has ended.

    Raises:
        Conflict: The instance was stopped, resized, renamed or protected, belongs to another call, or would take
            another volume with it.
        NothingHappened: The instance was not found, but it is too new to be considered gone.
    """
    ec2 = ec2_client()
    instance_id = receipt.result.instance
    queried_at = datetime.now(UTC)
    with before_writing(proves):
        instance = _describe_instance(ec2, instance_id)
        if instance is None:
            _require_consistency_delay_passed(receipt.result, queried_at)
        if instance is None or _get_instance_state(instance) in _TERMINATED_STATES:
            return Restoration.nothing(f"the instance {instance_id} was already terminated")
        _require_instance_unchanged(instance, receipt.call)
        _require_no_foreign_volume_deleted(instance, receipt.result)
    launch_disks = receipt.result.disks
    retained = _get_attached_volumes(instance, only_retained=True)
    own_disks = {device: disk for device, disk in retained.items() if disk in (launch_disks or ())}
    # Older results do not list the step's volumes.
    leftovers = sorted(retained.values()) if launch_disks is None else []
    leftovers += [
        disk for device, disk in own_disks.items() if not _set_delete_on_termination(ec2, instance_id, device)
    ]
    require_enough_time_left()
    try:
        ec2.terminate_instances(InstanceIds=[instance_id])
    except ClientError as error:
        if get_error_code(error) == "OperationNotPermitted":
            for device in own_disks:
                _set_delete_on_termination(ec2, instance_id, device, deleted=False)
            raise Conflict(
                f"the instance {instance_id} now has termination protection. Nothing was terminated. Disable the "
                "protection, or keep the instance"
            ) from error
        raise
    if leftovers:
        return Restoration.residue(
            f"{instance_id} was terminated, but these volumes remain and incur charges: {', '.join(leftovers)}. Delete "
            "them manually if they are not needed"
        )
    if detached := sorted(set(launch_disks or ()) - set(_get_attached_volumes(instance).values())):
        return Restoration.unverified(
            f"{instance_id} was terminated, but these volumes were no longer attached to it and may remain: "
            f"{', '.join(detached)}. Delete them manually if they are not needed"
        )
    return Restoration.equivalent(f"EC2 lists {instance_id} as terminated for about an hour")


@activity.defn(no_thread_cancel_exception=True)
def find_instance(call: Call[LaunchInstance]) -> Applied[Instance] | Absent | Unknown:
    """Look up the instance by client token and by tag. Runs after the consistency delay has passed.

    Raises:
        StillStarting: The instance is still pending. Retryable.
    """
    ec2 = ec2_client()
    instance = _find_instance_by_key(ec2, call)
    if instance is None or _get_instance_state(instance) == "terminated":
        return Absent()
    if _get_instance_state(instance) == "shutting-down":
        result = _build_result(instance)
        return Applied(
            result=result, partial=True, why=f"the instance {result.instance} is still shutting down"
        )
    return Applied(result=_wait_until_running(ec2, instance))


LAUNCH_INSTANCE = Tool(
    name="vm.launch",
    description=(
        "Launch an Amazon EC2 instance and wait until it is running. The undo terminates the instance and deletes its "
        "volumes unless it has been modified."
    ),
    forward=launch_instance,
    compensate=terminate_instance,
    lookup=find_instance,
    is_reversible=True,
    system=identify_ec2,
    risk=Risk.MEDIUM,
    repeat=Repeat.DEDUPLICATED,
    timeout=timedelta(seconds=30),
    retries=Retries(maximum_attempts=8, maximum_interval=timedelta(seconds=5)),
    undo_timeout=timedelta(seconds=30),
    # Eleven attempts span the five minutes that a new instance may need to become visible.
    undo_retries=Retries(
        maximum_attempts=11, initial_interval=timedelta(seconds=1), maximum_interval=timedelta(seconds=60)
    ),
    max_provider_delay=SHOWN_WITHIN,
    verify_within=timedelta(minutes=10),  # as long as boto3's waiter `instance_terminated`
    classify_error=proves,
)


def _send_run_instances(ec2: EC2Client, call: Call[LaunchInstance]) -> InstanceTypeDef:
    request = call.request
    optional = {
        "SubnetId": request.subnet,
        "KeyName": request.key_pair,
        "SecurityGroupIds": request.security_groups,
    }
    tags = {"Name": request.name, KEY_TAG: call.key}
    response = ec2.run_instances(
        ImageId=request.image,
        InstanceType=request.instance_type,  # type: ignore[arg-type]  # the stubs list only known types
        MinCount=1,
        MaxCount=1,
        ClientToken=call.key,
        TagSpecifications=[
            {
                "ResourceType": "instance",
                "Tags": [{"Key": key, "Value": value} for key, value in tags.items()],
            }
        ],
        **{name: value for name, value in optional.items() if value},  # type: ignore[arg-type]  # each value has the right type
    )
    return response["Instances"][0]


def _wait_until_running(ec2: EC2Client, instance: InstanceTypeDef) -> Instance:
    """Poll until the instance is running, while the attempt has time for another request."""
    instance_id = instance.get("InstanceId", "")
    while _get_instance_state(instance) == "pending" and time_left() > MAX_REQUEST_SECONDS + _POLL_SECONDS:
        time.sleep(_POLL_SECONDS)
        instance = _describe_instance(ec2, instance_id) or instance
    if _get_instance_state(instance) == "pending":
        raise StillStarting(f"the instance {instance_id} was launched but is not running yet")
    if _get_instance_state(instance) in _TERMINATED_STATES:
        reason = instance.get("StateReason", {}).get("Message") or "EC2 gave no reason"
        raise Refused(
            f"the instance {instance_id} was launched but has terminated: {reason}. Nothing is running, and EC2 will "
            "not launch another instance for this step. Fix the cause and run a new step"
        )
    return _build_result(instance)


def _build_result(instance: InstanceTypeDef) -> Instance:
    return Instance(
        instance=instance.get("InstanceId", ""),
        address=instance.get("PrivateIpAddress"),
        launched_at=instance.get("LaunchTime"),
        disks=sorted(_get_attached_volumes(instance).values()),
    )


def _find_instance_by_key(ec2: EC2Client, call: Call[LaunchInstance]) -> InstanceTypeDef | None:
    """Return the call's instance by client token or tag, preferring one that is not terminated."""
    listing = ec2.get_paginator("describe_instances")
    instances = [
        instance
        for name in ("client-token", f"tag:{KEY_TAG}")
        for page in listing.paginate(
            Filters=[{"Name": name, "Values": [call.key]}], PaginationConfig={"PageSize": 1000}
        )
        for entry in page["Reservations"]
        for instance in entry.get("Instances", [])
    ]
    return min(instances, key=lambda entry: _get_instance_state(entry) in _TERMINATED_STATES, default=None)


def _describe_instance(ec2: EC2Client, instance_id: str) -> InstanceTypeDef | None:
    try:
        reservations = ec2.describe_instances(InstanceIds=[instance_id])["Reservations"]
    except ClientError as error:
        if get_error_code(error) == "InvalidInstanceID.NotFound":
            return None
        raise
    return next(
        (instance for reservation in reservations for instance in reservation.get("Instances", [])), None
    )


def _get_attached_volumes(instance: InstanceTypeDef, *, only_retained: bool = False) -> dict[str, str]:
    """Return volume IDs by device name, optionally only for volumes that survive termination."""
    attached = {
        entry.get("DeviceName", ""): entry.get("Ebs", {}) for entry in instance.get("BlockDeviceMappings", [])
    }
    return {
        device: disk.get("VolumeId", "")
        for device, disk in attached.items()
        if not (only_retained and disk.get("DeleteOnTermination"))
    }


def _set_delete_on_termination(
    ec2: EC2Client, instance_id: str, device: str, *, deleted: bool = True
) -> bool:
    """Set a volume's DeleteOnTermination flag. Return False if the credentials lack permission.

    Raises:
        NothingHappened: The preceding read of the instance was stale.
    """
    try:
        ec2.modify_instance_attribute(
            InstanceId=instance_id,
            BlockDeviceMappings=[{"DeviceName": device, "Ebs": {"DeleteOnTermination": deleted}}],
        )
    except ClientError as error:
        if get_error_code(error) in _STALE_INSTANCE_CODES:
            raise NothingHappened(
                f"EC2 returned a stale state for the instance {instance_id}. Nothing was changed; the next attempt "
                "checks again",
                retry_after=1,
            ) from error
        if get_error_code(error) not in ("UnauthorizedOperation", "AccessDenied"):
            raise
        return False
    return True


def _require_consistency_delay_passed(result: Instance, queried_at: datetime) -> None:
    age = queried_at - result.launched_at if result.launched_at else SHOWN_WITHIN
    if age < SHOWN_WITHIN:
        raise NothingHappened(
            f"the instance {result.instance}, launched {age.total_seconds():.0f} s ago, is not visible in EC2 but may "
            "be running. Nothing was terminated; the next attempt checks again"
        )


def _require_instance_unchanged(instance: InstanceTypeDef, call: Call[LaunchInstance]) -> None:
    request = call.request
    tags = {tag.get("Key", ""): tag.get("Value", "") for tag in instance.get("Tags", [])}
    expected_tags = {"Name": request.name, KEY_TAG: call.key}  # additional tags do not count as a change
    comparisons = {
        "its tags": ({name: tags.get(name) for name in expected_tags}, expected_tags),
        "its type": (str(instance.get("InstanceType")), request.instance_type),
        "its image": (instance.get("ImageId"), request.image),
        "its state": (
            _get_instance_state(instance) if _get_instance_state(instance) != "pending" else "running",
            "running",
        ),
    }
    differences = [
        f"{name} {'are' if name.endswith('s') else 'is'} {actual}"
        for name, (actual, expected) in comparisons.items()
        if actual != expected
    ]
    if differences:
        raise Conflict(
            f"the instance {instance.get('InstanceId')} was modified after this step: {'; '.join(differences)}. "
            "Nothing was terminated. Keep it, or terminate it manually"
        )


def _require_no_foreign_volume_deleted(instance: InstanceTypeDef, result: Instance) -> None:
    retained = _get_attached_volumes(instance, only_retained=True).values()
    foreign = set(_get_attached_volumes(instance).values()) - {*retained, *(result.disks or ())}
    if result.disks and foreign:
        raise Conflict(
            f"terminating the instance {result.instance} would delete volumes that were attached after this step: "
            f"{', '.join(sorted(foreign))}. Nothing was terminated. Detach them, or terminate the instance manually"
        )


def _get_instance_state(instance: InstanceTypeDef) -> str:
    return str(instance.get("State", {}).get("Name", "pending"))

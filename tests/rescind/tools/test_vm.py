"""The tool that launches machines, at the stand-in of EC2: one for each key, and none afterwards."""

import asyncio
import uuid
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ConnectionClosedError

from rescind import Absent, Applied, Call, Grade, Receipt
from rescind.evidence import REFUSED, UNKNOWN, Conflict, NothingHappened, classify_error
from rescind.tools.ec2 import (
    LAUNCH_INSTANCE,
    Instance,
    LaunchInstance,
    find_instance,
    launch_instance,
    terminate_instance,
)
from tests.rescind.sagas import eventually
from tests.rescind.tools.attempts import AttemptRunner, open_step
from tests.rescind.tools.aws_stubs import stub_aws_response
from tests.rescind.tools.fake_providers import make_call
from tests.support.faults import Fault
from tests.support.faults.http_proxy import Dialect, HttpFaults
from tests.support.faults.http_wire import Answer
from tests.support.machines import an_image

if TYPE_CHECKING:
    from mypy_boto3_ec2.client import EC2Client

EC2 = Dialect(
    operations={"call": r"^POST /"},
    refused=Answer(
        403,
        b"<Response><Errors><Error><Code>UnauthorizedOperation</Code><Message>no</Message></Error></Errors></Response>",
    ),
    unavailable=Answer(
        503,
        b"<Response><Errors><Error><Code>RequestLimitExceeded</Code><Message>slow</Message></Error></Errors></Response>",
    ),
    broken=Answer(500, b"<Response><Errors><Error><Code>InternalError</Code></Error></Errors></Response>"),
)


@pytest.fixture
def ec2(stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch) -> EC2Client:
    """The provider's own client; the worker's environment points at the same stand-in."""
    for name, value in stack_environment.items():
        if name.startswith(("AWS_", "RESCIND_")):
            monkeypatch.setenv(name, value)
    endpoint = stack_environment["RESCIND_EC2_ENDPOINT"]
    return boto3.session.Session().client("ec2", endpoint_url=endpoint, config=Config(proxies={}))


@pytest.fixture
def call(ec2: EC2Client) -> Call[LaunchInstance]:
    image = an_image(ec2)
    return make_call(LaunchInstance(name=f"vm-{uuid.uuid4().hex}", image=image))


def receipt(call: Call[LaunchInstance], made: Instance) -> Receipt[LaunchInstance, Instance]:
    return Receipt(call=call, result=made)


def named(ec2: EC2Client, call: Call[LaunchInstance]) -> dict[str, str]:
    """The states of the machines of the call's name, those that have ended too."""
    found = ec2.describe_instances(Filters=[{"Name": "tag:Name", "Values": [call.request.name]}])
    return {
        one.get("InstanceId", ""): str(one.get("State", {}).get("Name"))
        for each in found["Reservations"]
        for one in each.get("Instances", [])
    }


async def run(activity: Any, given: Any) -> Any:
    return await AttemptRunner().run(activity, given)


async def undone(made: Receipt[LaunchInstance, Instance]) -> Grade:
    """Undo it as a worker does: once more for as long as EC2 shows what was there before."""
    while True:
        try:
            return (await run(terminate_instance, made)).grade
        except NothingHappened:
            await asyncio.sleep(0.2)


async def test_launch_look_up_terminate(ec2: EC2Client, call: Call[LaunchInstance]) -> None:
    """One machine for one key; terminated once, and a late call with the key launches none."""
    assert await run(find_instance, call) == Absent()
    made = await run(launch_instance, call)
    assert made.launched_at is not None
    assert await run(launch_instance, call) == made
    assert named(ec2, call) == {made.instance: "running"}
    assert await run(find_instance, call) == Applied(result=made)
    grades = [await undone(receipt(call, made)) for _ in range(2)]
    assert grades == [Grade.EQUIVALENT, Grade.NOTHING]
    await eventually(lambda: named(ec2, call) == {made.instance: "terminated"})
    assert await run(find_instance, call) == Absent()
    with pytest.raises(Exception, match="has terminated"):
        await run(launch_instance, call)
    assert named(ec2, call) == {made.instance: "terminated"}


async def test_undo_ends_only_after_the_shutdown(
    ec2: EC2Client, call: Call[LaunchInstance], stack_environment: dict[str, str]
) -> None:
    async with open_step(LAUNCH_INSTANCE, call.request, stack_environment) as step:
        await step.run_with_retries()
        assert (await step.undo()).grade is Grade.EQUIVALENT
        assert list(named(ec2, call).values()) == ["terminated"]


@pytest.mark.parametrize("change", ["stopped", "renamed", "protected"])
async def test_undo_after_external_instance_change_raises_conflict(
    ec2: EC2Client, call: Call[LaunchInstance], change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Conflict, and the machine stays, once EC2 shows what they did."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "0")
    made = await run(launch_instance, call)
    if change == "stopped":
        ec2.stop_instances(InstanceIds=[made.instance])
    elif change == "renamed":
        ec2.create_tags(Resources=[made.instance], Tags=[{"Key": "Name", "Value": "theirs"}])
    else:
        ec2.modify_instance_attribute(InstanceId=made.instance, DisableApiTermination={"Value": True})
    with pytest.raises(Conflict, match="Nothing was terminated"):
        await run(terminate_instance, receipt(call, made))
    (found,) = ec2.describe_instances(InstanceIds=[made.instance])["Reservations"][0].get("Instances", [])
    assert found.get("State", {}).get("Name") == ("stopped" if change == "stopped" else "running")
    (disk,) = found.get("BlockDeviceMappings", [])
    assert disk.get("Ebs", {}).get("DeleteOnTermination") is False  # as it was launched


def disks_of(ec2: EC2Client, made: Instance) -> set[str]:
    """The disks of the launch that still are there."""
    there = {each.get("VolumeId", "") for each in ec2.describe_volumes()["Volumes"]}
    return there & set(made.disks or ())


async def test_undo_deletes_image_volumes_and_keeps_volume_attached_later(
    ec2: EC2Client, call: Call[LaunchInstance]
) -> None:
    """The undo deletes them too, and leaves the one that somebody has attached since."""
    made = await run(launch_instance, call)
    (found,) = ec2.describe_instances(InstanceIds=[made.instance])["Reservations"][0].get("Instances", [])
    zone = found.get("Placement", {}).get("AvailabilityZone", "")
    theirs = ec2.create_volume(Size=1, AvailabilityZone=zone)["VolumeId"]
    ec2.attach_volume(VolumeId=theirs, InstanceId=made.instance, Device="/dev/sdh")
    assert len(disks_of(ec2, made)) == 1
    assert (await run(terminate_instance, receipt(call, made))).grade is Grade.EQUIVALENT
    assert disks_of(ec2, made) == set()
    ec2.delete_volume(VolumeId=theirs)


async def test_undo_keeps_a_later_volume_that_would_be_deleted(
    ec2: EC2Client, call: Call[LaunchInstance]
) -> None:
    made = await run(launch_instance, call)
    listed: Any = ec2.describe_instances(InstanceIds=[made.instance])["Reservations"]
    theirs = {"DeviceName": "/dev/sdh", "Ebs": {"VolumeId": "vol-theirs", "DeleteOnTermination": True}}
    listed[0]["Instances"][0]["BlockDeviceMappings"].append(theirs)
    with (
        stub_aws_response("DescribeInstances", 200, Reservations=listed),
        pytest.raises(Conflict, match="vol-theirs"),
    ):
        await run(terminate_instance, receipt(call, made))
    assert named(ec2, call) == {made.instance: "running"}
    await run(terminate_instance, receipt(call, made))


async def test_undo_names_a_launch_volume_that_was_detached(
    ec2: EC2Client, call: Call[LaunchInstance]
) -> None:
    made = await run(launch_instance, call)
    with_detached = made.model_copy(update={"disks": [*(made.disks or ()), "vol-detached"]})
    undone = await run(terminate_instance, receipt(call, with_detached))
    assert undone.grade is Grade.UNVERIFIED
    assert "vol-detached" in (undone.detail or "")


@pytest.mark.parametrize("why", ["not allowed", "an earlier version"])
async def test_disks_that_stay(ec2: EC2Client, call: Call[LaunchInstance], why: str) -> None:
    """Where they may not be deleted, or are not known to be the step's own, the undo names them: they cost money."""
    made = await run(launch_instance, call)
    known = made if why == "not allowed" else made.model_copy(update={"disks": None})
    with stub_aws_response("ModifyInstanceAttribute", 403, "UnauthorizedOperation"):
        undone = await run(terminate_instance, receipt(call, known))
    (disk,) = disks_of(ec2, made)
    assert (undone.grade, disk in (undone.detail or "")) == (Grade.RESIDUE, True)
    ec2.delete_volume(VolumeId=disk)


@pytest.mark.parametrize("fault", [Fault.ERROR_AFTER, Fault.DROP_AFTER])
async def test_launch_with_lost_response_is_found_and_not_duplicated(
    ec2: EC2Client, call: Call[LaunchInstance], fault: Fault, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is unknown; the lookup finds the machine, and another attempt launches no other one."""
    async with HttpFaults(ec2.meta.endpoint_url, EC2) as proxy:
        monkeypatch.setenv("RESCIND_EC2_ENDPOINT", proxy.url)
        await proxy.plan("call", [fault])
        with pytest.raises((ClientError, ConnectionClosedError)) as lost:
            await run(launch_instance, call)
        assert classify_error(lost.value, LAUNCH_INSTANCE.proves) == UNKNOWN
        found = await run(find_instance, call)
        assert await run(launch_instance, call) == found.result
    assert list(named(ec2, call).values()) == ["running"]


async def test_undo_retry_after_lost_response_succeeds(
    ec2: EC2Client, call: Call[LaunchInstance], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next try finds it gone, which is no conflict."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "0")
    made = await run(launch_instance, call)
    async with HttpFaults(ec2.meta.endpoint_url, EC2) as proxy:
        monkeypatch.setenv("RESCIND_EC2_ENDPOINT", proxy.url)
        await proxy.plan("call", [None, None, Fault.DROP_AFTER])
        with pytest.raises(ConnectionClosedError):
            await run(terminate_instance, receipt(call, made))
        assert (await run(terminate_instance, receipt(call, made))).grade is Grade.NOTHING
        await proxy.plan("call", [Fault.DROP_AFTER])
        with pytest.raises(NothingHappened, match="Nothing was written"):
            await run(terminate_instance, receipt(call, made))


async def test_ec2_still_shows_it(ec2: EC2Client, call: Call[LaunchInstance]) -> None:
    """It has ended and is shown as before: EC2 is asked again, and nobody has to see to it."""
    made = await run(launch_instance, call)
    with (
        stub_aws_response("ModifyInstanceAttribute", 400, "IncorrectInstanceState"),
        pytest.raises(NothingHappened, match="stale state"),
    ):
        await run(terminate_instance, receipt(call, made))


@pytest.mark.parametrize("minutes", [1, 6, None])
async def test_ec2_does_not_show_it(ec2: EC2Client, call: Call[LaunchInstance], minutes: int | None) -> None:
    """Launched just now it may run all the same, so it is asked again; later it is gone."""
    launched_at = datetime.now(UTC) - timedelta(minutes=minutes) if minutes else None
    made = Instance(instance="i-00000000000000000", address=None, launched_at=launched_at)
    if minutes == 1:
        with pytest.raises(NothingHappened, match="may be running"):
            await run(terminate_instance, receipt(call, made))
    else:
        assert (await run(terminate_instance, receipt(call, made))).grade is Grade.NOTHING
    assert named(ec2, call) == {}


async def test_launch_with_missing_image_is_classified_as_rejected(
    ec2: EC2Client, call: Call[LaunchInstance]
) -> None:
    """EC2 refuses it, and no retry will help."""
    wrong = make_call(call.request.model_copy(update={"image": "ami-00000000"}))
    with pytest.raises(ClientError) as refused:
        await run(launch_instance, wrong)
    assert classify_error(refused.value, LAUNCH_INSTANCE.proves) == REFUSED
    assert named(ec2, wrong) == {}

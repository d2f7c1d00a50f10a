"""s3.create_bucket against a real S3 server."""

import asyncio
import json
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import boto3
import pytest
from botocore.config import Config
from pydantic import JsonValue, ValidationError

from rescind import Absent, Applied, Call, Grade, Receipt, Unknown
from rescind.evidence import (
    NOTHING,
    REFUSED,
    UNKNOWN,
    Conflict,
    Evidence,
    NothingHappened,
    Refused,
    classify_error,
)
from rescind.tools._aws import s3_client
from rescind.tools.s3 import CREATE_BUCKET, Bucket, CreateBucket
from rescind.tools.s3.bucket import create_bucket, delete_bucket, find_bucket
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.aws_stubs import stub_aws_response, time_out_if_held
from tests.rescind.tools.s3_snapshot import snapshot
from tests.support.faults import Fault, servers
from tests.support.faults.http_proxy import HttpFaults
from tests.support.faults.providers import S3

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

pytestmark = pytest.mark.usefixtures("aws")


def asked(bucket: str, key: str = "key-1") -> Call[CreateBucket]:
    return Call[CreateBucket](request=CreateBucket(bucket=bucket), key=key, undo_key=f"undo-{key}")


def receipt(call: Call[CreateBucket], before: JsonValue = None) -> Receipt[CreateBucket, Bucket]:
    made = Bucket(bucket=call.request.bucket, region="us-east-1")
    return Receipt[CreateBucket, Bucket](call=call, before=before, result=made)


def test_created_bucket_is_tagged_found_and_undone_exactly(outside: S3Client, bucket_name: str) -> None:
    """It carries the call's key, the lookup agrees with the result, and the undo leaves no bucket."""
    call = asked(bucket_name)
    assert find_bucket(call) == Absent()
    made = create_bucket(call)
    assert snapshot(outside, bucket_name)["tags"] == [{"Key": "rescind-key", "Value": "key-1"}]
    assert find_bucket(call) == Applied(result=made)
    assert create_bucket(call) == made
    assert delete_bucket(receipt(call)).grade is Grade.EXACT
    assert snapshot(outside, bucket_name) is None
    assert delete_bucket(receipt(call)).grade is Grade.NOTHING
    assert find_bucket(call) == Absent()


def test_bucket_is_created_in_configured_region(
    outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is created in the worker's region, which outside us-east-1 has to be said."""
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
    assert create_bucket(asked(bucket_name)).region == "eu-west-1"
    assert outside.get_bucket_location(Bucket=bucket_name)["LocationConstraint"] == "eu-west-1"
    assert delete_bucket(receipt(asked(bucket_name))).grade is Grade.EXACT


@pytest.mark.parametrize("key", [None, "another"])
async def test_existing_bucket_is_rejected_and_never_deleted(
    outside: S3Client, bucket_name: str, key: str | None
) -> None:
    """It is refused although creating it again would succeed, remembered nothing of, and never deleted."""
    if key:
        create_bucket(asked(bucket_name, key))
    else:
        outside.create_bucket(Bucket=bucket_name)
    before, ledger = snapshot(outside, bucket_name), AttemptRunner()
    with pytest.raises(Refused, match="already exists"):
        await ledger.run(create_bucket, asked(bucket_name))
    assert ledger.image is None
    assert await ledger.run(find_bucket, asked(bucket_name)) == Absent()
    with pytest.raises(Conflict, match="cannot verify"):
        delete_bucket(receipt(asked(bucket_name)))
    assert snapshot(outside, bucket_name) == before


def _object(s3: S3Client, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="theirs", Body=b"work")


def _older_version(s3: S3Client, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    _object(s3, bucket)
    s3.delete_object(Bucket=bucket, Key="theirs")


def _delete_marker(s3: S3Client, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket=bucket, Key="theirs", Body=b"work")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="theirs")
    s3.delete_object(Bucket=bucket, Key="theirs", VersionId=version)


def _upload(s3: S3Client, bucket: str) -> None:
    s3.create_multipart_upload(Bucket=bucket, Key="theirs")


def _tag(s3: S3Client, bucket: str) -> None:
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "owner", "Value": "them"}]})


@pytest.mark.parametrize("theirs", [_object, _older_version, _delete_marker, _upload, _tag])
def test_undo_of_used_or_retagged_bucket_raises_conflict(
    outside: S3Client, bucket_name: str, theirs: Any
) -> None:
    """Whatever they put into it, or their tags in place of ours, is a conflict and survives."""
    create_bucket(asked(bucket_name))
    theirs(outside, bucket_name)
    used = snapshot(outside, bucket_name)
    with pytest.raises(Conflict, match="Nothing was deleted"):
        delete_bucket(receipt(asked(bucket_name)))
    assert snapshot(outside, bucket_name) == used


@pytest.fixture(scope="module")
def without_tags() -> Iterator[str]:
    """An S3 server that leaves out the tags of CreateBucket, so that they take a second request."""
    with servers.aws() as url:
        yield url


@pytest.fixture
def there(without_tags: str, monkeypatch: pytest.MonkeyPatch) -> S3Client:
    """Its client, by which the world is looked at; the worker's environment points there too."""
    monkeypatch.setenv("RESCIND_S3_ENDPOINT", without_tags)
    return boto3.session.Session().client("s3", endpoint_url=without_tags, config=Config(proxies={}))


KILLED = """
import asyncio, json, pathlib, sys
from rescind.tools.s3.bucket import *
from tests.rescind.tools.attempts import AttemptRunner

class OnDisk(AttemptRunner):
    async def store(self, image):
        pathlib.Path(sys.argv[1]).write_text(json.dumps(image))
        return image

call = Call[CreateBucket](request=CreateBucket(bucket=sys.argv[2]), key="key-1", undo_key="undo")
asyncio.run(OnDisk().run(create_bucket, call))
"""


@pytest.mark.release
async def test_killed_between_create_and_tag(
    without_tags: str, there: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The untagged bucket is told by what was remembered and when it was created; a retry tags it."""
    remembered = tmp_path / "image.json"
    async with HttpFaults(without_tags, S3) as proxy:
        monkeypatch.setenv("RESCIND_S3_ENDPOINT", proxy.url)
        await proxy.plan("tag bucket", [Fault.HOLD])
        worker = await asyncio.create_subprocess_exec(sys.executable, "-c", KILLED, remembered, bucket_name)
        await proxy.held()
        worker.send_signal(signal.SIGKILL)
        await worker.wait()
        await proxy.wait_until_idle()  # otherwise the gate can open before the proxy has seen the worker go
    monkeypatch.setenv("RESCIND_S3_ENDPOINT", without_tags)
    assert snapshot(there, bucket_name)["tags"] == []
    assert find_bucket(asked(bucket_name)) == Absent()  # with nothing remembered this call never came to it
    ledger = AttemptRunner()
    ledger.image = json.loads(remembered.read_text())
    found = await ledger.run(find_bucket, asked(bucket_name))
    assert isinstance(found, Applied)
    assert await ledger.run(create_bucket, asked(bucket_name)) == found.result
    assert snapshot(there, bucket_name)["tags"] == [{"Key": "rescind-key", "Value": asked(bucket_name).key}]
    assert delete_bucket(receipt(asked(bucket_name), ledger.image)).grade is Grade.EXACT
    assert snapshot(there, bucket_name) is None


async def test_lookup_leaves_an_untagged_bucket_to_the_retry(outside: S3Client, bucket_name: str) -> None:
    ledger, call = AttemptRunner(), asked(bucket_name)
    made = await ledger.run(create_bucket, call)
    outside.delete_bucket_tagging(Bucket=bucket_name)
    found = await ledger.run(find_bucket, call)
    assert isinstance(found, Applied)
    assert (found.partial, snapshot(outside, bucket_name)["tags"]) == (True, [])
    assert await ledger.run(create_bucket, call) == made
    assert await ledger.run(find_bucket, call) == Applied(result=made)


@pytest.mark.parametrize("at", ["2020-01-01T00:00:00Z", "2099-01-01T00:00:00Z", None])
async def test_untagged_bucket_with_other_creation_time_is_unknown_and_kept(
    outside: S3Client, bucket_name: str, at: str | None
) -> None:
    """When its time of creation does not fit the attempt, nobody guesses, and nothing is deleted."""
    outside.create_bucket(Bucket=bucket_name)
    ledger = AttemptRunner()
    ledger.image = {"at": at}
    assert isinstance(await ledger.run(find_bucket, asked(bucket_name)), Unknown)
    with pytest.raises(Conflict, match="cannot verify"):
        delete_bucket(receipt(asked(bucket_name), ledger.image))
    assert snapshot(outside, bucket_name) is not None


@pytest.mark.parametrize(
    "date", ["", "yesterday", "Tue, 01 Dec 2026 14:50:59 GMT, Tue, 01 Dec 2026 14:50:59 GMT"]
)
async def test_invalid_date_header_is_treated_as_missing_server_time(
    moto_url: str, outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch, date: str
) -> None:
    """It is as if S3 had told no time: the bucket is made all the same, and one without our tag is in doubt."""

    def spoil(response_dict: dict[str, Any], **_: Any) -> None:
        response_dict["headers"]["date"] = date

    client = s3_client()
    client.meta.events.register_first("before-parse.s3.HeadBucket", spoil)
    try:
        ledger = AttemptRunner()
        made = await ledger.run(create_bucket, asked(bucket_name))
        assert (made.bucket, ledger.image) == (bucket_name, {"at": None})
        outside.delete_bucket_tagging(Bucket=bucket_name)
        assert isinstance(await ledger.run(find_bucket, asked(bucket_name)), Unknown)
    finally:
        client.meta.events.unregister("before-parse.s3.HeadBucket", spoil)


OUTCOMES: dict[Fault, Evidence] = {
    Fault.REFUSE: REFUSED,
    Fault.UNAVAILABLE: NOTHING.after(1.0),
    Fault.ERROR_AFTER: UNKNOWN,
    Fault.DROP_AFTER: UNKNOWN,
    Fault.HANG_AFTER: UNKNOWN,
    Fault.GARBAGE: UNKNOWN,
}


@pytest.mark.release
@pytest.mark.parametrize("fault", OUTCOMES)
async def test_create_failure_is_classified_and_resolved_by_lookup(
    moto_url: str, outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch, fault: Fault
) -> None:
    """Refused and throttled calls did nothing; after every other the lookup tells, and the undo restores."""
    async with HttpFaults(moto_url, S3) as proxy:
        monkeypatch.setenv("RESCIND_S3_ENDPOINT", proxy.url)
        await proxy.plan("create bucket", [fault])
        ledger = AttemptRunner()
        async with time_out_if_held(proxy, "CreateBucket", fault):
            with pytest.raises(Exception, match=r".") as caught:
                await ledger.run(create_bucket, asked(bucket_name))
        assert classify_error(caught.value, CREATE_BUCKET.proves) == OUTCOMES[fault]
        assert (snapshot(outside, bucket_name) is not None) is fault.acts
        found = await ledger.run(find_bucket, asked(bucket_name))
        assert isinstance(found, Applied if fault.acts else Absent)
        undone = await ledger.run(delete_bucket, receipt(asked(bucket_name), ledger.image))
        assert undone.grade is (Grade.EXACT if fault.acts else Grade.NOTHING)
    assert snapshot(outside, bucket_name) is None


@pytest.mark.parametrize("fault", [Fault.REFUSE, Fault.UNAVAILABLE, Fault.ERROR_AFTER])
async def test_tagging_failure_after_create_leaves_outcome_unknown(
    without_tags: str, there: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch, fault: Fault
) -> None:
    """The bucket stands already, so the error of the second request proves nothing; the lookup finds it."""
    async with HttpFaults(without_tags, S3) as proxy:
        monkeypatch.setenv("RESCIND_S3_ENDPOINT", proxy.url)
        await proxy.plan("tag bucket", [fault])
        ledger = AttemptRunner()
        with pytest.raises(Exception, match="was created but may not be tagged") as caught:
            await ledger.run(create_bucket, asked(bucket_name))
        assert classify_error(caught.value, CREATE_BUCKET.proves) == UNKNOWN
        assert isinstance(await ledger.run(find_bucket, asked(bucket_name)), Applied)
        undone = await ledger.run(delete_bucket, receipt(asked(bucket_name), ledger.image))
        assert undone.grade is Grade.EXACT
    assert snapshot(there, bucket_name) is None


async def test_undo_retry_after_lost_response_succeeds(
    moto_url: str, outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second undo finds no bucket, and that is success."""
    async with HttpFaults(moto_url, S3) as proxy:
        monkeypatch.setenv("RESCIND_S3_ENDPOINT", proxy.url)
        ledger = AttemptRunner()
        await ledger.run(create_bucket, asked(bucket_name))
        await proxy.plan("delete bucket", [Fault.DROP_AFTER])
        with pytest.raises(Exception, match=r"[Cc]onnection"):
            await ledger.run(delete_bucket, receipt(asked(bucket_name)))
        undone = await ledger.run(delete_bucket, receipt(asked(bucket_name)))
        assert undone.grade is Grade.NOTHING
    assert snapshot(outside, bucket_name) is None


async def test_attempt_with_too_little_time_creates_no_bucket(outside: S3Client, bucket_name: str) -> None:
    """A request that could not be answered within the attempt is not sent."""
    with pytest.raises(Exception, match="Nothing was sent") as caught:
        await AttemptRunner().run(create_bucket, asked(bucket_name), seconds=3)
    assert classify_error(caught.value, CREATE_BUCKET.proves) == NOTHING
    assert snapshot(outside, bucket_name) is None


async def test_s3_does_not_show_the_bucket_yet(
    outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is not shown a moment after it was made is not believed gone: it is found, and undone."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "100")
    ledger = AttemptRunner()
    made = await ledger.run(create_bucket, asked(bucket_name))
    with stub_aws_response("HeadBucket", 404, "404", times=2):
        assert await ledger.run(find_bucket, asked(bucket_name)) == Applied(result=made)
    with (
        stub_aws_response("HeadBucket", 404, "404"),
        pytest.raises(NothingHappened, match="may not be visible"),
    ):
        await ledger.run(delete_bucket, receipt(asked(bucket_name), ledger.image), seconds=3)
    with stub_aws_response("HeadBucket", 404, "404", times=2):
        assert (
            await ledger.run(delete_bucket, receipt(asked(bucket_name), ledger.image))
        ).grade is Grade.EXACT
    assert snapshot(outside, bucket_name) is None


async def test_lookup_finds_bucket_from_later_attempt_despite_stale_404(
    outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What was remembered tells when the first attempt looked, not when a later one created the bucket."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "100")
    ledger = AttemptRunner()
    ledger.image = {"at": "2026-01-01T00:00:00Z"}
    made = await ledger.run(create_bucket, asked(bucket_name))
    with stub_aws_response("HeadBucket", 404, "404", times=1):
        assert await ledger.run(find_bucket, asked(bucket_name)) == Applied(result=made)
    with stub_aws_response("HeadBucket", 404, "404", times=1):
        undone = await ledger.run(delete_bucket, receipt(asked(bucket_name), ledger.image))
    assert undone.grade is Grade.EXACT
    assert snapshot(outside, bucket_name) is None


async def test_lookup_finds_bucket_despite_stale_404_without_date_header(
    bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is no reason to believe at once that there is no bucket: this machine's clock is taken."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "100")
    ledger = AttemptRunner()
    with stub_aws_response("HeadBucket", 404, "404", times=1, dated=False):
        made = await ledger.run(create_bucket, asked(bucket_name))
    assert ledger.image == {"at": None}
    with stub_aws_response("HeadBucket", 404, "404", times=1, dated=False):
        assert await ledger.run(find_bucket, asked(bucket_name)) == Applied(result=made)


def test_s3_still_shows_a_bucket_that_was_deleted(outside: S3Client, bucket_name: str) -> None:
    """Where HEAD finds it and its tags are gone, it is gone."""
    outside.create_bucket(Bucket=bucket_name)
    with stub_aws_response("GetBucketTagging", 404, "NoSuchBucket"):
        assert find_bucket(asked(bucket_name)) == Absent()
        assert delete_bucket(receipt(asked(bucket_name))).grade is Grade.NOTHING
    with stub_aws_response("GetBucketTagging", 404, "NoSuchBucket", times=1, dated=False):  # ignores its age
        assert create_bucket(asked(bucket_name)).changed
    assert snapshot(outside, bucket_name)["tags"] == [{"Key": "rescind-key", "Value": "key-1"}]


async def test_retry_after_stale_404_recognizes_own_bucket_by_tag(
    outside: S3Client, bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next one, which S3 tells of no bucket, finds its own tag on it and not "another client"."""
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-central-1")
    made = await AttemptRunner().run(create_bucket, asked(bucket_name))
    with stub_aws_response("HeadBucket", 404, "404"):
        assert await AttemptRunner().run(create_bucket, asked(bucket_name)) == made
        with pytest.raises(Refused, match="another client"):
            await AttemptRunner().run(create_bucket, asked(bucket_name, "another"))


async def test_create_without_tag_support_deletes_bucket_and_is_rejected(
    outside: S3Client, bucket_name: str
) -> None:
    """The bucket could not be proven to be ours, so it is deleted again and the step refused."""
    with (
        stub_aws_response("GetBucketTagging", 501, "NotImplemented"),
        pytest.raises(Refused, match="does not support bucket tags"),
    ):
        await AttemptRunner().run(create_bucket, asked(bucket_name))
    assert snapshot(outside, bucket_name) is None


def test_region_comes_from_aws_region_and_is_required_for_aws(
    monkeypatch: pytest.MonkeyPatch, bucket_name: str
) -> None:
    """A worker that was told none uses none; AWS_REGION, which ECS sets, is read."""
    monkeypatch.delenv("AWS_DEFAULT_REGION")
    monkeypatch.setenv("AWS_REGION", "eu-central-1")
    assert s3_client().meta.region_name == "eu-central-1"
    monkeypatch.delenv("AWS_REGION")
    assert s3_client().meta.region_name == "us-east-1"  # this endpoint is our own
    monkeypatch.delenv("RESCIND_S3_ENDPOINT")
    with pytest.raises(Refused, match="Set AWS_REGION"):
        create_bucket(asked(bucket_name))


@pytest.mark.parametrize("name", ["UPPER", "ab", "-abc", "a/b", "a b", "a" * 64])
def test_invalid_bucket_name_fails_validation(name: str) -> None:
    """The request itself does not come into being."""
    with pytest.raises(ValidationError):
        CreateBucket(bucket=name)

"""s3.put_object against a real S3 server."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import pytest
from pydantic import JsonValue, ValidationError

from rescind import NEW, Absent, Applied, Call, Grade, Receipt, Unknown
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
from rescind.tools.s3 import PUT_OBJECT, PutObject, StoredObject
from rescind.tools.s3.object import find_object, put_object, restore_object
from tests.rescind.tools.attempts import AttemptRunner
from tests.rescind.tools.aws_stubs import stub_aws_response, time_out_if_held
from tests.rescind.tools.s3_snapshot import snapshot
from tests.support.faults import Fault
from tests.support.faults.http_proxy import HttpFaults
from tests.support.faults.providers import S3

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


KEY = "conf/app settings.json"
OLD: dict[str, Any] = {
    "Body": b"\x00old\xff",
    "ContentType": "application/x-old",
    "CacheControl": "no-cache",
    "ContentLanguage": "en",
    "ContentDisposition": "inline",
    "Metadata": {"owner": "them", "rescind-key": "an-earlier-call"},
    "Tagging": "team=a%20b&x=1",
    "StorageClass": "STANDARD_IA",
}


@pytest.fixture
def bucket(aws: None, outside: S3Client, bucket_name: str) -> str:
    outside.create_bucket(Bucket=bucket_name)
    return bucket_name


def asked(bucket: str, key: str = "key-1", body: str = "new") -> Call[PutObject]:
    request = PutObject(bucket=bucket, key=KEY, body=body, metadata={"owner": "us"})
    return Call[PutObject](request=request, key=key, undo_key=f"undo-{key}")


def receipt(call: Call[PutObject], made: StoredObject, image: JsonValue) -> Receipt[PutObject, StoredObject]:
    return Receipt[PutObject, StoredObject](call=call, before=image, result=made)


async def put(bucket: str) -> Receipt[PutObject, StoredObject]:
    attempts, call = AttemptRunner(), asked(bucket)
    return receipt(call, await attempts.run(put_object, call), attempts.image)


def _nothing(s3: S3Client, bucket: str) -> None:
    pass


def _old(s3: S3Client, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key=KEY, **OLD)


def _versions(s3: S3Client, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})


def _versions_and_old(s3: S3Client, bucket: str) -> None:
    _versions(s3, bucket)
    _old(s3, bucket)


def _old_then_versions(s3: S3Client, bucket: str) -> None:
    _old(s3, bucket)
    _versions(s3, bucket)


WORLDS = [_nothing, _old, _versions, _versions_and_old, _old_then_versions]
World = Callable[["S3Client", str], None]


@pytest.mark.parametrize("world", WORLDS)
async def test_put_writes_once_and_undo_restores_previous_state(
    outside: S3Client, bucket: str, world: World
) -> None:
    """Written once however often, found as answered, and undone to the same content, headers, tags and versions."""
    world(outside, bucket)
    before, ledger, call = snapshot(outside, bucket), AttemptRunner(), asked(bucket)
    assert await ledger.run(find_object, call) == Absent()
    made = await ledger.run(put_object, call)
    assert outside.get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"new"
    after = snapshot(outside, bucket)
    assert await ledger.run(put_object, call) == made
    assert await ledger.run(find_object, call) == Applied(result=made)
    assert snapshot(outside, bucket) == after
    undone = restore_object(receipt(call, made, ledger.image))
    assert undone.grade is (Grade.EQUIVALENT if world is _old else Grade.EXACT)
    assert snapshot(outside, bucket) == before
    assert restore_object(receipt(call, made, ledger.image)).grade is Grade.NOTHING
    assert await ledger.run(find_object, call) == Absent()
    assert snapshot(outside, bucket) == before


@pytest.mark.parametrize("world", [_nothing, _old, _versions_and_old])
async def test_undo_of_put_that_never_ran_changes_nothing(
    outside: S3Client, bucket: str, world: World
) -> None:
    """It changes nothing."""
    world(outside, bucket)
    ledger = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    restore_object(receipt(asked(bucket), made, ledger.image))
    before = snapshot(outside, bucket)
    assert restore_object(receipt(asked(bucket, "never"), made, ledger.image)).grade is Grade.NOTHING
    assert snapshot(outside, bucket) == before


def _overwritten(s3: S3Client, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key=KEY, Body=b"theirs")


def _same_content(s3: S3Client, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key=KEY, Body=b"new")


def _tagged(s3: S3Client, bucket: str) -> None:
    s3.put_object_tagging(Bucket=bucket, Key=KEY, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})


def _header_changed(s3: S3Client, bucket: str) -> None:
    metadata = s3.head_object(Bucket=bucket, Key=KEY)["Metadata"]
    s3.put_object(Bucket=bucket, Key=KEY, Body=b"new", Metadata=metadata, CacheControl="no-store")


def _published(s3: S3Client, bucket: str) -> None:
    s3.put_object_acl(Bucket=bucket, Key=KEY, ACL="public-read")


def _deleted(s3: S3Client, bucket: str) -> None:
    s3.delete_object(Bucket=bucket, Key=KEY)


@pytest.mark.parametrize(
    "theirs", [_overwritten, _same_content, _tagged, _header_changed, _published, _deleted]
)
async def test_undo_after_external_object_change_raises_conflict(
    outside: S3Client, bucket: str, theirs: World
) -> None:
    """Whatever they did to an object that had overwritten one is a conflict and survives."""
    _old(outside, bucket)
    ledger = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    theirs(outside, bucket)
    used = snapshot(outside, bucket)
    with pytest.raises(Conflict, match="Nothing was changed"):
        restore_object(receipt(asked(bucket), made, ledger.image))
    assert snapshot(outside, bucket) == used
    found = await ledger.run(find_object, asked(bucket))
    assert isinstance(found, Applied if theirs in (_tagged, _header_changed, _published) else Unknown)


@pytest.mark.parametrize("theirs", [_overwritten, _deleted])
async def test_undo_after_newer_external_version_raises_conflict(
    outside: S3Client, bucket: str, theirs: World
) -> None:
    """It is a conflict and survives; the lookup finds ours beneath it."""
    _versions_and_old(outside, bucket)
    ledger = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    theirs(outside, bucket)
    used = snapshot(outside, bucket)
    with pytest.raises(Conflict, match="Nothing was changed"):
        restore_object(receipt(asked(bucket), made, ledger.image))
    assert snapshot(outside, bucket) == used
    assert await ledger.run(find_object, asked(bucket)) == Applied(result=made)


async def test_undo_after_manual_deletion_removes_only_own_version(outside: S3Client, bucket: str) -> None:
    """When there was none before, nothing is left to undo; with versions, ours is removed from beneath."""
    before, ledger = snapshot(outside, bucket), AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    _deleted(outside, bucket)
    assert restore_object(receipt(asked(bucket), made, ledger.image)).grade is Grade.NOTHING
    assert snapshot(outside, bucket) == before
    _versions(outside, bucket)
    ledger = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket, "key-2"))
    _deleted(outside, bucket)
    undone = restore_object(receipt(asked(bucket, "key-2"), made, ledger.image))
    assert undone.grade is Grade.RESIDUE
    left = snapshot(outside, bucket)
    assert left["versions"] == []
    assert len(left["deleted"]) == 1


async def test_put_of_identical_object_and_its_undo_change_nothing(outside: S3Client, bucket: str) -> None:
    """Nothing is written, the result says so, and its undo changes nothing."""
    outside.put_object(
        Bucket=bucket, Key=KEY, Body=b"new", ContentType="text/plain; charset=utf-8", Metadata={"owner": "us"}
    )
    before, ledger = snapshot(outside, bucket), AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    assert made.changed is False
    assert ledger.image is None
    assert restore_object(receipt(asked(bucket), made, None)).grade is Grade.NOTHING
    assert snapshot(outside, bucket) == before


async def test_versioning_that_is_enabled_after_the_step(outside: S3Client, bucket: str) -> None:
    """The object is as before, and the undo says what it could not take away."""
    made = await put(bucket)
    _versions(outside, bucket)
    undone = restore_object(made)
    assert undone.grade is Grade.RESIDUE
    assert "older version" in (undone.detail or "")


async def test_put_over_unrestorable_object_is_rejected(outside: S3Client, bucket: str) -> None:
    """An object too large to keep is refused, except where the bucket keeps it; so is suspended versioning."""
    outside.put_object(Bucket=bucket, Key=KEY, Body=b"x" * (256 * 1024 + 1))
    before = snapshot(outside, bucket)
    with pytest.raises(Refused, match="could not be restored"):
        await AttemptRunner().run(put_object, asked(bucket))
    assert snapshot(outside, bucket) == before
    _versions(outside, bucket)
    assert (await AttemptRunner().run(put_object, asked(bucket))).changed
    outside.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    with pytest.raises(Refused, match="suspended"):
        await AttemptRunner().run(put_object, asked(bucket, "key-2", "newer"))


async def test_concurrent_write_before_put_is_not_overwritten(outside: S3Client, bucket: str) -> None:
    """The put is conditional: theirs survives, and the attempt proves that it did nothing."""
    ledger = AttemptRunner()
    store = ledger.store

    async def slow(image: JsonValue) -> JsonValue:
        _overwritten(outside, bucket)
        return await store(image)

    ledger.store = slow  # type: ignore[method-assign]  # this ledger is slow once
    with pytest.raises(NothingHappened, match="Nothing was written"):
        await ledger.run(put_object, asked(bucket))
    assert outside.get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"theirs"


async def test_retry_does_not_overwrite_object_changed_since_before_image(
    outside: S3Client, bucket: str
) -> None:
    """A later attempt writes only over what the first one saw, while that one is unproven."""
    _old(outside, bucket)
    ledger = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    restore_object(receipt(asked(bucket), made, ledger.image))
    _overwritten(outside, bucket)
    with pytest.raises(NothingHappened):
        await ledger.run(put_object, asked(bucket))
    assert outside.get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"theirs"


OUTCOMES: dict[Fault, Evidence] = {
    Fault.REFUSE: REFUSED,
    Fault.UNAVAILABLE: NOTHING.after(1.0),
    Fault.ERROR_AFTER: UNKNOWN,
    Fault.DROP_AFTER: UNKNOWN,
    Fault.HANG_AFTER: UNKNOWN,
}


@pytest.mark.parametrize("fault", OUTCOMES)
async def test_put_failure_is_classified_and_resolved_by_lookup(
    moto_url: str, outside: S3Client, bucket: str, monkeypatch: pytest.MonkeyPatch, fault: Fault
) -> None:
    """Refused and throttled puts did nothing; after every other the lookup tells, and the undo restores."""
    _old(outside, bucket)
    before = snapshot(outside, bucket)
    async with HttpFaults(moto_url, S3) as proxy:
        monkeypatch.setenv("RESCIND_S3_ENDPOINT", proxy.url)
        await proxy.plan("put object", [fault])
        ledger = AttemptRunner()
        async with time_out_if_held(proxy, "PutObject", fault):
            with pytest.raises(Exception, match=r".") as caught:
                await ledger.run(put_object, asked(bucket))
        assert classify_error(caught.value, PUT_OBJECT.proves) == OUTCOMES[fault]
        found = await ledger.run(find_object, asked(bucket))
        assert isinstance(found, Applied if fault.acts else Absent)
        if isinstance(found, Applied):
            undone = await ledger.run(restore_object, receipt(asked(bucket), found.result, ledger.image))
            assert undone.grade is Grade.EQUIVALENT
    assert snapshot(outside, bucket) == before


@pytest.mark.parametrize("world", [_nothing, _old])
async def test_undo_retry_after_lost_response_succeeds(
    moto_url: str, outside: S3Client, bucket: str, monkeypatch: pytest.MonkeyPatch, world: World
) -> None:
    """The second undo finds what was there before, and that is success."""
    world(outside, bucket)
    before = snapshot(outside, bucket)
    async with HttpFaults(moto_url, S3) as proxy:
        monkeypatch.setenv("RESCIND_S3_ENDPOINT", proxy.url)
        ledger = AttemptRunner()
        made = await ledger.run(put_object, asked(bucket))
        for operation in ("put object", "delete object"):
            await proxy.plan(operation, [Fault.DROP_AFTER])
        with pytest.raises(Exception, match=r"[Cc]onnection"):
            await ledger.run(restore_object, receipt(asked(bucket), made, ledger.image))
        undone = await ledger.run(restore_object, receipt(asked(bucket), made, ledger.image))
        assert undone.grade is Grade.NOTHING
    assert snapshot(outside, bucket) == before


async def test_undo_restores_acl_and_tags_of_public_object(outside: S3Client, bucket: str) -> None:
    """Who may read it is put back too, with its tags; a plain put takes both away."""
    outside.put_object(Bucket=bucket, Key=KEY, Body=b"old", ACL="public-read", Tagging="team=web")
    grants = sorted(outside.get_object_acl(Bucket=bucket, Key=KEY)["Grants"], key=str)
    before = snapshot(outside, bucket)
    made = await put(bucket)
    assert len(outside.get_object_acl(Bucket=bucket, Key=KEY)["Grants"]) == 1
    assert restore_object(made).grade is Grade.EQUIVALENT
    assert sorted(outside.get_object_acl(Bucket=bucket, Key=KEY)["Grants"], key=str) == grants
    assert snapshot(outside, bucket) == before


async def test_undo_with_legacy_before_image_is_graded_unverified(outside: S3Client, bucket: str) -> None:
    """It has no word of who might read the object, and neither does the undo claim to have put that back."""
    _old(outside, bucket)
    ledger: Any = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    stored = {name: value for name, value in ledger.image["stored"].items() if name != "grants"}
    image: Any = {name: value for name, value in ledger.image.items() if name != "marker"} | {
        "stored": stored
    }
    undone = restore_object(receipt(asked(bucket), made, image))
    assert undone.grade is Grade.UNVERIFIED
    assert "was not recorded" in (undone.detail or "")


@pytest.mark.parametrize("operation", ["GetObjectTagging", "GetObjectAcl"])
async def test_put_is_rejected_when_tags_or_acl_are_unreadable(
    outside: S3Client, bucket: str, operation: str
) -> None:
    """Tags and rights that these credentials may not read could not be put back; S3 does not even count them then."""
    outside.put_object(Bucket=bucket, Key=KEY, Body=b"old")
    before = snapshot(outside, bucket)
    with stub_aws_response(operation, 403, "AccessDenied"), pytest.raises(Refused, match="cannot be read"):
        await AttemptRunner().run(put_object, asked(bucket))
    assert snapshot(outside, bucket) == before


async def test_undo_after_previous_version_expired_raises_conflict(outside: S3Client, bucket: str) -> None:
    """A lifecycle rule has deleted it, so that ours is the only one left: it stays, and a person decides."""
    _versions(outside, bucket)
    old = outside.put_object(Bucket=bucket, Key=KEY, Body=b"old")["VersionId"]
    made = await put(bucket)
    outside.delete_object(Bucket=bucket, Key=KEY, VersionId=old)
    with pytest.raises(Conflict, match="the only one left"):
        restore_object(made)
    assert outside.get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"new"


@pytest.mark.parametrize(
    ("storage_class", "is_recorded", "grade"),
    [
        ("GLACIER", True, Grade.RESIDUE),
        ("STANDARD_IA", True, Grade.RESIDUE),
        ("GLACIER", False, Grade.RESIDUE),
        ("STANDARD_IA", False, Grade.UNVERIFIED),
        ("STANDARD", False, Grade.EXACT),
    ],
)
async def test_previous_version_is_graded_by_its_storage_class(
    outside: S3Client, bucket: str, storage_class: str, grade: Grade, *, is_recorded: bool
) -> None:
    """A lifecycle rule can move the version while it is not current. Earlier releases did not record its class."""
    _versions(outside, bucket)
    old = outside.put_object(Bucket=bucket, Key=KEY, Body=b"old")["VersionId"]
    ledger: Any = AttemptRunner()
    made = await ledger.run(put_object, asked(bucket))
    if not is_recorded:
        del ledger.image["storage_class"]
    with stub_aws_response("HeadObject", 200, StorageClass=storage_class):
        assert restore_object(receipt(asked(bucket), made, ledger.image)).grade is grade
    assert outside.head_object(Bucket=bucket, Key=KEY)["VersionId"] == old


async def test_object_written_back_in_another_class_is_residue(outside: S3Client, bucket: str) -> None:
    _old(outside, bucket)
    made = await put(bucket)
    with stub_aws_response("GetObject", 200, StorageClass="STANDARD"):
        undone = restore_object(made)
    assert undone.grade is Grade.RESIDUE
    assert "StorageClass" in (undone.detail or "")


async def test_retrieved_archive_is_not_overwritten(outside: S3Client, bucket: str) -> None:
    outside.put_object(Bucket=bucket, Key=KEY, Body=b"old", StorageClass="GLACIER")
    outside.restore_object(Bucket=bucket, Key=KEY, RestoreRequest={"Days": 1})
    with pytest.raises(Refused, match="archived in GLACIER"):
        await AttemptRunner().run(put_object, asked(bucket))
    assert outside.get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"old"


async def test_undo_after_delete_marker_removal_raises_conflict(outside: S3Client, bucket: str) -> None:
    """Without it the undo would bring back what somebody had deleted."""
    _versions_and_old(outside, bucket)
    marker = outside.delete_object(Bucket=bucket, Key=KEY)["VersionId"]
    made = await put(bucket)
    outside.delete_object(Bucket=bucket, Key=KEY, VersionId=marker)
    with pytest.raises(Conflict, match="would expose an older version"):
        restore_object(made)
    assert outside.get_object(Bucket=bucket, Key=KEY)["Body"].read() == b"new"


@pytest.mark.parametrize("when", ["before", "after"])
async def test_object_lock_rejects_put_or_makes_undo_conflict(
    aws: None, outside: S3Client, bucket_name: str, when: str
) -> None:
    """With a retention for all new objects the put is refused; a lock that is set since is a conflict."""
    outside.create_bucket(Bucket=bucket_name, ObjectLockEnabledForBucket=True)
    ledger = AttemptRunner()
    if when == "before":
        rule: Any = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 30}}
        lock: Any = {"ObjectLockEnabled": "Enabled", "Rule": rule}
        outside.put_object_lock_configuration(Bucket=bucket_name, ObjectLockConfiguration=lock)
        with pytest.raises(Refused, match="could not be undone"):
            await ledger.run(put_object, asked(bucket_name))
        return
    made = await ledger.run(put_object, asked(bucket_name))
    outside.put_object_legal_hold(Bucket=bucket_name, Key=KEY, LegalHold={"Status": "ON"})
    with pytest.raises(Conflict, match="Object Lock"):
        await ledger.run(restore_object, receipt(asked(bucket_name), made, ledger.image))


async def test_undo_in_replicated_bucket_reports_residue(outside: S3Client, bucket: str) -> None:
    """S3 does not replicate that a version is deleted, so the other bucket keeps it, and the undo says so."""
    _versions_and_old(outside, bucket)
    made = await put(bucket)
    with stub_aws_response("HeadObject", 200, ReplicationStatus="COMPLETED"):
        undone = restore_object(made)
    assert (undone.grade, "destination bucket" in (undone.detail or "")) == (Grade.RESIDUE, True)


async def test_undo_without_versioning_support_rewrites_previous_object(
    outside: S3Client, bucket: str
) -> None:
    """It does not know the question (501), so it keeps no versions, and the undo writes back what was there."""
    _old(outside, bucket)
    before = snapshot(outside, bucket)
    with stub_aws_response("GetBucketVersioning", 501, "VersioningNotConfigured"):
        made = await put(bucket)
    assert restore_object(made).grade is Grade.EQUIVALENT
    assert snapshot(outside, bucket) == before


def test_put_to_bucket_not_yet_visible_is_retryable(
    aws: None, bucket_name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AWS may not show it yet, so another attempt is made."""
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "120")
    with pytest.raises(NothingHappened, match="not visible in S3 yet"):
        put_object(asked(bucket_name))


def test_put_to_missing_bucket_is_classified_as_rejected(aws: None, bucket_name: str) -> None:
    """The put is refused by what S3 answers, and another attempt is of no use."""
    with pytest.raises(Exception, match="there is no bucket") as caught:
        put_object(asked(bucket_name))
    assert classify_error(caught.value, PUT_OBJECT.proves) == REFUSED


@pytest.mark.parametrize(
    "wrong",
    [
        {"body": "x" * (256 * 1024 + 1)},
        {"metadata": {"rescind-key": "x"}},
        {"metadata": {"Upper": "x"}},
        {"key": ""},
    ],
)
def test_invalid_put_request_fails_validation(wrong: dict[str, Any]) -> None:
    """The request itself does not come into being."""
    with pytest.raises(ValidationError):
        PutObject.model_validate({"bucket": "b", "key": "k", "body": "x"} | wrong)


@pytest.mark.parametrize("bucket", ["env..blue", "env blue", "s3://env-blue", "env-blue/reports", ""])
def test_invalid_bucket_name_is_rejected_only_in_new_input(bucket: str) -> None:
    """It is refused before anything begins; an older bucket or an access point may have a name that no new one gets."""
    plain = {"bucket": bucket, "key": "k", "body": "x"}
    with pytest.raises(ValidationError, match="not a valid bucket name"):
        PutObject.model_validate(plain, context=NEW)
    PutObject.model_validate(plain)
    for other in ("Old_Bucket", "arn:aws:s3:eu-west-1:123456789012:accesspoint/reports"):
        PutObject.model_validate(plain | {"bucket": other}, context=NEW)

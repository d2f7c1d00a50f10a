"""The two ways of undoing a put: put back what was there, or remove the version that was written."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from activities._aws import enough_time
from activities.s3._conditional import Versions, delete_if, put_if, versions_of
from activities.s3._object_snapshot import Overwritten, Seen, named
from rescind import Restoration
from rescind.evidence import Conflict

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


def put_back(s3: S3Client, bucket: str, key: str, now: Seen, before: Overwritten) -> Restoration:
    """Undo in one conditional request; a server that ignores If-Match on DELETE leaves a gap of milliseconds.

    Raises:
        NothingHappened: The object changed meanwhile; nothing was written.
    """
    enough_time()
    if before.stored is None:
        made = delete_if(s3, bucket, key, now.etag)
        restoration = Restoration.exact()
    else:
        again = before.stored.arguments() | {"IfMatch": now.etag}
        made = put_if(s3, bucket, key, again).get("VersionId")
        who = (
            "only its owner may read it, and who might before was not kept"
            if before.stored.grants is None
            else "who may read it is as before too"
        )
        restoration = Restoration.equivalent(
            f"content, headers, metadata and tags are as before; {who}; the time of the last change is that of the undo"
        )
    if made not in (None, "null"):
        return Restoration.residue(
            f"versioning was enabled since the step: {named(bucket, key)} is as before, and what the step wrote is "
            "left as an older version"
        )
    return restoration


def remove_version(
    s3: S3Client, bucket: str, key: str, version: str | None, before: Overwritten
) -> Restoration:
    """Delete the one version that the step wrote, so that the one before is the current one again.

    Raises:
        Conflict: Somebody wrote or deleted the object after the step, what was there before is not kept any more, or
            the version is locked; nothing was changed.
    """
    beneath = versions_of(s3, bucket, key)
    if version is None:
        raise Conflict(f"S3 gave no version of {named(bucket, key)} to remove. Nothing was changed")
    if version not in beneath.versions:
        return Restoration.nothing(f"the version {version} of {named(bucket, key)} is gone already")
    if version != beneath.latest and not (beneath.deleted and before.etag is None):
        raise Conflict(
            f"{named(bucket, key)} was {'deleted' if beneath.deleted else 'written to'} after this step, which leaves "
            f"the version {version} beneath. Nothing was changed"
        )
    _require_the_one_before(beneath, version, named(bucket, key), before)
    ours: dict[str, Any] = {**s3.head_object(Bucket=bucket, Key=key, VersionId=version)}
    if ours.get("ObjectLockMode") or ours.get("ObjectLockLegalHoldStatus") == "ON":
        raise Conflict(
            f"the version {version} of {named(bucket, key)} has an Object Lock and can't be deleted. Nothing was "
            "changed. Lift the lock, or keep the version"
        )
    enough_time()
    s3.delete_object(Bucket=bucket, Key=key, VersionId=version)
    if beneath.deleted:
        return Restoration.residue(
            f"{named(bucket, key)} had been deleted already, which leaves a delete marker"
        )
    if ours.get("ReplicationStatus") in ("PENDING", "COMPLETED", "COMPLETE"):
        return Restoration.residue(
            f"the bucket is replicated, and S3 does not replicate that the version {version} of {named(bucket, key)} "
            "is deleted: the other bucket keeps it"
        )
    return Restoration.exact()


def _require_the_one_before(beneath: Versions, version: str, shown: str, before: Overwritten) -> None:
    """Raise Conflict unless S3 shows again what was there before, once our version is deleted."""
    older = beneath.versions[beneath.versions.index(version) + 1 :]
    if before.etag is not None and (before.version_id or "null") not in older:
        raise Conflict(
            f"the version of {shown} that was there before this step is deleted, by a lifecycle rule or by hand, so "
            f"that {version} is the only one left. Nothing was changed. Keep it, or write by hand what should be there"
        )
    hidden = before.marker in beneath.markers if before.marker else bool(beneath.markers)
    if before.etag is None and older and not hidden:
        raise Conflict(
            f"{shown} was deleted before this step, and its delete marker is gone since: an older version would be "
            "back. Nothing was changed. Decide by hand which one holds"
        )

"""Undoes a put, either by restoring the before-image or by deleting the new version."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from botocore.exceptions import ClientError

from rescind import Restoration
from rescind.evidence import Conflict
from rescind.tools._aws import get_error_code, require_enough_time_left
from rescind.tools.s3._annotations import check_later_annotations
from rescind.tools.s3._conditional_writes import (
    ObjectVersions,
    delete_conditionally,
    list_object_versions,
    put_conditionally,
)
from rescind.tools.s3._object_snapshot import (
    ARCHIVE_STORAGE_CLASSES,
    DEFAULT_STORAGE_CLASS,
    ContentAndMetadata,
    ObjectBeforeImage,
    ObjectSnapshot,
    load_tags_and_grants,
    object_label,
    read_object_snapshot,
)

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


def restore_unversioned_object(
    s3: S3Client, bucket: str, key: str, current: ObjectSnapshot, before: ObjectBeforeImage
) -> Restoration:
    """Undo with one conditional request. A server that ignores If-Match on DELETE leaves a race of milliseconds.

    Raises:
        NothingHappened: The object was modified concurrently. Nothing was written.
    """
    require_enough_time_left()
    if before.stored is None:
        new_version = delete_conditionally(s3, bucket, key, current.etag)
        restoration = Restoration.exact()
    else:
        arguments = before.stored.to_put_arguments() | {"IfMatch": current.etag}
        response = put_conditionally(s3, bucket, key, arguments)
        new_version = response.get("VersionId")
        restoration = _grade_rewritten_object(s3, bucket, key, before.stored, response["ETag"])
    if new_version not in (None, "null"):
        return Restoration.residue(
            f"versioning was enabled after this step: {object_label(bucket, key)} was restored, but the step's "
            "write remains as an older version"
        )
    return restoration


def remove_version(
    s3: S3Client, bucket: str, key: str, version: str | None, before: ObjectBeforeImage
) -> Restoration:
    """Delete the version that the step wrote, making the previous version current again.

    Raises:
        Conflict: The object was overwritten or deleted after the step, the previous version is gone, or the step's
            version is locked. Nothing was changed.
    """
    history = list_object_versions(s3, bucket, key)
    if version is None:
        raise Conflict(
            f"S3 returned no version ID for {object_label(bucket, key)}, so the version cannot be deleted. Nothing "
            "was changed"
        )
    if version not in history.versions:
        return _compare_previous_version(s3, bucket, key, before) or Restoration.nothing(
            f"the version {version} of {object_label(bucket, key)} was already deleted"
        )
    if version != history.latest and not (history.is_deleted and before.etag is None):
        raise Conflict(
            f"{object_label(bucket, key)} was {'deleted' if history.is_deleted else 'written to'} after this step, "
            f"so the step's version {version} is no longer current. Nothing was changed"
        )
    _require_previous_version(history, version, object_label(bucket, key), before)
    head: dict[str, Any] = {**s3.head_object(Bucket=bucket, Key=key, VersionId=version)}
    if head.get("ObjectLockMode") or head.get("ObjectLockLegalHoldStatus") == "ON":
        raise Conflict(
            f"the version {version} of {object_label(bucket, key)} has an Object Lock and cannot be deleted. "
            "Nothing was changed. Remove the lock, or keep the version"
        )
    doubt = check_later_annotations(s3, bucket, key, version)
    require_enough_time_left()
    s3.delete_object(Bucket=bucket, Key=key, VersionId=version)
    if history.is_deleted:
        return Restoration.residue(
            f"{object_label(bucket, key)} was already deleted, and its delete marker remains"
        )
    if head.get("ReplicationStatus") in ("PENDING", "COMPLETED", "COMPLETE"):
        return Restoration.residue(
            f"the bucket is replicated and S3 does not replicate version deletions, so the version {version} of "
            f"{object_label(bucket, key)} remains in the destination bucket"
        )
    return _compare_previous_version(s3, bucket, key, before) or doubt or Restoration.exact()


def _grade_rewritten_object(
    s3: S3Client, bucket: str, key: str, before: ContentAndMetadata, etag: str
) -> Restoration:
    """Read the object back, because a server can accept a put and ignore a part of it, such as the storage class."""
    subject = object_label(bucket, key)
    snapshot = read_object_snapshot(s3, bucket, key)
    if snapshot is None or snapshot.etag != etag:
        return Restoration.unverified(f"{subject} was written back, but changed before it could be compared")
    if before.grants is None:
        return Restoration.unverified(
            f"{subject} was written back, but its ACL was not recorded, so only the owner has access"
        )
    now = load_tags_and_grants(s3, bucket, key, snapshot).stored
    differences = [name for name, value in before if name != "headers" and value != getattr(now, name)]
    # Headers that the object did not have, such as those of the bucket's default encryption, are not a loss.
    expected, actual = ({"StorageClass": DEFAULT_STORAGE_CLASS} | each.headers for each in (before, now))
    differences += [name for name, value in expected.items() if value != actual.get(name)]
    if differences:
        return Restoration.residue(f"{subject} was written back, but differs in: {', '.join(differences)}")
    return Restoration.equivalent(
        "content, headers, metadata and tags were restored; the ACL was restored too; Last-Modified is the time of "
        "the undo"
    )


def _compare_previous_version(
    s3: S3Client, bucket: str, key: str, before: ObjectBeforeImage
) -> Restoration | None:
    """Return a grade if the previous version is not current, or a lifecycle rule has moved it."""
    if before.etag is None:
        return None
    subject = f"the previous version of {object_label(bucket, key)}"
    try:
        head: dict[str, Any] = {**s3.head_object(Bucket=bucket, Key=key)}
    except ClientError as error:
        if get_error_code(error) not in ("404", "NoSuchKey"):
            raise
        head = {}
    if not head or (head.get("VersionId") or "null") != (before.version_id or "null"):
        return Restoration.unverified(f"the step's version is deleted, but {subject} is not the current one")
    storage_class = head.get("ArchiveStatus") or head.get("StorageClass") or DEFAULT_STORAGE_CLASS
    # No lifecycle rule moves an object into the default class, so an object in it was there before.
    if storage_class == (before.storage_class or DEFAULT_STORAGE_CLASS):
        return None
    if storage_class in ARCHIVE_STORAGE_CLASSES or head.get("ArchiveStatus"):
        return Restoration.residue(
            f"{subject} is current again, but is archived in {storage_class}. Retrieve it with RestoreObject"
        )
    if before.storage_class is None:
        return Restoration.unverified(
            f"{subject} is current again and stored as {storage_class}, but its earlier class was not recorded"
        )
    return Restoration.residue(
        f"{subject} is current again, but has moved from {before.storage_class} to {storage_class}"
    )


def _require_previous_version(
    history: ObjectVersions, version: str, subject: str, before: ObjectBeforeImage
) -> None:
    """Raise `Conflict` unless deleting the step's version would expose the previous state."""
    older = history.versions[history.versions.index(version) + 1 :]
    if before.etag is not None and (before.version_id or "null") not in older:
        raise Conflict(
            f"the previous version of {subject} was deleted, manually or by a lifecycle rule, so {version} is the only "
            "one left. Nothing was changed. Keep it, or write the correct content manually"
        )
    hidden = before.marker in history.markers if before.marker else bool(history.markers)
    if before.etag is None and older and not hidden:
        raise Conflict(
            f"{subject} was deleted before this step, but its delete marker is gone, so the undo would expose an older "
            "version. Nothing was changed. Decide manually which version to keep"
        )

"""Conditional S3 writes and object version queries."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from botocore.exceptions import ClientError

from rescind.evidence import NothingHappened, Refused
from rescind.tools._aws import get_error_code, is_not_implemented_error

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


_NO_OBJECT_LOCK_CODES = (
    "ObjectLockConfigurationNotFoundError",
    "AccessDenied",
    "NoSuchObjectLockConfiguration",
)


@dataclass(frozen=True, slots=True)
class ObjectVersions:
    """An object's version IDs and delete marker IDs, each newest first, and the latest ID overall."""

    versions: tuple[str, ...]
    markers: tuple[str, ...]
    latest: str | None

    @property
    def is_deleted(self) -> bool:
        """Whether the latest version is a delete marker."""
        return self.latest in self.markers


def list_object_versions(s3: S3Client, bucket: str, key: str) -> ObjectVersions:
    """Return all of the object's versions. S3 may end a page early, and lists longer keys with its prefix after it."""
    versions = list[Any]()
    deletions = list[Any]()
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Prefix=key):
        versions += [entry for entry in page.get("Versions", []) if entry.get("Key") == key]
        deletions += [entry for entry in page.get("DeleteMarkers", []) if entry.get("Key") == key]
        entries = [*page.get("Versions", []), *page.get("DeleteMarkers", [])]
        if any(entry.get("Key") != key for entry in entries):
            break
    return ObjectVersions(
        versions=tuple(entry.get("VersionId", "") for entry in versions),
        markers=tuple(entry.get("VersionId", "") for entry in deletions),
        latest=next(
            (entry.get("VersionId") for entry in [*versions, *deletions] if entry.get("IsLatest")), None
        ),
    )


def is_versioning_enabled(s3: S3Client, bucket: str) -> bool:
    """Return True if the bucket has versioning enabled.

    Raises:
        Refused: A put could not be undone, because versioning is suspended or new versions cannot be deleted.
    """
    try:
        versioning = s3.get_bucket_versioning(Bucket=bucket)
    except ClientError as error:
        if is_not_implemented_error(error):
            return False
        raise
    if versioning.get("Status") == "Suspended":
        raise Refused(
            f"versioning of the bucket {bucket!r} is suspended, so an overwritten object could not be restored. "
            "Nothing was written. Enable versioning, or use another bucket"
        )
    if versioning.get("Status") != "Enabled":
        return False
    lock = (
        "MFA Delete" if versioning.get("MFADelete") == "Enabled" else _describe_default_retention(s3, bucket)
    )
    if lock:
        raise Refused(
            f"the bucket {bucket!r} has {lock}, which prevents deleting a new version, so the write could not be "
            "undone. Nothing was written. Use another bucket"
        )
    return True


def _describe_default_retention(s3: S3Client, bucket: str) -> str | None:
    """Describe the bucket's default retention. Return None if it is unset, unreadable or unsupported."""
    try:
        lock = s3.get_object_lock_configuration(Bucket=bucket).get("ObjectLockConfiguration", {})
    except ClientError as error:
        if get_error_code(error) in _NO_OBJECT_LOCK_CODES or is_not_implemented_error(error):
            return None
        raise
    retention = lock.get("Rule", {}).get("DefaultRetention")
    return f"Object Lock with a default retention ({retention.get('Mode')})" if retention else None


def put_conditionally(s3: S3Client, bucket: str, key: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Write the object. Raise `NothingHappened` if the precondition in `arguments` fails."""
    try:
        return {**s3.put_object(Bucket=bucket, Key=key, **arguments)}
    except ClientError as error:
        _raise_if_precondition_failed(error, bucket, key)
        raise


def delete_conditionally(s3: S3Client, bucket: str, key: str, etag: str) -> str | None:
    """Delete the object if its ETag matches, and return the delete marker's version ID, if any.

    Raises:
        NothingHappened: The ETag no longer matches.
    """
    try:
        return s3.delete_object(Bucket=bucket, Key=key, IfMatch=etag).get("VersionId")
    except ClientError as error:
        _raise_if_precondition_failed(error, bucket, key)
        raise


def _raise_if_precondition_failed(error: ClientError, bucket: str, key: str) -> None:
    if get_error_code(error) in ("PreconditionFailed", "412", "NoSuchKey"):
        raise NothingHappened(
            f"the object {key!r} in {bucket!r} was modified concurrently. Nothing was written; the next attempt reads "
            "it again"
        ) from error

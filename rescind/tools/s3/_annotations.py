"""Checks for an object's annotations, which belong to one version and are lost when that is overwritten or deleted."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from botocore.exceptions import ClientError
from botocore.parsers import ResponseParserError

from rescind import Restoration
from rescind.evidence import Conflict, Refused
from rescind.tools._aws import get_error_code, is_not_implemented_error
from rescind.tools.s3._object_snapshot import object_label

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


def require_no_annotations(s3: S3Client, bucket: str, key: str) -> None:
    """Raise `Refused` unless the object is known to have no annotations, which its before-image cannot hold."""
    has_any = _has_annotations(s3, bucket, key, None)
    if has_any is None:
        raise Refused(
            f"the annotations of {object_label(bucket, key)} cannot be read, so they could be lost. Nothing was "
            "written. Allow s3:ListObjectAnnotations, or enable bucket versioning"
        )
    if has_any:
        raise Refused(
            f"{object_label(bucket, key)} has annotations, which an undo could not restore. Nothing was written. "
            "Enable bucket versioning, or choose another key"
        )


def check_later_annotations(
    s3: S3Client, bucket: str, key: str, version: str | None = None
) -> Restoration | None:
    """Raise `Conflict` if somebody has annotated what the step wrote. Return a doubt if that cannot be checked."""
    has_any = _has_annotations(s3, bucket, key, version)
    if has_any:
        raise Conflict(f"{object_label(bucket, key)} was annotated after this step. Nothing was changed")
    if has_any is None:
        return Restoration.unverified(
            "the write was undone, but later annotations could not be checked. Allow s3:ListObjectAnnotations"
        )
    return None


def _has_annotations(s3: S3Client, bucket: str, key: str, version: str | None) -> bool | None:
    """Return None if the credentials may not list them.

    A store without the feature answers with any error, or ignores the query and returns the object itself.
    """
    options: dict[str, Any] = {"VersionId": version} if version else {}
    try:
        with suppress(ResponseParserError):
            return bool(s3.list_object_annotations(Bucket=bucket, Key=key, **options).get("Annotations"))
    except ClientError as error:
        if get_error_code(error) in ("AccessDenied", "403"):
            return None
        is_aws = ".amazonaws.com" in urlsplit(s3.meta.endpoint_url).netloc
        if is_aws and not is_not_implemented_error(error):
            raise
    return False

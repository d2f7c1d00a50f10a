"""S3 bucket reads, which are eventually consistent."""

from __future__ import annotations

import re
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, TypeAlias

from botocore.exceptions import ClientError
from pydantic import Field

from rescind import WhenNew
from rescind.evidence import NothingHappened, Refused
from rescind.tools._aws import get_consistency_delay, get_error_code, is_not_implemented_error

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


_NEGLIGIBLE_DELAY_SECONDS = 5.0
"""A consistency delay this short is assumed to have passed before the next step reads the bucket."""


_EXISTING_BUCKET_PATTERN = re.compile(r"(?!.*\.\.)[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]|arn:\S+")
"""Also accepts legacy bucket names and access point ARNs."""


def _validate_existing_bucket_name(bucket: str) -> None:
    if not _EXISTING_BUCKET_PATTERN.fullmatch(bucket):
        raise ValueError(f"{bucket!r} is not a valid bucket name. Use the bare name, such as env-blue")


ExistingBucketName: TypeAlias = Annotated[
    str, Field(examples=["env-blue"]), WhenNew(_validate_existing_bucket_name)
]


class KeepsNoTags(Refused):
    """The server does not support bucket tags, so a bucket cannot be attributed to a call."""


def get_bucket_tags(s3: S3Client, name: str) -> dict[str, str]:
    """Return the bucket's tags. Raise `KeepsNoTags` if the server does not support them."""
    try:
        return {tag["Key"]: tag["Value"] for tag in s3.get_bucket_tagging(Bucket=name)["TagSet"]}
    except ClientError as error:
        if get_error_code(error) == "NoSuchTagSet":
            return {}
        if is_not_implemented_error(error):
            raise KeepsNoTags(
                f"this S3 server does not support bucket tags, which are needed to record which step created {name!r}"
            ) from error
        raise


def get_bucket_creation_time(s3: S3Client, name: str) -> datetime | None:
    """Return the bucket's creation time, or None if this account does not own it."""
    pages = s3.get_paginator("list_buckets").paginate(Prefix=name, PaginationConfig={"PageSize": 1000})
    for page in pages:
        for bucket in page.get("Buckets", []):
            if bucket.get("Name") == name:
                return bucket.get("CreationDate")
    return None


def describe_content_if_any(s3: S3Client, name: str) -> str | None:
    """Describe the first object, version, delete marker or unfinished upload. Return None if the bucket is empty."""
    versions = s3.list_object_versions(Bucket=name, MaxKeys=1)
    for kind, entries in (
        ("the object", versions.get("Versions")),
        ("the delete marker of", versions.get("DeleteMarkers")),
    ):
        for entry in entries or []:
            return f"{kind} {entry.get('Key')!r}"
    for upload in s3.list_multipart_uploads(Bucket=name, MaxUploads=1).get("Uploads", []):
        return f"an unfinished upload of {upload.get('Key')!r}"
    return None


def build_missing_bucket_error(name: str) -> Refused | NothingHappened:
    """Return the error for a missing bucket. It is retryable if a new bucket might not be visible yet."""
    message = f"there is no bucket {name!r}"
    if get_consistency_delay("s3") > _NEGLIGIBLE_DELAY_SECONDS:
        return NothingHappened(
            f"{message}, or it is not visible in S3 yet. Nothing was changed; the next attempt checks again",
            retry_after=5,
        )
    return Refused(f"{message}. Check the bucket name")

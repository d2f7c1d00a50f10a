"""What S3 tells about a bucket, which it may show only some time after it was made."""

from __future__ import annotations

import re
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, TypeAlias

from botocore.exceptions import ClientError
from pydantic import Field

from activities._aws import code_of, is_not_implemented, shown_within
from rescind import WhenNew
from rescind.evidence import NothingHappened, Refused

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


_SOON = 5.0
"""Seconds; what is shown sooner than that is shown by the time another step asks for it."""


_NAME = re.compile(r"(?!.*\.\.)[A-Za-z0-9][A-Za-z0-9._-]{1,253}[A-Za-z0-9]|arn:\S+")
"""Older buckets have names that no new one may have; an access point is named by its ARN."""


def _can_be_there(bucket: str) -> None:
    if not _NAME.fullmatch(bucket):
        raise ValueError(f"no bucket is called {bucket!r}. Write its name alone, such as env-blue")


ExistingBucket: TypeAlias = Annotated[str, Field(examples=["env-blue"]), WhenNew(_can_be_there)]
"""The name of a bucket that may be there."""


class KeepsNoTags(Refused):
    """The server keeps no tags of buckets, so that none could be proven to be ours."""


def tags_of(s3: S3Client, name: str) -> dict[str, str]:
    """The bucket's tags.

    Raises:
        KeepsNoTags: The server does not know them.
    """
    try:
        return {tag["Key"]: tag["Value"] for tag in s3.get_bucket_tagging(Bucket=name)["TagSet"]}
    except ClientError as error:
        if code_of(error) == "NoSuchTagSet":
            return {}
        if is_not_implemented(error):
            raise KeepsNoTags(
                f"this S3 server keeps no tags of buckets, by which {name!r} could be proven to be ours"
            ) from error
        raise


def created_at(s3: S3Client, name: str) -> datetime | None:
    """When a bucket of this account was created; None if it is not this account's."""
    pages = s3.get_paginator("list_buckets").paginate(Prefix=name, PaginationConfig={"PageSize": 1000})
    for page in pages:
        for bucket in page.get("Buckets", []):
            if bucket.get("Name") == name:
                return bucket.get("CreationDate")
    return None


def first_content_of(s3: S3Client, name: str) -> str | None:
    """The first thing in the bucket: an object, an older version, a delete marker, or an upload under way."""
    versions = s3.list_object_versions(Bucket=name, MaxKeys=1)
    for kind, found in (
        ("the object", versions.get("Versions")),
        ("the delete marker of", versions.get("DeleteMarkers")),
    ):
        for each in found or []:
            return f"{kind} {each.get('Key')!r}"
    for upload in s3.list_multipart_uploads(Bucket=name, MaxUploads=1).get("Uploads", []):
        return f"an unfinished upload of {upload.get('Key')!r}"
    return None


def no_bucket(name: str) -> Refused | NothingHappened:
    """What to raise where S3 shows no such bucket: final, unless it may have been created just now."""
    said = f"there is no bucket {name!r}"
    if shown_within("s3") > _SOON:
        return NothingHappened(
            f"{said}, or S3 does not show it yet. Nothing was changed; it is asked again", retry_after=5
        )
    return Refused(f"{said}. Name one that is there")

"""Read-only tool that looks up an S3 bucket."""

from contextlib import suppress
from datetime import timedelta
from typing import Annotated

from botocore.exceptions import ClientError
from pydantic import Field
from temporalio import activity

from rescind import Call, Request, Result, Tool
from rescind.evidence import Refused
from rescind.evidence.aws import proves
from rescind.tools._aws import get_error_code, get_response_headers, s3_client
from rescind.tools.s3._bucket_read import KeepsNoTags, build_missing_bucket_error, get_bucket_tags


class FindBucket(Request):
    """Look up a bucket using the worker's credentials."""

    bucket: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$", examples=["env-blue"])]


class FoundBucket(Result):
    """A bucket with its region and its tags."""

    bucket: str
    region: str
    tags: dict[str, str]


@activity.defn(no_thread_cancel_exception=True)
def read_bucket(call: Call[FindBucket]) -> FoundBucket:
    """Return the bucket's region and tags. Raise `Refused` if it is missing or inaccessible."""
    s3 = s3_client()
    name = call.request.bucket
    try:
        response = s3.head_bucket(Bucket=name)
    except ClientError as error:
        if get_error_code(error) in ("404", "NoSuchBucket"):
            raise build_missing_bucket_error(name) from error
        if get_error_code(error) in ("301", "PermanentRedirect"):
            other_region = get_response_headers(error).get("x-amz-bucket-region", "(unknown)")
            raise Refused(
                f"the bucket {name!r} is in the region {other_region}, which this worker does not use"
            ) from error
        raise
    tags: dict[str, str] = {}
    with suppress(KeepsNoTags):
        tags = get_bucket_tags(s3, name)
    region = response.get("BucketRegion") or s3.meta.region_name
    return FoundBucket(changed=False, bucket=name, region=region, tags=tags)


FIND_BUCKET: Tool[FindBucket, FoundBucket] = Tool(
    name="s3.find_bucket",
    description="Read an S3 bucket's region and tags. Fails if the bucket is missing or inaccessible.",
    forward=read_bucket,
    read_only=True,
    timeout=timedelta(seconds=15),
    classify_error=proves,
)

"""Tool that creates an S3 bucket and tags it with the call key."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from enum import Enum, auto
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

from botocore.exceptions import BotoCoreError, ClientError, ParamValidationError
from pydantic import BaseModel, ConfigDict, Field
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Tool,
    Unknown,
    WhenNew,
    remember_blocking,
    remembered,
)
from rescind.evidence import Conflict, NothingHappened, Refused, Unproven, before_writing
from rescind.evidence.aws import proves
from rescind.tools._aws import (
    compute_visibility_deadline,
    get_consistency_delay,
    get_error_code,
    get_response_headers,
    identify_s3,
    require_enough_time_left,
    s3_client,
    wait_before_next_poll,
)
from rescind.tools.s3._bucket_read import (
    KeepsNoTags,
    describe_content_if_any,
    get_bucket_creation_time,
    get_bucket_tags,
)

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

KEY_TAG = "rescind-key"
"""The tag that holds the key of the call that created the bucket."""

_CREATE_TIMEOUT = timedelta(seconds=15)
_CLOCK_TOLERANCE = timedelta(seconds=2)
"""Assumed precision of S3 timestamps. The Date header has a resolution of one second."""

_CREATE_TAGS_UNSUPPORTED_CODES = ("MalformedXML", "InvalidRequest", "NotImplemented")
"""Returned by servers that do not support tags in CreateBucket. AWS instead names the missing permission."""

_LEGACY_REGION = "us-east-1"
"""In this region, CreateBucket succeeds for a bucket that the account already owns (S3 API reference)."""


_RESERVED_PREFIXES = ("xn--", "sthree-", "amzn-s3-demo-")
_RESERVED_SUFFIXES = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def _validate_new_bucket_name(bucket: str) -> None:
    """Apply S3's "General purpose bucket naming rules" beyond character set and length."""
    if ".." in bucket:
        raise ValueError(f"{bucket} contains two consecutive dots, which S3 does not allow in a bucket name")
    if re.fullmatch(r"[0-9]+(\.[0-9]+){3}", bucket):
        raise ValueError(f"{bucket} looks like an IP address, which S3 does not allow as a bucket name")
    reserved = [affix for affix in _RESERVED_PREFIXES if bucket.startswith(affix)]
    reserved += [affix for affix in _RESERVED_SUFFIXES if bucket.endswith(affix)]
    if reserved:
        raise ValueError(f"S3 reserves bucket names with {reserved[0]}. Choose a name other than {bucket}")


class CreateBucket(Request):
    """Create a bucket in the worker's region. The bucket must not exist yet.

    Attributes:
        bucket: A name that follows S3's general purpose bucket naming rules.
    """

    bucket: Annotated[
        str,
        Field(pattern=r"^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$", examples=["env-blue"]),
        WhenNew(_validate_new_bucket_name),
    ]


class Bucket(Result):
    """A bucket that was created."""

    bucket: str
    region: str


class NoBucket(BaseModel):
    """Before-image: the bucket did not exist at time `at` on S3's clock. `at` is None if S3 sent no date."""

    model_config = ConfigDict(frozen=True)

    at: datetime | None


class BucketUntagged(Exception):
    """The bucket was created, but it may not be tagged with the call key."""


class _BucketOrigin(Enum):
    THIS_CALL = auto()
    OTHER_CALL = auto()
    UNCLEAR = auto()


@activity.defn(no_thread_cancel_exception=True)
def create_bucket(call: Call[CreateBucket]) -> Bucket:
    """Create the bucket tagged with the call key, using a second request if the server ignores the tag.

    Raises:
        Refused: The bucket already exists in any account, or the server does not support tags.
        BucketUntagged: The bucket was created but may be untagged. The lookup identifies it by creation time.
    """
    s3 = s3_client()
    name = call.request.bucket
    result = Bucket(bucket=name, region=s3.meta.region_name)
    with before_writing(proves):
        state = _read_tags_or_absence(s3, name)
        is_own = (
            not isinstance(state, NoBucket)
            and _identify_creator(s3, call, state, remembered(NoBucket)) is _BucketOrigin.THIS_CALL
        )
    if not isinstance(state, NoBucket):
        if not is_own:
            raise Refused(f"the bucket {name!r} already exists. Nothing was changed. Choose another name")
        if KEY_TAG not in state:
            _put_key_tag(s3, result, call.key)
        return result
    remember_blocking(state)
    require_enough_time_left()
    _send_create_bucket(s3, result, call.key)
    _ensure_key_tag(s3, result, call.key, state)
    return result


@activity.defn(no_thread_cancel_exception=True)
def delete_bucket(receipt: Receipt[CreateBucket, Bucket]) -> Restoration:
    """Delete the bucket and its configuration, provided that this call created it and it is empty.

    Raises:
        Conflict: The bucket cannot be attributed to this call, or is not empty. Nothing was deleted.
        NothingHappened: The bucket may not be visible yet.
    """
    s3 = s3_client()
    name = receipt.call.request.bucket
    before = receipt.before_as(NoBucket)
    tags = _read_tags_when_visible(s3, name, before)
    if tags is None:
        return Restoration.nothing(f"the bucket {name!r} was already deleted")
    if _identify_creator(s3, receipt.call, tags, before) is not _BucketOrigin.THIS_CALL:
        raise Conflict(
            f"cannot verify that this step created the bucket {name!r}: it does not have the tag "
            f"{KEY_TAG}={receipt.call.key}. Nothing was deleted. Delete it manually if it is yours"
        )
    content = describe_content_if_any(s3, name)
    if content:
        raise Conflict(
            f"the bucket {name!r} contains {content}, which this step did not create. Nothing was deleted"
        )
    require_enough_time_left()
    try:
        s3.delete_bucket(Bucket=name)
    except ClientError as error:
        if get_error_code(error) == "BucketNotEmpty":
            raise Conflict(
                f"the bucket {name!r} was written to during the undo and is no longer empty. Nothing was deleted"
            ) from error
        if get_error_code(error) != "NoSuchBucket" or _read_tags_when_visible(s3, name, before) is not None:
            raise
    return Restoration.exact()


@activity.defn(no_thread_cancel_exception=True)
def find_bucket(call: Call[CreateBucket]) -> Applied[Bucket] | Absent | Unknown:
    """Look up whether this call created the bucket, by tag or else by creation time. Without the tag it is partial.

    Raises:
        NothingHappened: The bucket may not be visible yet.
    """
    s3 = s3_client()
    before = remembered(NoBucket)
    name = call.request.bucket
    tags = _read_tags_when_visible(s3, name, before)
    if tags is None:
        return Absent()
    ownership = _identify_creator(s3, call, tags, before)
    if ownership is _BucketOrigin.THIS_CALL:
        result = Bucket(bucket=name, region=s3.meta.region_name)
        if KEY_TAG not in tags:
            return Applied(result=result, partial=True, why=f"the bucket {name!r} lacks the tag {KEY_TAG}")
        return Applied(result=result)
    if ownership is _BucketOrigin.OTHER_CALL or before is None:
        return Absent()
    return Unknown(
        why=(
            f"the bucket {name!r} appeared during this step without the tag {KEY_TAG}, so it is unknown whether this "
            "step created it"
        )
    )


CREATE_BUCKET = Tool(
    name="s3.create_bucket",
    description="Create an S3 bucket. The undo deletes the bucket if it is empty.",
    forward=create_bucket,
    compensate=delete_bucket,
    lookup=find_bucket,
    is_reversible=True,
    system=identify_s3,
    acts_on=("s3/{bucket}",),
    detect_conflicts=True,
    risk=Risk.LOW,
    timeout=_CREATE_TIMEOUT,
    # Allows the lookup and the undo to wait for a new bucket to become visible.
    undo_timeout=timedelta(seconds=40),
    max_provider_delay=timedelta(seconds=3),
    classify_error=proves,
)


def _before_image_if_missing(s3: S3Client, name: str) -> NoBucket | None:
    """Return a before-image with S3's current time if the bucket is missing, or None if it exists."""
    try:
        s3.head_bucket(Bucket=name)
    except ClientError as error:
        if get_error_code(error) in ("404", "NoSuchBucket"):
            return NoBucket(at=_parse_response_date(error))
        if get_error_code(error) in ("403", "AccessDenied", "301", "PermanentRedirect"):
            raise Refused(
                f"the bucket {name!r} belongs to another account or is not accessible with these credentials. Nothing "
                "was changed. Choose another name, or allow s3:ListBucket"
            ) from error
        raise
    return None


def _read_tags_when_visible(s3: S3Client, name: str, before: NoBucket | None) -> dict[str, str] | None:
    """Return the bucket's tags, or None if the bucket is still missing after the consistency delay.

    Raises:
        NothingHappened: The wait would outlast this attempt.
    """
    deadline = None
    while isinstance(state := _read_tags_or_absence(s3, name), NoBucket):
        if not get_consistency_delay("s3") or before is None:
            return None
        queried_at = state.at or datetime.now(UTC)
        deadline = deadline or compute_visibility_deadline(
            "s3", queried_at, before.at or queried_at, _CREATE_TIMEOUT
        )
        if queried_at >= deadline:
            return None
        wait_before_next_poll(
            f"the bucket {name!r} was not found, but a new bucket may not be visible in S3 yet"
        )
    return state


def _read_tags_or_absence(s3: S3Client, name: str) -> dict[str, str] | NoBucket:
    """Return the tags or `NoBucket`. For a recently deleted bucket, HEAD can succeed while reading tags fails."""
    missing = _before_image_if_missing(s3, name)
    if missing:
        return missing
    try:
        return get_bucket_tags(s3, name)
    except ClientError as error:
        if get_error_code(error) != "NoSuchBucket":
            raise
        return NoBucket(at=_parse_response_date(error))


def _parse_response_date(error: ClientError) -> datetime | None:
    """Return the response's Date header, or None if it is missing, invalid or has no time zone."""
    try:
        timestamp = parsedate_to_datetime(get_response_headers(error).get("date", ""))
    except ValueError:
        return None
    return timestamp if timestamp.tzinfo else None


def _is_tagging_rejected(error: ClientError | ParamValidationError) -> bool:
    if isinstance(error, ParamValidationError):
        return "Tags" in str(error)  # older versions of boto3 do not know the parameter
    return get_error_code(error) in _CREATE_TAGS_UNSUPPORTED_CODES or "s3:TagResource" in str(error)


def _send_create_bucket(s3: S3Client, target: Bucket, key: str) -> None:
    """Create the bucket, tagging it in the same request if the server and the permissions allow that."""
    location: Any = {} if target.region == _LEGACY_REGION else {"LocationConstraint": target.region}
    tagged = location | {"Tags": [{"Key": KEY_TAG, "Value": key}]}
    try:
        try:
            s3.create_bucket(Bucket=target.bucket, CreateBucketConfiguration=tagged)
        except (ClientError, ParamValidationError) as error:
            if not _is_tagging_rejected(error):
                raise
            require_enough_time_left()
            s3.create_bucket(
                Bucket=target.bucket, **({"CreateBucketConfiguration": location} if location else {})
            )
    except ClientError as error:
        if get_error_code(error) not in ("BucketAlreadyExists", "BucketAlreadyOwnedByYou"):
            raise
        if (
            get_error_code(error) == "BucketAlreadyOwnedByYou"
            and get_bucket_tags(s3, target.bucket).get(KEY_TAG) == key
        ):
            return  # created by an earlier attempt and not yet visible when this one started
        raise Refused(
            f"the bucket {target.bucket!r} was created concurrently by another client. This step left no changes"
        ) from error


def _ensure_key_tag(s3: S3Client, result: Bucket, key: str, missing: NoBucket) -> None:
    """Tag the bucket if needed. Errors are wrapped so that they are not mistaken for a failed creation."""
    try:
        tags = get_bucket_tags(s3, result.bucket)
        if tags.get(KEY_TAG) == key:
            return
        if result.region == _LEGACY_REGION and (
            tags or _bucket_predates_attempt(get_bucket_creation_time(s3, result.bucket), missing)
        ):
            raise Refused(
                f"the bucket {result.bucket!r} was created concurrently by another client. This step left no changes"
            )
    except KeepsNoTags as error:
        _delete_untaggable_bucket(s3, result.bucket, error)
    except (BotoCoreError, ClientError) as error:
        raise _build_untagged_error(result, error) from error
    _put_key_tag(s3, result, key)


def _put_key_tag(s3: S3Client, result: Bucket, key: str) -> None:
    try:
        require_enough_time_left()
        s3.put_bucket_tagging(Bucket=result.bucket, Tagging={"TagSet": [{"Key": KEY_TAG, "Value": key}]})
    except (BotoCoreError, ClientError, NothingHappened) as error:
        raise _build_untagged_error(result, error) from error


def _build_untagged_error(result: Bucket, error: Exception) -> BucketUntagged:
    return BucketUntagged(
        f"the bucket {result.bucket!r} was created but may not be tagged with {KEY_TAG}: {error}"
    )


def _bucket_predates_attempt(created: datetime | None, missing: NoBucket) -> bool:
    """Return True if the bucket was created before this attempt read it as missing."""
    return created is not None and missing.at is not None and created < missing.at - _CLOCK_TOLERANCE


def _delete_untaggable_bucket(s3: S3Client, name: str, error: KeepsNoTags) -> NoReturn:
    """Delete the new bucket if it is empty, then raise `Refused`. Raise `Unproven` if the deletion fails."""
    try:
        s3.delete_bucket(Bucket=name)
    except (BotoCoreError, ClientError) as delete_error:
        raise Unproven(
            f"{error}. The bucket was created and could not be deleted: {delete_error}. Delete it manually"
        ) from delete_error
    raise Refused(
        f"{error}. The new bucket was deleted. Use a server that supports tags, or create the bucket manually"
    ) from error


def _identify_creator(
    s3: S3Client, call: Call[CreateBucket], tags: dict[str, str], before: NoBucket | None
) -> _BucketOrigin:
    """Attribute the bucket by its tag. An untagged bucket belongs to this call if it was created during the attempt.

    That is wrong only if another client in the same account created it, without tags, within those seconds.
    """
    if KEY_TAG in tags:
        return _BucketOrigin.THIS_CALL if tags[KEY_TAG] == call.key else _BucketOrigin.OTHER_CALL
    if tags or before is None or before.at is None:
        return _BucketOrigin.UNCLEAR
    created = get_bucket_creation_time(s3, call.request.bucket)
    if created and before.at - _CLOCK_TOLERANCE <= created <= before.at + _CREATE_TIMEOUT + _CLOCK_TOLERANCE:
        return _BucketOrigin.THIS_CALL
    return _BucketOrigin.UNCLEAR

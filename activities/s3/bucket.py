"""S3 buckets that carry the key of the call that created them."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from enum import Enum, auto
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

from botocore.exceptions import BotoCoreError, ClientError
from pydantic import BaseModel, ConfigDict, Field
from temporalio import activity

from activities._aws import (
    ask_again,
    code_of,
    enough_time,
    headers_of,
    hidden_until,
    s3_client,
    shown_within,
)
from activities.s3._bucket_read import KeepsNoTags, created_at, first_content_of, tags_of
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

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

KEY_TAG = "rescind-key"
"""The tag that holds the key of the call that created the bucket."""

_TIMEOUT = timedelta(seconds=15)
_CLOCK = timedelta(seconds=2)
"""How exact S3's times are taken to be; its Date header has whole seconds."""

_TAKES_NO_TAG = ("MalformedXML", "InvalidRequest", "NotImplemented")
"""The answers to a tag in CreateBucket of servers that do not know it; AWS names the right that is missing for it."""

_TRAP = "us-east-1"
"""The region in which creating a bucket that one owns already succeeds (S3's API reference, CreateBucket)."""


_TAKEN_BEGINNINGS = ("xn--", "sthree-", "amzn-s3-demo-")
_TAKEN_ENDS = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def _can_be_a_name(bucket: str) -> None:
    """Refuse what S3 refuses beyond letters and length ("General purpose bucket naming rules")."""
    if ".." in bucket:
        raise ValueError(f"{bucket} has two dots side by side, which no bucket's name has")
    if re.fullmatch(r"[0-9]+(\.[0-9]+){3}", bucket):
        raise ValueError(f"{bucket} looks like an IP address, which no bucket's name does")
    kept = [each for each in _TAKEN_BEGINNINGS if bucket.startswith(each)]
    kept += [each for each in _TAKEN_ENDS if bucket.endswith(each)]
    if kept:
        raise ValueError(f"S3 keeps names with {kept[0]} for itself. Choose another one than {bucket}")


class CreateBucket(Request):
    """Create a bucket in the worker's region; one that exists is never taken over.

    Attributes:
        bucket: The name; the rules are those of S3's "general purpose bucket naming rules".
    """

    bucket: Annotated[
        str,
        Field(pattern=r"^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$", examples=["env-blue"]),
        WhenNew(_can_be_a_name),
    ]


class Bucket(Result):
    """A bucket that was created."""

    bucket: str
    region: str


class NoBucket(BaseModel):
    """The before-image: there was no such bucket at this time of S3's clock, if S3 told its time."""

    model_config = ConfigDict(frozen=True)

    at: datetime | None


class BucketUntagged(Exception):
    """The bucket was created, and it is not known whether it carries our key."""


class _Whose(Enum):
    OURS = auto()
    ANOTHERS = auto()
    UNCLEAR = auto()


@activity.defn(no_thread_cancel_exception=True)
def create_bucket(call: Call[CreateBucket]) -> Bucket:
    """Create the bucket with the call's key as its tag; a server that leaves the tag out gets it in a second request.

    Raises:
        Refused: There is such a bucket, of whoever it may be, or the server keeps no tags.
        BucketUntagged: It was created and perhaps not tagged; the lookup tells it by when it was created.
    """
    s3, name = s3_client(), call.request.bucket
    made = Bucket(bucket=name, region=s3.meta.region_name)
    with before_writing(proves):
        there = _tags_or_missing(s3, name)
        if not isinstance(there, NoBucket):
            if there.get(KEY_TAG) == call.key:
                return made
            raise Refused(
                f"the bucket {name!r} exists already, so it is not ours to create or to delete later. Nothing was "
                "changed. Choose another name"
            )
    remember_blocking(there)
    enough_time()
    _create(s3, made, call.key)
    _tag(s3, made, call.key, there)
    return made


@activity.defn(no_thread_cancel_exception=True)
def delete_bucket(receipt: Receipt[CreateBucket, Bucket]) -> Restoration:
    """Delete the bucket if it is proven to be ours and nothing was put into it; its own settings go with it.

    Raises:
        Conflict: It is not proven to be ours, or holds something. Nothing was deleted.
        NothingHappened: S3 does not show it, and may do so yet.
    """
    s3, name, before = s3_client(), receipt.call.request.bucket, receipt.before_as(NoBucket)
    tags = _tags_once_shown(s3, name, before)
    if tags is None:
        return Restoration.nothing(f"the bucket {name!r} is gone already")
    if _whose(s3, receipt.call, tags, before) is not _Whose.OURS:
        raise Conflict(
            f"the bucket {name!r} is not proven to be the one that this step created: it does not carry the tag "
            f"{KEY_TAG}={receipt.call.key}. Nothing was deleted. Delete it by hand if it is yours"
        )
    content = first_content_of(s3, name)
    if content:
        raise Conflict(
            f"the bucket {name!r} holds {content}, which this step did not put there. Nothing was deleted"
        )
    enough_time()
    try:
        s3.delete_bucket(Bucket=name)
    except ClientError as error:
        if code_of(error) == "BucketNotEmpty":
            raise Conflict(
                f"something was put into the bucket {name!r} just now. Nothing was deleted"
            ) from error
        if code_of(error) != "NoSuchBucket" or _tags_once_shown(s3, name, before) is not None:
            raise
    return Restoration.exact()


@activity.defn(no_thread_cancel_exception=True)
def find_bucket(call: Call[CreateBucket]) -> Applied[Bucket] | Absent | Unknown:
    """Ask S3 whether this call created the bucket: by its tag, else by when it was created; it is tagged then.

    Raises:
        BucketUntagged: It was created by this call, and can't be tagged now.
        NothingHappened: S3 does not show it, and may do so yet.
    """
    s3, before, name = s3_client(), remembered(NoBucket), call.request.bucket
    tags = _tags_once_shown(s3, name, before)
    if tags is None:
        return Absent()
    whose = _whose(s3, call, tags, before)
    if whose is _Whose.OURS:
        made = Bucket(bucket=name, region=s3.meta.region_name)
        if KEY_TAG not in tags:
            _put_tag(s3, made, call.key)
        return Applied(result=made)
    if whose is _Whose.ANOTHERS or before is None:
        return Absent()
    return Unknown(
        why=f"the bucket {name!r} came into being during this step without the tag {KEY_TAG}, and S3 does not show "
        "that it was created by this step"
    )


CREATE_BUCKET = Tool(
    name="s3.create_bucket",
    description="Create an S3 bucket; the undo deletes it unless something was put into it.",
    forward=create_bucket,
    compensate=delete_bucket,
    lookup=find_bucket,
    is_reversible=True,
    acts_on=("s3/{bucket}",),
    risk=Risk.LOW,
    timeout=_TIMEOUT,
    # Lookup and undo wait within it for a bucket that S3 may not show yet.
    undo_timeout=timedelta(seconds=40),
    late_for=timedelta(seconds=3),
    proves=proves,
)


def _missing(s3: S3Client, name: str) -> NoBucket | None:
    """Since when, by S3's clock, there is no such bucket; None when there is one, of ours or not."""
    try:
        s3.head_bucket(Bucket=name)
    except ClientError as error:
        if code_of(error) in ("404", "NoSuchBucket"):
            return NoBucket(at=_time_of(error))
        if code_of(error) in ("403", "AccessDenied", "301", "PermanentRedirect"):
            raise Refused(
                f"the bucket {name!r} exists and belongs to another account, or these credentials may not see it. "
                "Nothing was changed. Choose another name, or allow s3:ListBucket"
            ) from error
        raise
    return None


def _tags_once_shown(s3: S3Client, name: str, before: NoBucket | None) -> dict[str, str] | None:
    """The bucket's tags, or None without one, asked again for as long as S3 may not show what this call created.

    Raises:
        NothingHappened: That takes longer than this attempt.
    """
    until = None
    while isinstance(found := _tags_or_missing(s3, name), NoBucket):
        if not shown_within("s3") or before is None:
            return None
        asked_at = found.at or datetime.now(UTC)
        until = until or hidden_until("s3", asked_at, before.at or asked_at, _TIMEOUT)
        if asked_at >= until:
            return None
        ask_again(
            f"S3 shows no bucket {name!r}, which may have been created too short a time ago to be shown"
        )
    return found


def _tags_or_missing(s3: S3Client, name: str) -> dict[str, str] | NoBucket:
    """What S3 shows now; one that was deleted a moment ago can have a HEAD and no tags."""
    missing = _missing(s3, name)
    if missing:
        return missing
    try:
        return tags_of(s3, name)
    except ClientError as error:
        if code_of(error) != "NoSuchBucket":
            raise
        return NoBucket(at=_time_of(error))


def _time_of(error: ClientError) -> datetime | None:
    """S3's clock when it answered; None where the header Date is missing, unreadable, or without a zone."""
    try:
        at = parsedate_to_datetime(headers_of(error).get("date", ""))
    except ValueError:
        return None
    return at if at.tzinfo else None


def _create(s3: S3Client, wanted: Bucket, key: str) -> None:
    """Create the bucket, with the tag where the server and these credentials' rights let it have one from the start."""
    where: Any = {} if wanted.region == _TRAP else {"LocationConstraint": wanted.region}
    tagged = where | {"Tags": [{"Key": KEY_TAG, "Value": key}]}
    try:
        try:
            s3.create_bucket(Bucket=wanted.bucket, CreateBucketConfiguration=tagged)
        except ClientError as error:
            if code_of(error) not in _TAKES_NO_TAG and "s3:TagResource" not in str(error):
                raise
            enough_time()
            s3.create_bucket(Bucket=wanted.bucket, **({"CreateBucketConfiguration": where} if where else {}))
    except ClientError as error:
        if code_of(error) not in ("BucketAlreadyExists", "BucketAlreadyOwnedByYou"):
            raise
        if code_of(error) == "BucketAlreadyOwnedByYou" and tags_of(s3, wanted.bucket).get(KEY_TAG) == key:
            return  # by an earlier attempt, which S3 did not show when this one began
        raise Refused(
            f"the bucket {wanted.bucket!r} was created by someone else meanwhile. Nothing of ours is left"
        ) from error


def _tag(s3: S3Client, made: Bucket, key: str, missing: NoBucket) -> None:
    """See to it that the bucket has the tag; an error of this says nothing about the request that created it."""
    try:
        tags = tags_of(s3, made.bucket)
        if tags.get(KEY_TAG) == key:
            return
        if made.region == _TRAP and (tags or _is_older(created_at(s3, made.bucket), missing)):
            raise Refused(
                f"the bucket {made.bucket!r} was created by someone else meanwhile. Nothing of ours is left"
            )
    except KeepsNoTags as error:
        _withdraw(s3, made.bucket, error)
    except (BotoCoreError, ClientError) as error:
        raise _untagged(made, error) from error
    _put_tag(s3, made, key)


def _put_tag(s3: S3Client, made: Bucket, key: str) -> None:
    try:
        enough_time()
        s3.put_bucket_tagging(Bucket=made.bucket, Tagging={"TagSet": [{"Key": KEY_TAG, "Value": key}]})
    except (BotoCoreError, ClientError, NothingHappened) as error:
        raise _untagged(made, error) from error


def _untagged(made: Bucket, error: Exception) -> BucketUntagged:
    return BucketUntagged(
        f"the bucket {made.bucket!r} was created and perhaps not tagged with {KEY_TAG}: {error}"
    )


def _is_older(created: datetime | None, missing: NoBucket) -> bool:
    """Whether a bucket was there before this attempt found none."""
    return created is not None and missing.at is not None and created < missing.at - _CLOCK


def _withdraw(s3: S3Client, name: str, error: KeepsNoTags) -> NoReturn:
    """Delete the bucket that was created just now, which only succeeds while it is empty.

    Raises:
        Refused: It is deleted.
        Unproven: It is not.
    """
    try:
        s3.delete_bucket(Bucket=name)
    except (BotoCoreError, ClientError) as again:
        raise Unproven(
            f"{error}. It was created and could not be deleted: {again}. Delete it by hand"
        ) from again
    raise Refused(f"{error}. It was deleted again. Use a server that does, or create it by hand") from error


def _whose(s3: S3Client, call: Call[CreateBucket], tags: dict[str, str], before: NoBucket | None) -> _Whose:
    """By its tag; an untagged one is ours if it was created while an attempt that had found none could create it.

    Nobody else can have created it then but someone of the same account, within those seconds, without tags.
    """
    if KEY_TAG in tags:
        return _Whose.OURS if tags[KEY_TAG] == call.key else _Whose.ANOTHERS
    if tags or before is None or before.at is None:
        return _Whose.UNCLEAR
    created = created_at(s3, call.request.bucket)
    if created and before.at - _CLOCK <= created <= before.at + _TIMEOUT + _CLOCK:
        return _Whose.OURS
    return _Whose.UNCLEAR

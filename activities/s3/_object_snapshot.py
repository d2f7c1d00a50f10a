"""One object of S3 as it is: what can be read of it now, and written back later."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from botocore.exceptions import ClientError
from pydantic import BaseModel, ConfigDict

from activities._aws import code_of, is_not_implemented
from activities.s3._bucket_read import no_bucket
from rescind.evidence import Refused

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client
    from mypy_boto3_s3.type_defs import GetObjectOutputTypeDef

LARGEST = 256 * 1024
"""Bytes of content that a before-image keeps, and that a request may carry."""

KEY_METADATA = "rescind-key"
"""The object metadata (x-amz-meta-rescind-key) that holds the key of the call that wrote it."""

_HEADERS = (
    "CacheControl",
    "ContentDisposition",
    "ContentEncoding",
    "ContentLanguage",
    "ContentType",
    "SSEKMSKeyId",
    "ServerSideEncryption",
    "StorageClass",
    "WebsiteRedirectLocation",
)
"""What `get_object` answers and `put_object` takes under the same name."""

ADDED_BY_THE_BUCKET = frozenset({"SSEKMSKeyId", "ServerSideEncryption", "StorageClass"})
"""Headers that an object can have without its writer's doing: default encryption, and lifecycle transitions."""

_GRANTS = {
    "FULL_CONTROL": "GrantFullControl",
    "READ": "GrantRead",
    "READ_ACP": "GrantReadACP",
    "WRITE_ACP": "GrantWriteACP",
}
"""The permissions of an object's access control list, by the arguments with which `put_object` gives them."""

_NOT_RESTORABLE = ("ObjectLockMode", "ObjectLockLegalHoldStatus", "SSECustomerAlgorithm")
"""Locks and keys that a plain put cannot give back."""


class StoredContent(BaseModel):
    """What an object is, apart from when it was written.

    Attributes:
        content: The bytes; None when there are more than `LARGEST`.
        headers: The system metadata that S3 keeps, by the name that `put_object` gives it.
        grants: Who else than its owner may do what, by the same names; None where it was not looked at, as in
            before-images of earlier versions.
    """

    model_config = ConfigDict(frozen=True, ser_json_bytes="base64", val_json_bytes="base64")

    content: bytes | None
    headers: dict[str, str]
    expires: datetime | None = None
    metadata: dict[str, str]
    tags: dict[str, str]
    grants: dict[str, str] | None = None

    def arguments(self) -> dict[str, Any]:
        """The arguments by which `put_object` writes the same again."""
        optional = {"Expires": self.expires, "Tagging": urlencode(self.tags) or None}
        return {
            "Body": self.content,
            "Metadata": self.metadata,
            **self.headers,
            **(self.grants or {}),
            **{name: value for name, value in optional.items() if value is not None},
        }


class Seen(BaseModel):
    """An object that was there, and which one it was.

    Attributes:
        etag: Its entity tag, for conditional requests.
        version_id: Its version, in a bucket that has or had versions.
        restorable: Why it could not be written back, or None if it could.
    """

    model_config = ConfigDict(frozen=True)

    etag: str
    version_id: str | None
    stored: StoredContent
    restorable: str | None = None


class Overwritten(BaseModel):
    """The before-image: the object that was there, if there was one.

    Attributes:
        versions: Whether the bucket keeps it as a version by itself; then its content is not kept here.
        marker: The delete marker by which S3 hid older versions, if there was one.
    """

    model_config = ConfigDict(frozen=True)

    etag: str | None = None
    version_id: str | None = None
    stored: StoredContent | None = None
    versions: bool
    marker: str | None = None


def named(bucket: str, key: str) -> str:
    """The object in words, for messages."""
    return f"the object {key!r} in {bucket!r}"


def see(s3: S3Client, bucket: str, key: str) -> Seen | None:
    """The object as it is now, read consistently after every write (S3's data consistency model); None if none."""
    try:
        answer = s3.get_object(Bucket=bucket, Key=key)
    except ClientError as error:
        if code_of(error) in ("NoSuchKey", "404"):
            return None
        if code_of(error) == "NoSuchBucket":
            raise no_bucket(bucket) from error
        raise
    with answer["Body"] as body:
        content = body.read() if answer["ContentLength"] <= LARGEST else None
    stored = StoredContent(
        content=content,
        headers={name: str(answer[name]) for name in _HEADERS if answer.get(name)},  # type: ignore[literal-required]
        expires=answer.get("Expires"),
        metadata=answer["Metadata"],
        tags=_tags(s3, bucket, key) if answer.get("TagCount") else {},
    )
    return Seen(
        etag=answer["ETag"],
        version_id=answer.get("VersionId"),
        stored=stored,
        restorable=_obstacle(answer, content),
    )


def with_all(s3: S3Client, bucket: str, key: str, seen: Seen) -> Seen:
    """The same with its tags and who may do what with it, which a put would take away.

    Raises:
        Refused: These credentials may not read them, so that they could not be put back.
    """
    try:
        more = {"tags": _tags(s3, bucket, key), "grants": _grants(s3, bucket, key)}
    except ClientError as error:
        if code_of(error) not in ("AccessDenied", "403"):
            raise
        raise Refused(
            f"the tags or the access control list of {named(bucket, key)} can't be read, so they could not be put "
            "back. Nothing was written. Allow s3:GetObjectTagging and s3:GetObjectAcl, or enable the bucket's "
            "versioning"
        ) from error
    return seen.model_copy(update={"stored": seen.stored.model_copy(update=more)})


def _grants(s3: S3Client, bucket: str, key: str) -> dict[str, str]:
    """Empty where only the owner may do anything, as after a plain put, and where the server has no such lists."""
    try:
        acl = s3.get_object_acl(Bucket=bucket, Key=key)
    except ClientError as error:
        if is_not_implemented(error):
            return {}
        raise
    owner = acl.get("Owner", {}).get("ID")
    grants: dict[str, list[str]] = {}
    for each in acl.get("Grants", []):
        who = each.get("Grantee", {})
        to = f'uri="{who["URI"]}"' if "URI" in who else f'id="{who.get("ID")}"'
        grants.setdefault(_GRANTS[str(each.get("Permission"))], []).append(to)
    if grants == {"GrantFullControl": [f'id="{owner}"']}:
        return {}
    return {name: ", ".join(sorted(to)) for name, to in grants.items()}


def _tags(s3: S3Client, bucket: str, key: str) -> dict[str, str]:
    try:
        return {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]}
    except ClientError as error:
        if is_not_implemented(error):
            return {}
        raise


def _obstacle(answer: GetObjectOutputTypeDef, content: bytes | None) -> str | None:
    locks = [name for name in _NOT_RESTORABLE if answer.get(name)]
    if locks:
        return f"it has {', '.join(locks)}"
    if content is None:
        return f"it has {answer['ContentLength']} bytes, and at most {LARGEST} can be kept to put them back"
    if answer.get("ExpiresString") and not answer.get("Expires"):
        return "its Expires header is no date"
    return None

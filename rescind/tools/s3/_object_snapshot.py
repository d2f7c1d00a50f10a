"""Snapshots of S3 objects that can be written back later."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from botocore.exceptions import ClientError
from pydantic import BaseModel, ConfigDict, field_validator

from rescind.evidence import Refused
from rescind.tools._aws import get_error_code, is_not_implemented_error
from rescind.tools.s3._bucket_read import build_missing_bucket_error

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client
    from mypy_boto3_s3.type_defs import GetObjectOutputTypeDef

MAX_OBJECT_BYTES = 256 * 1024
"""Size limit for both request bodies and before-images."""

KEY_METADATA = "rescind-key"
"""The object metadata (x-amz-meta-rescind-key) that holds the key of the call that wrote it."""

_RESTORABLE_HEADERS = (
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
"""Fields that have the same name in the `get_object` response and the `put_object` arguments."""

BUCKET_MANAGED_HEADERS = frozenset({"SSEKMSKeyId", "ServerSideEncryption", "StorageClass"})
"""Headers that default encryption or lifecycle transitions can set without the writer."""

_GRANT_ARGUMENTS = {
    "FULL_CONTROL": "GrantFullControl",
    "READ": "GrantRead",
    "READ_ACP": "GrantReadACP",
    "WRITE_ACP": "GrantWriteACP",
}
"""Maps ACL permissions to `put_object` arguments."""

_UNRESTORABLE_HEADERS = ("ObjectLockMode", "ObjectLockLegalHoldStatus", "SSECustomerAlgorithm")
"""Locks and customer keys that a plain put cannot restore."""

DEFAULT_STORAGE_CLASS = "STANDARD"
"""The class of an object for which S3 reports none."""

ARCHIVE_STORAGE_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
"""An object in these classes can be read only through a temporary copy, which takes hours to retrieve."""


class ContentAndMetadata(BaseModel):
    """An object's content and metadata, excluding its modification time.

    Attributes:
        content: The bytes, or None if the size exceeds `MAX_OBJECT_BYTES`.
        headers: System metadata, keyed by `put_object` argument name.
        grants: ACL grants, keyed by `put_object` argument name. None if they were not recorded.
    """

    model_config = ConfigDict(frozen=True, ser_json_bytes="base64", val_json_bytes="base64")

    content: bytes | None
    headers: dict[str, str]
    expires: datetime | None = None
    metadata: dict[str, str]
    tags: dict[str, str]
    grants: dict[str, str] | None = None

    @field_validator("grants")
    @classmethod
    def _drop_unnamed_owner(cls, grants: dict[str, str] | None) -> dict[str, str] | None:
        """An old before-image has MinIO's default ACL as this grant."""
        return {} if grants == {"GrantFullControl": 'id="None"'} else grants

    def to_put_arguments(self) -> dict[str, Any]:
        """Return the `put_object` arguments that recreate the object."""
        optional = {"Expires": self.expires, "Tagging": urlencode(self.tags) or None}
        return {
            "Body": self.content,
            "Metadata": self.metadata,
            **self.headers,
            **(self.grants or {}),
            **{name: value for name, value in optional.items() if value is not None},
        }


class ObjectSnapshot(BaseModel):
    """An object as read from S3.

    Attributes:
        etag: The ETag, for conditional requests.
        version_id: The version ID, if the bucket is or was versioned.
        restorable: The reason why the object cannot be restored, or None if it can.
    """

    model_config = ConfigDict(frozen=True)

    etag: str
    version_id: str | None
    stored: ContentAndMetadata
    restorable: str | None = None


class ObjectBeforeImage(BaseModel):
    """Before-image: the previous object, if any.

    Attributes:
        versions: Whether the bucket is versioned. If so, S3 keeps the content and it is not stored here.
        marker: The delete marker that hid older versions, if any.
        storage_class: The storage class of the previous version. None if it was not recorded.
    """

    model_config = ConfigDict(frozen=True)

    etag: str | None = None
    version_id: str | None = None
    stored: ContentAndMetadata | None = None
    versions: bool
    marker: str | None = None
    storage_class: str | None = None


def object_label(bucket: str, key: str) -> str:
    """Return the object's name for use in messages."""
    return f"the object {key!r} in {bucket!r}"


def read_object_snapshot(s3: S3Client, bucket: str, key: str) -> ObjectSnapshot | None:
    """Return the current object, or None. Object reads are strongly consistent (S3's "data consistency model")."""
    try:
        response = s3.get_object(Bucket=bucket, Key=key)
    except ClientError as error:
        if get_error_code(error) in ("NoSuchKey", "404"):
            return None
        if get_error_code(error) == "NoSuchBucket":
            raise build_missing_bucket_error(bucket) from error
        raise
    with response["Body"] as body:
        content = body.read() if response["ContentLength"] <= MAX_OBJECT_BYTES else None
    stored = ContentAndMetadata(
        content=content,
        headers={name: str(response[name]) for name in _RESTORABLE_HEADERS if response.get(name)},  # type: ignore[literal-required]
        expires=response.get("Expires"),
        metadata=response["Metadata"],
        tags=_read_object_tags(s3, bucket, key) if response.get("TagCount") else {},
    )
    return ObjectSnapshot(
        etag=response["ETag"],
        version_id=response.get("VersionId"),
        stored=stored,
        restorable=_find_restore_blocker(response, content),
    )


def load_tags_and_grants(s3: S3Client, bucket: str, key: str, snapshot: ObjectSnapshot) -> ObjectSnapshot:
    """Return the snapshot with its tags and ACL grants, which a put would discard.

    Raises:
        Refused: The credentials cannot read them, so they could not be restored.
    """
    try:
        extra = {"tags": _read_object_tags(s3, bucket, key), "grants": _read_grants(s3, bucket, key)}
    except ClientError as error:
        if get_error_code(error) not in ("AccessDenied", "403"):
            raise
        raise Refused(
            f"the tags or ACL of {object_label(bucket, key)} cannot be read, so they could not be restored. Nothing "
            "was written. Allow s3:GetObjectTagging and s3:GetObjectAcl, or enable bucket versioning"
        ) from error
    return snapshot.model_copy(update={"stored": snapshot.stored.model_copy(update=extra)})


def _read_grants(s3: S3Client, bucket: str, key: str) -> dict[str, str]:
    """Return the ACL grants. The result is empty for the default owner-only ACL or if ACLs are unsupported."""
    try:
        acl = s3.get_object_acl(Bucket=bucket, Key=key)
    except ClientError as error:
        if is_not_implemented_error(error):
            return {}
        raise
    # MinIO has no ACLs: it reports an owner with an empty ID and a grantee without one.
    owner = acl.get("Owner", {}).get("ID", "")
    grants: dict[str, list[str]] = {}
    for grant in acl.get("Grants", []):
        grantee = grant.get("Grantee", {})
        principal = f'uri="{grantee["URI"]}"' if "URI" in grantee else f'id="{grantee.get("ID", "")}"'
        grants.setdefault(_GRANT_ARGUMENTS[str(grant.get("Permission"))], []).append(principal)
    if grants == {"GrantFullControl": [f'id="{owner}"']}:
        return {}
    return {name: ", ".join(sorted(principal)) for name, principal in grants.items()}


def _read_object_tags(s3: S3Client, bucket: str, key: str) -> dict[str, str]:
    try:
        return {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]}
    except ClientError as error:
        if is_not_implemented_error(error):
            return {}
        raise


def _find_restore_blocker(response: GetObjectOutputTypeDef, content: bytes | None) -> str | None:
    locks = [name for name in _UNRESTORABLE_HEADERS if response.get(name)]
    if locks:
        return f"it has {', '.join(locks)}"
    if response.get("StorageClass") in ARCHIVE_STORAGE_CLASSES:
        return (
            f"it is archived in {response['StorageClass']}, and would be unreadable if it were written back"
        )
    if content is None:
        return f"it has {response['ContentLength']} bytes, and a before-image can hold at most {MAX_OBJECT_BYTES}"
    if response.get("ExpiresString") and not response.get("Expires"):
        return "its Expires header is not a valid date"
    return None

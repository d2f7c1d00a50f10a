"""Tool that writes an S3 object. The write and its undo are conditional, to protect concurrent changes."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, Annotated, Any

from pydantic import AfterValidator, Field
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Grade,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind.evidence import Conflict, Refused, before_writing
from rescind.evidence.aws import proves
from rescind.tools._aws import identify_s3, require_enough_time_left, s3_client
from rescind.tools.s3._annotations import check_later_annotations, require_no_annotations
from rescind.tools.s3._bucket_read import ExistingBucketName
from rescind.tools.s3._conditional_writes import (
    is_versioning_enabled,
    list_object_versions,
    put_conditionally,
)
from rescind.tools.s3._object_snapshot import (
    BUCKET_MANAGED_HEADERS,
    DEFAULT_STORAGE_CLASS,
    KEY_METADATA,
    MAX_OBJECT_BYTES,
    ContentAndMetadata,
    ObjectBeforeImage,
    ObjectSnapshot,
    load_tags_and_grants,
    object_label,
    read_object_snapshot,
)
from rescind.tools.s3._undo_put import remove_version, restore_unversioned_object

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


def _validate_body_size(body: str) -> str:
    size = len(body.encode())
    if size > MAX_OBJECT_BYTES:
        raise ValueError(f"the body has {size} bytes; the limit is {MAX_OBJECT_BYTES}")
    return body


def _reject_reserved_metadata(metadata: dict[str, str]) -> dict[str, str]:
    if KEY_METADATA in metadata:
        raise ValueError(
            f"the metadata key {KEY_METADATA} is reserved, because the undo uses it to identify the object"
        )
    return metadata


MetadataName = Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9_.-]*$", examples=["written-by"])]
MetadataValue = Annotated[
    str, Field(pattern=r"^[\x21-\x7e]([\x20-\x7e]*[\x21-\x7e])?$", examples=["the shop"])
]


class PutObject(Request):
    """Write an object. Any overwritten object is kept so that the undo can restore it.

    Attributes:
        bucket: Bucket name. Versioning must not be suspended.
        key: Object key.
        body: The content, at most 256 KiB in UTF-8.
        content_type: Media type.
        metadata: User metadata, with lowercase names and printable ASCII values.
    """

    bucket: ExistingBucketName
    key: Annotated[str, Field(min_length=1, max_length=1024)]
    body: Annotated[str, AfterValidator(_validate_body_size)]
    content_type: str = "text/plain; charset=utf-8"
    metadata: Annotated[dict[MetadataName, MetadataValue], AfterValidator(_reject_reserved_metadata)] = Field(
        default_factory=dict
    )


class StoredObject(Result):
    """An object that was written or already matched the request. `version_id` is set in versioned buckets."""

    bucket: str
    key: str
    etag: str
    version_id: str | None = None


@activity.defn(no_thread_cancel_exception=True)
def put_object(call: Call[PutObject]) -> StoredObject:
    """Write the object with the call key in its metadata, provided that it still matches the before-image.

    Raises:
        Refused: The existing object could not be restored by an undo.
        NothingHappened: The object was modified concurrently.
    """
    s3 = s3_client()
    request = call.request
    with before_writing(proves):
        current = read_object_snapshot(s3, request.bucket, request.key)
        if current and current.stored.metadata.get(KEY_METADATA) == call.key:
            return _build_result(request, current.etag, current.version_id)
        if current and _has_requested_content(request, current.stored):
            return _build_result(request, current.etag, current.version_id, changed=False)
        before_image = _build_before_image(s3, request, current)
    before = remember_blocking(before_image)
    require_enough_time_left()
    condition = {"IfMatch": before.etag} if before.etag else {"IfNoneMatch": "*"}
    response = put_conditionally(s3, request.bucket, request.key, _build_put_arguments(call) | condition)
    return _build_result(request, response["ETag"], response.get("VersionId"))


@activity.defn(no_thread_cancel_exception=True)
def restore_object(receipt: Receipt[PutObject, StoredObject]) -> Restoration:
    """Restore the previous object, or delete the object if the step created it.

    Raises:
        Conflict: The object was modified after the step. Nothing was changed.
    """
    s3 = s3_client()
    before = receipt.before_as(ObjectBeforeImage)
    result = receipt.result
    if not result.changed:
        return Restoration.nothing("the object already matched the request before this step")
    if before is None:
        raise Conflict("no before-image was recorded for the object. Nothing was changed")
    if before.versions:
        return remove_version(s3, result.bucket, result.key, result.version_id, before)
    current = read_object_snapshot(s3, result.bucket, result.key)
    if current and before.stored and before.stored.grants is not None:
        current = load_tags_and_grants(s3, result.bucket, result.key, current)
    if (current.stored if current else None) == before.stored:
        return Restoration.nothing("the object is already in its previous state")
    if current is None or current.stored != _build_expected_content(receipt.call, current.stored):
        raise Conflict(
            f"{object_label(result.bucket, result.key)} was modified after this step: "
            f"{'it was deleted' if current is None else 'it was overwritten or tagged'}. Nothing was changed"
        )
    doubt = check_later_annotations(s3, result.bucket, result.key)
    restoration = restore_unversioned_object(s3, result.bucket, result.key, current, before)
    return doubt if doubt and restoration.grade is not Grade.RESIDUE else restoration


@activity.defn(no_thread_cancel_exception=True)
def find_object(call: Call[PutObject]) -> Applied[StoredObject] | Absent | Unknown:
    """Look up whether this call wrote the object, using the call key in its metadata."""
    s3 = s3_client()
    request = call.request
    before = remembered(ObjectBeforeImage)
    if before and before.versions:
        result = _find_written_version(s3, call, before)
        return Applied(result=result) if result else Absent()
    current = read_object_snapshot(s3, request.bucket, request.key)
    if current and current.stored.metadata.get(KEY_METADATA) == call.key:
        return Applied(result=_build_result(request, current.etag, current.version_id))
    if before is None or (current.etag if current else None) == before.etag:
        return Absent()
    return Unknown(
        why=(
            f"{object_label(request.bucket, request.key)} was written or deleted by another client during this "
            "step, so it is unknown whether this step wrote it first"
        )
    )


PUT_OBJECT = Tool(
    name="s3.put_object",
    description=(
        "Write an object to S3. The undo restores the previous state unless the object has changed again. A versioned "
        "bucket must retain the previous version until then."
    ),
    forward=put_object,
    compensate=restore_object,
    lookup=find_object,
    is_reversible=True,
    system=identify_s3,
    acts_on=("s3/{bucket}/{key}",),
    detect_conflicts=True,
    allow_repeats=True,
    risk=Risk.MEDIUM,
    timeout=timedelta(seconds=15),
    undo_timeout=timedelta(seconds=20),
    classify_error=proves,
)


def _build_result(
    request: PutObject, etag: str, version: str | None, *, changed: bool = True
) -> StoredObject:
    return StoredObject(
        bucket=request.bucket, key=request.key, etag=etag, version_id=version, changed=changed
    )


def _has_requested_content(request: PutObject, stored: ContentAndMetadata) -> bool:
    metadata = {name: value for name, value in stored.metadata.items() if name != KEY_METADATA}
    same_type = stored.headers.get("ContentType") == request.content_type
    return same_type and stored.content == request.body.encode() and metadata == request.metadata


def _build_put_arguments(call: Call[PutObject]) -> dict[str, Any]:
    return {
        "Body": call.request.body.encode(),
        "ContentType": call.request.content_type,
        "Metadata": {**call.request.metadata, KEY_METADATA: call.key},
    }


def _build_expected_content(call: Call[PutObject], current: ContentAndMetadata) -> ContentAndMetadata:
    """Return the object as the call wrote it, plus any current headers that the bucket manages."""
    arguments = _build_put_arguments(call)
    added = {name: value for name, value in current.headers.items() if name in BUCKET_MANAGED_HEADERS}
    return ContentAndMetadata(
        content=arguments["Body"],
        headers=added | {"ContentType": arguments["ContentType"]},
        metadata=arguments["Metadata"],
        tags={},
        grants=None if current.grants is None else {},
    )


def _build_before_image(
    s3: S3Client, request: PutObject, current: ObjectSnapshot | None
) -> ObjectBeforeImage:
    versions = is_versioning_enabled(s3, request.bucket)
    if current is None:
        history = list_object_versions(s3, request.bucket, request.key) if versions else None
        return ObjectBeforeImage(
            versions=versions, marker=history.latest if history and history.is_deleted else None
        )
    if versions:
        storage_class = current.stored.headers.get("StorageClass", DEFAULT_STORAGE_CLASS)
        return ObjectBeforeImage(
            etag=current.etag, version_id=current.version_id, versions=True, storage_class=storage_class
        )
    if current.restorable:
        raise Refused(
            f"{object_label(request.bucket, request.key)} could not be restored by an undo: {current.restorable}. "
            "Nothing was written. Enable bucket versioning, or choose another key"
        )
    require_no_annotations(s3, request.bucket, request.key)
    stored = load_tags_and_grants(s3, request.bucket, request.key, current).stored
    return ObjectBeforeImage(etag=current.etag, stored=stored, versions=False)


def _find_written_version(
    s3: S3Client, call: Call[PutObject], before: ObjectBeforeImage
) -> StoredObject | None:
    """Return the version that this call wrote, searching only versions newer than the before-image."""
    request = call.request
    for version in list_object_versions(s3, request.bucket, request.key).versions:
        if version == (before.version_id or "null"):
            return None
        head = s3.head_object(Bucket=request.bucket, Key=request.key, VersionId=version)
        if head["Metadata"].get(KEY_METADATA) == call.key:
            return _build_result(request, head["ETag"], version)
    return None

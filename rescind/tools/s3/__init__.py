"""S3 tools for buckets and objects."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.s3.bucket import CREATE_BUCKET, Bucket, CreateBucket
    from rescind.tools.s3.find import FIND_BUCKET, FindBucket, FoundBucket
    from rescind.tools.s3.object import PUT_OBJECT, PutObject, StoredObject

__all__ = [
    "CREATE_BUCKET",
    "FIND_BUCKET",
    "PUT_OBJECT",
    "Bucket",
    "CreateBucket",
    "FindBucket",
    "FoundBucket",
    "PutObject",
    "StoredObject",
]

"""S3 tools for buckets and objects."""

from activities.s3.bucket import CREATE_BUCKET, Bucket, CreateBucket
from activities.s3.find import FIND_BUCKET, FindBucket, FoundBucket
from activities.s3.object import PUT_OBJECT, PutObject, StoredObject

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

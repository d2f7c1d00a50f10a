"""S3 tools for buckets and objects.

A step's system is the custom endpoint or the AWS partition. The account and region may change, because bucket names are
unique across them. Each address of an endpoint gets two seconds to connect, so several dead addresses can delay a
request past its deadline.

`s3.put_object` rejects a write to a bucket with a default retention period. Without versioning, it does not overwrite
an archived or annotated object. Its undo is escalated if the previous version has expired, a lock blocks it or somebody
has annotated the new object, and reports residue if a lifecycle rule has moved that version to another storage class.

An object of more than 256 KiB is overwritten only if the bucket has versioning. One that is overwritten within 15
minutes of enabling versioning may be lost. On a server that ignores `If-Match` on delete, an undo can remove a
concurrent write. Give a custom endpoint the same address on all workers, and use one tenant if its bucket names are per
tenant.

**IAM permissions**

- `s3.create_bucket`: `s3:CreateBucket`, `TagResource` or `PutBucketTagging`, `GetBucketTagging`, `ListBucket`,
  `ListAllMyBuckets`, `ListBucketVersions`, `ListBucketMultipartUploads` and `DeleteBucket`.
- `s3.put_object`: `s3:ListBucket`, `GetObject`, `PutObject`, `DeleteObject`, `ListObjectAnnotations` and
  `GetBucketVersioning`. With versioning, also `ListBucketVersions`, `GetObjectVersion`, `DeleteObjectVersion` and
  `GetBucketObjectLockConfiguration`. Without it, also `GetObjectTagging`, `PutObjectTagging`, `GetObjectAcl` and
  `PutObjectAcl`.

**Limits.** Give each saga its own bucket name. In `us-east-1`, two sagas that create one bucket simultaneously can both
count it as theirs. `s3.put_object` writes at most 256 KiB, and rejects writes that it could not undo.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.s3.bucket import (
        CREATE_BUCKET,
        Bucket,
        CreateBucket,
        create_bucket,
        delete_bucket,
        find_bucket,
    )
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
    "create_bucket",
    "delete_bucket",
    "find_bucket",
]

"""S3: the step that creates a bucket, implemented in `rescind/tools/s3/bucket.py`.

- Activity: `create_bucket` creates the bucket, tagged with the idempotency key.
- Compensation: `delete_bucket` deletes it if this call created it and it is empty.
- Lookup: `find_bucket` reads the tag.
"""

from rescind.tools.s3 import CREATE_BUCKET, CreateBucket, create_bucket, delete_bucket, find_bucket

__all__ = ["CREATE_BUCKET", "CreateBucket", "create_bucket", "delete_bucket", "find_bucket"]

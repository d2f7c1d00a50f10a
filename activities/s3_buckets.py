"""S3: the step that creates a bucket, implemented in `rescind/tools/s3/bucket.py`."""

from activities._ready_made import use_tool
from rescind.tools import s3
from rescind.tools.s3.bucket import CreateBucket, create_bucket, delete_bucket, find_bucket

__all__ = ["CREATE_BUCKET", "CreateBucket"]

CREATE_BUCKET = use_tool(
    s3.CREATE_BUCKET,
    forward=create_bucket,  # creates the bucket, tagged with the idempotency key
    compensate=delete_bucket,  # deletes it if this call created it and it is empty
    lookup=find_bucket,  # reads the tag
)

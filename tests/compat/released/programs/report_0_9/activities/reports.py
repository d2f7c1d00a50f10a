from functools import cache

import boto3
from botocore.config import Config
from temporalio import activity

from rescind import idempotency_key, undoable
from rescind.evidence import aws


@cache
def s3():
    # Temporal retries the step, so boto3 need not.
    return boto3.Session().client("s3", config=Config(retries={"total_max_attempts": 1}))


@activity.defn
def upload_report(bucket: str, text: str) -> str:
    path = f"reports/{idempotency_key()}.txt"
    s3().put_object(Bucket=bucket, Key=path, Body=text.encode())
    return path


def find_report(bucket: str) -> str | None:
    client, path = s3(), f"reports/{idempotency_key()}.txt"
    try:
        return path if client.list_objects_v2(Bucket=bucket, Prefix=path)["KeyCount"] else None
    except client.exceptions.NoSuchBucket:
        return None


@activity.defn
def delete_report(bucket: str, path: str) -> None:
    s3().delete_object(Bucket=bucket, Key=path)  # a bucket with versioning keeps the old version


undoable(
    upload_report,
    undo=delete_report,
    lookup=find_report,
    idempotent=True,
    undoes_remainder=True,  # deleting the object twice is harmless, so the compensation can simply be retried
    classify_error=aws.proves,
)

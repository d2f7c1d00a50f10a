"""Shares botocore's parsed data files between all boto3 sessions in a process."""

from functools import cache

from botocore import loaders, session


def read_once() -> None:
    """Cache the loader for new sessions. Creating an EC2 client then takes 0.03 s instead of 0.3 s."""
    setattr(session, "create_loader", cache(loaders.create_loader))  # noqa: B010 - mypy rejects the assignment

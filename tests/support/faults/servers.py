"""A fake AWS server, and a session for clients of such servers."""

from collections.abc import Generator
from contextlib import contextmanager

import boto3
from moto.server import ThreadedMotoServer

AWS = boto3.Session(region_name="us-east-1", aws_access_key_id="test", aws_secret_access_key="test")


@contextmanager
def aws() -> Generator[str]:
    """The address of an AWS that keeps everything in memory."""
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    try:
        yield "http://{}:{}".format(*server.get_host_and_port())
    finally:
        server.stop()

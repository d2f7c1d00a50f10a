"""An S3 server for the tests of the tools."""

import os
import socket
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import boto3
import pytest
from botocore.config import Config

from rescind import time_left
from rescind_dev.isolated import isolated
from tests.rescind.tools.attempts import ATTEMPT_SECONDS
from tests.rescind.tools.docker_fixtures import client, docker_host
from tests.rescind.tools.fake_providers import FakeProviders
from tests.rescind.tools.fake_providers import sandbox as impatient_sandbox
from tests.rescind.tools.postgres_fixtures import database, server
from tests.support.faults import servers

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

pytestmark = pytest.mark.ci

__all__ = ["client", "database", "docker_host", "impatient_sandbox", "server"]


@pytest.fixture
def sandbox(impatient_sandbox: FakeProviders, monkeypatch: pytest.MonkeyPatch) -> FakeProviders:
    """The fake providers, with timeouts that a busy machine can meet. `timeouts_for` shortens them for one call."""
    monkeypatch.setenv("RESCIND_HTTP_SECONDS", "8")  # the most that the setting allows
    monkeypatch.setenv("RESCIND_MAIL_SECONDS", "30")
    return impatient_sandbox


@pytest.fixture(autouse=True)
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lift the limits of a few seconds on an AWS request, and on a tool that is called outside an attempt."""
    monkeypatch.setattr("rescind.tools._aws.READ_TIMEOUT_SECONDS", ATTEMPT_SECONDS)
    monkeypatch.setattr(time_left, "__defaults__", (ATTEMPT_SECONDS,))


@pytest.fixture(scope="session")
def closed_address() -> Iterator[str]:
    """A host and port that refuse connections, and that no other program can take."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture(scope="session")
def moto_url() -> Iterator[str]:
    """An AWS that shows every change at once, as the stand-ins' own does not."""
    with servers.aws() as url:
        yield url


@pytest.fixture
def aws(moto_url: str, closed_address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The worker's environment points at the server."""
    for name in ("AWS_PROFILE", "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL"):
        monkeypatch.delenv(name, raising=False)
    for name, value in {
        "AWS_ACCESS_KEY_ID": "stand-in",
        "AWS_SECRET_ACCESS_KEY": "stand-in",
        "AWS_REGION": "us-east-1",
        "AWS_DEFAULT_REGION": "us-east-1",
        "RESCIND_S3_ENDPOINT": moto_url,
        "HTTP_PROXY": f"http://{closed_address}",
    }.items():
        monkeypatch.setenv(name, value)


@pytest.fixture(scope="session")
def outside(moto_url: str) -> S3Client:
    """The provider's own client, by which the tests look at the world and change it."""
    return boto3.session.Session().client(
        "s3",
        endpoint_url=moto_url,
        region_name="us-east-1",
        aws_access_key_id="other",
        aws_secret_access_key="other",
        config=Config(proxies={}, s3={"addressing_style": "path"}),
    )


@pytest.fixture
def bucket_name() -> str:
    """A name that no other test uses."""
    return f"b-{uuid.uuid4().hex}"


@pytest.fixture
def unconfigured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty current directory, and an environment without accounts or Rescind's variables."""
    variables = isolated(os.environ, tmp_path)
    for name in os.environ.keys() - variables.keys():
        monkeypatch.delenv(name)
    for name, value in variables.items() - os.environ.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)

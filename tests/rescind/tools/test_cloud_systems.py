"""The names by which the AWS and Docker tools recognize the system that a step acted on."""

import json
import uuid
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import boto3
import pytest
from botocore.config import Config
from werkzeug import Response

from rescind.tools._aws import ec2_client, identify_ec2, identify_ecs, identify_s3
from rescind.tools.docker._engine import identify_engine
from tests.rescind.tools.aws_stubs import serve_fake_aws

pytestmark = pytest.mark.usefixtures("unconfigured", "aws")


def build_app(answer: Callable[[str], Response]) -> Callable[..., Iterable[bytes]]:
    return lambda environ, start_response: answer(environ["PATH_INFO"])(environ, start_response)


@pytest.mark.parametrize("identify", [lambda: identify_ecs("default", "shop"), lambda: identify_ec2(None)])
def test_name_follows_account_and_region_but_not_credentials(
    moto_url: str, identify: Callable[[], str], closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for service in ("ECS", "EC2"):
        monkeypatch.setenv(f"RESCIND_{service}_ENDPOINT", moto_url)
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"http://{closed_address}")
    session, options = (
        boto3.session.Session(),
        dict[str, Any](endpoint_url=moto_url, config=Config(proxies={})),
    )

    def identify_as(account: str, region: str = "us-east-1") -> str:
        role = f"arn:aws:iam::{account}:role/worker"
        login = session.client("sts", **options).assume_role(RoleArn=role, RoleSessionName="worker")
        key = login["Credentials"]["AccessKeyId"]
        session.client(
            "ecs", region_name=region, aws_access_key_id=key, aws_secret_access_key="fake", **options
        ).create_cluster(clusterName="default")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", key)
        monkeypatch.setenv("AWS_DEFAULT_REGION", region)
        return identify()

    name = identify_as("111111111111")
    assert "111111111111" in name
    assert identify_as("111111111111") == name
    assert name not in (identify_as("222222222222"), identify_as("111111111111", "eu-west-1"))


def test_ec2_endpoint_without_sts_is_named_by_its_address(monkeypatch: pytest.MonkeyPatch) -> None:
    rejection = "<ErrorResponse><Error><Code>InvalidAction</Code></Error></ErrorResponse>"
    with serve_fake_aws(build_app(lambda _: Response(rejection, 400))) as url:
        monkeypatch.setenv("RESCIND_EC2_ENDPOINT", url)
        assert identify_ec2(None) == f"EC2 at localhost:{url.rpartition(':')[2]}, region us-east-1"


def test_ec2_on_aws_takes_the_account_from_an_instance(
    closed_address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The response is supplied inside the client, so no request is sent."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", uuid.uuid4().hex)  # gives this test a client of its own
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"http://{closed_address}")

    def answer(**_: Any) -> Any:
        return SimpleNamespace(status_code=200), {"Reservations": [{"OwnerId": "111111111111"}]}

    ec2_client().meta.events.register("before-call.ec2", answer)
    assert identify_ec2(None) == "EC2 at AWS, region us-east-1, account 111111111111"


@pytest.mark.parametrize(
    ("endpoint", "name"),
    [
        ("http://127.0.0.1:1", "S3 at localhost:1"),
        ("http://user:secret@localhost:1/", "S3 at localhost:1"),
        ("https://Store.example:443", "S3 at store.example"),
        ("https://s3-fips.us-east-1.amazonaws.com", "S3 at AWS"),
    ],
)
def test_s3_is_named_without_a_request(endpoint: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RESCIND_S3_ENDPOINT", endpoint)
    assert identify_s3(None) == name


@pytest.mark.parametrize(
    ("info", "is_same_engine"),
    [
        (lambda: Response('{"ID": "one"}'), True),
        (lambda: Response(json.dumps({"ID": uuid.uuid4().hex, "Name": "podman"})), True),
        (lambda: Response("Forbidden", 403), False),
    ],
)
def test_engine_name_is_stable(
    info: Callable[[], Response], monkeypatch: pytest.MonkeyPatch, *, is_same_engine: bool
) -> None:
    """An engine is recognized at a second address, provided that it tells who it is."""
    monkeypatch.delenv("HTTP_PROXY")
    app = build_app(lambda path: info() if path.endswith("/info") else Response('{"ApiVersion": "1.44"}'))
    names: list[str] = []
    with ExitStack() as servers:
        for _ in range(2):
            monkeypatch.setenv("RESCIND_DOCKER_HOST", servers.enter_context(serve_fake_aws(app)))
            names.append(identify_engine(None))
            assert identify_engine(None) == names[-1]
    assert (names[0] == names[1]) is is_same_engine

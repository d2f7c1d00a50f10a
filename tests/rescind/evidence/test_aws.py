"""What boto3's errors prove, each raised by the real client at a real socket."""

import socket
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.retries.standard import ThrottledRetryableChecker

from rescind.evidence import NOTHING, REFUSED, UNKNOWN, Evidence
from rescind.evidence.aws import proves
from tests.rescind.evidence.scripted import LOST, serving

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


SESSION = boto3.session.Session()


def client(url: str, **timeouts: float) -> S3Client:
    return SESSION.client(
        "s3",
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id="x",
        aws_secret_access_key="y",
        config=Config(retries={"total_max_attempts": 1}, proxies={}, **timeouts),
    )


def error_of(act: Callable[[], Any]) -> BaseException:
    with pytest.raises((BotoCoreError, ClientError)) as caught:
        act()
    return caught.value


def reply(status: int, code: str, headers: str = "") -> bytes:
    body = f"<Error><Code>{code}</Code><Message>m</Message></Error>"
    head = f"HTTP/1.1 {status} Status\r\nContent-Type: application/xml\r\nContent-Length: {len(body)}\r\n{headers}"
    return f"{head}Connection: close\r\n\r\n{body}".encode()


ANSWERS: list[tuple[int, str, str, Evidence]] = [
    (400, "InvalidBucketName", "", REFUSED),
    (403, "AccessDenied", "", REFUSED),
    (404, "NoSuchBucket", "", REFUSED),
    (412, "PreconditionFailed", "", REFUSED),
    (400, "Throttling", "", NOTHING),
    (425, "TooEarly", "", NOTHING),
    (429, "TooManyRequests", "Retry-After: 7\r\n", NOTHING.after(7)),
    (429, "TooManyRequests", "Retry-After: 99999999999999\r\n", NOTHING.after(86_400)),
    (400, "RequestTimeout", "", UNKNOWN),
    (408, "RequestTimeout", "", UNKNOWN),
    (409, "OperationAborted", "", UNKNOWN),
    (409, "BucketAlreadyOwnedByYou", "", UNKNOWN),
    (500, "InternalError", "", UNKNOWN),
    (503, "SlowDown", "Retry-After: 2\r\n", UNKNOWN.after(2)),
    (503, "ServiceUnavailable", "", UNKNOWN),
]


@pytest.mark.parametrize(("status", "code", "headers", "evidence"), ANSWERS)
def test_error_response_is_classified_by_status_and_code(
    status: int, code: str, headers: str, evidence: Evidence
) -> None:
    """The status and the code decide; the wait that the server asks for is kept."""
    with serving(reply(status, code, headers)) as url:
        assert proves(error_of(lambda: client(url).create_bucket(Bucket="abc"))) == evidence


@pytest.mark.parametrize(
    "answer", [LOST, b"garbage\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n<a"]
)
def test_missing_or_partial_response_is_classified_as_unknown(answer: bytes) -> None:
    """A connection that is cut after the request, and half an answer prove nothing."""
    with serving(answer) as url:
        assert proves(error_of(lambda: client(url).get_bucket_tagging(Bucket="abc"))) == UNKNOWN


def test_read_timeout_is_classified_as_unknown() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:  # the kernel accepts the connection
        s3 = client(f"http://127.0.0.1:{silent.getsockname()[1]}", read_timeout=0.2)
        assert proves(error_of(lambda: s3.get_bucket_tagging(Bucket="abc"))) == UNKNOWN


@pytest.mark.parametrize("is_resolved", [True, False])
def test_failed_connection_is_classified_as_no_effect(
    is_resolved: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection is refused or the name is unknown, so no request was sent."""

    def fail_to_resolve(*_: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "unknown name")

    with serving() as url:
        if not is_resolved:
            monkeypatch.setattr(socket, "getaddrinfo", fail_to_resolve)
        assert proves(error_of(lambda: client(url).create_bucket(Bucket="abc"))) == NOTHING


def test_connect_timeout_is_classified_as_no_effect() -> None:
    """A handshake that takes too long proves that no byte of the request was written."""
    with socket.socket() as full:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        waiting = [socket.socket() for _ in range(8)]
        try:
            for each in waiting:
                each.setblocking(False)
                each.connect_ex(full.getsockname())
            url = f"http://127.0.0.1:{full.getsockname()[1]}"
            assert (
                proves(error_of(lambda: client(url, connect_timeout=0.2).create_bucket(Bucket="abc")))
                == NOTHING
            )
        finally:
            for each in waiting:
                each.close()


def test_invalid_parameters_or_no_credentials_classify_as_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Wrong parameters and missing credentials are refused before anything is sent."""
    for name in ("AWS_ACCESS_KEY_ID", "AWS_PROFILE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", "/nowhere")
    monkeypatch.setenv("AWS_CONFIG_FILE", "/nowhere")
    with serving() as url:
        assert proves(error_of(lambda: client(url).create_bucket(Bucket=""))) == REFUSED
        nobody = boto3.session.Session().client("s3", endpoint_url=url, region_name="us-east-1")
        assert proves(error_of(lambda: nobody.create_bucket(Bucket="abc"))) == REFUSED


def test_every_code_of_throttling() -> None:
    """What botocore itself sends again as throttled was not taken, whatever service says so."""
    for code in ThrottledRetryableChecker._THROTTLED_ERROR_CODES:
        metadata = {"HTTPStatusCode": 400, "HTTPHeaders": {}}
        error = ClientError({"Error": {"Code": code}, "ResponseMetadata": metadata}, "PutItem")  # type: ignore[typeddict-item]
        assert proves(error) == NOTHING, code


def test_non_boto_error_is_not_classified() -> None:
    """It is not weighed here."""
    assert proves(ValueError("x")) is None

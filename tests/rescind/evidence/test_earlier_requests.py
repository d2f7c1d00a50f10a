"""An error proves "no effect" only if the real client sent no earlier request that could have had one."""

import asyncio
import contextlib
import io
from types import SimpleNamespace
from uuid import uuid4

import boto3
import docker
import httpx
import psycopg
import pytest
import stripe
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from requests.adapters import HTTPAdapter, Retry

from rescind.evidence import NOTHING, REFUSED, UNKNOWN
from rescind.evidence import aws as aws_evidence
from rescind.evidence import docker as docker_evidence
from rescind.evidence import http as http_evidence
from rescind.evidence import postgres as postgres_evidence
from rescind.evidence import stripe as stripe_evidence
from tests.docs.errors.sockets import http
from tests.rescind.evidence.scripted import LOST, serving
from tests.rescind.tools.postgres_fixtures import server

__all__ = ["server"]


def classify(call, proves):
    try:
        call()
    except Exception as error:  # noqa: BLE001  (each client has its own errors)
        return proves(error)
    raise AssertionError("the call succeeded")


@pytest.fixture(autouse=True)
def _no_backoff_or_proxy(monkeypatch):
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(sleep=lambda _: None))
    monkeypatch.setattr(stripe.HTTPClient, "INITIAL_DELAY", 0)
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.fixture(scope="module")
def session():
    return boto3.session.Session("key", "secret", region_name="us-east-1")


def s3_error(status, code, **headers):
    return http(status, f"<Error><Code>{code}</Code></Error>", **headers)


TAKEN = s3_error(412, "PreconditionFailed")
MOVED = s3_error(301, "PermanentRedirect", x_amz_bucket_region="eu-west-1")
ONCE = {"total_max_attempts": 1}


@pytest.mark.parametrize(
    ("retries", "responses", "expected"),
    [
        (None, [TAKEN], REFUSED),
        (None, [LOST, TAKEN], UNKNOWN),
        ({"mode": "standard"}, [s3_error(500, "InternalError"), TAKEN], UNKNOWN),
        (None, [LOST], UNKNOWN),
        (None, [MOVED, TAKEN], REFUSED),
        (None, [LOST, MOVED, TAKEN], UNKNOWN),
        (None, [MOVED, LOST, TAKEN], UNKNOWN),
        (ONCE, [], NOTHING),
        (ONCE, [MOVED], NOTHING),
        (ONCE, [MOVED, TAKEN], REFUSED),
    ],
)
def test_boto3_retries_and_region_redirects(session, retries, responses, expected):
    with serving(*responses) as url:
        s3 = session.client("s3", endpoint_url=url, config=Config(retries=retries))
        assert classify(lambda: s3.put_object(Bucket="abc", Key="k"), aws_evidence.proves) == expected


def upload(s3, threshold):
    config = TransferConfig(multipart_threshold=threshold)
    s3.Bucket("abc").upload_fileobj(io.BytesIO(b"data"), "k", Config=config)


def upload_file(s3, threshold):
    s3.Bucket("abc").upload_file(__file__, "k", Config=TransferConfig(multipart_threshold=threshold))


def page(*, is_last):
    more = "" if is_last else "<IsTruncated>true</IsTruncated>"
    return http(200, f"<ListBucketResult>{more}<Contents><Key>k</Key></Contents></ListBucketResult>")


STARTED = http(200, "<Result><UploadId>1</UploadId></Result>")
DELETED = http(200, "<DeleteResult/>")


@pytest.mark.parametrize(
    ("call", "responses", "expected"),
    [
        (lambda s3: s3.Object("abc", "k").put(), [TAKEN], REFUSED),
        (lambda s3: s3.Object("abc", "k").put(), [LOST, TAKEN], UNKNOWN),
        (lambda s3: upload(s3, 100), [TAKEN], REFUSED),
        (lambda s3: upload(s3, 100), [LOST, TAKEN], UNKNOWN),
        (lambda s3: upload(s3, 1), [TAKEN], REFUSED),
        (lambda s3: upload(s3, 1), [STARTED, TAKEN, TAKEN], UNKNOWN),
        (lambda s3: upload_file(s3, 10**6), [TAKEN], REFUSED),
        (lambda s3: upload_file(s3, 10**6), [LOST, TAKEN], UNKNOWN),
        (lambda s3: upload_file(s3, 1), [STARTED, TAKEN, TAKEN], UNKNOWN),
        (lambda s3: s3.Bucket("abc").objects.delete(), [page(is_last=True), TAKEN], REFUSED),
        (lambda s3: s3.Bucket("abc").objects.delete(), [page(is_last=False), DELETED, TAKEN], UNKNOWN),
    ],
)
def test_boto3_resources_and_transfers(session, call, responses, expected):
    with serving(*responses) as url:
        s3 = session.resource("s3", endpoint_url=url)
        assert classify(lambda: call(s3), aws_evidence.proves) == expected


def test_boto3_batch_writer_that_flushed_before(session):
    def write(table):
        with table.batch_writer() as batch:
            for number in range(26):
                batch.put_item({"id": number})

    with serving(
        http(200, '{"UnprocessedItems": {}}'), http(400, '{"__type": "ValidationException"}')
    ) as url:
        table = session.resource("dynamodb", endpoint_url=url).Table("seats")
        assert classify(lambda: write(table), aws_evidence.proves) == UNKNOWN


SEE_OTHER = http(303, Location="/done")
CHALLENGE = http(401, WWW_Authenticate='Digest realm="r", nonce="n"')


@pytest.mark.parametrize("style", ["sync", "async", "hook"])
@pytest.mark.parametrize(
    ("responses", "expected"),
    [
        ([http(404)], REFUSED),
        ([], NOTHING),
        ([SEE_OTHER, http(404)], UNKNOWN),
        ([SEE_OTHER, http(429, Retry_After="7")], UNKNOWN.after(7)),
        ([http(307, Location="/done"), http(404)], UNKNOWN),
        ([SEE_OTHER], UNKNOWN),
        ([http(303, Location="app://done")], UNKNOWN),
        ([CHALLENGE, http(404)], REFUSED),
        ([CHALLENGE], NOTHING),
        ([SEE_OTHER, CHALLENGE, http(404)], UNKNOWN),
    ],
)
def test_httpx_redirects_and_authentication(style, responses, expected):
    options = {"follow_redirects": True, "auth": httpx.DigestAuth("user", "secret"), "verify": False}
    if style == "hook":
        options["event_hooks"] = {"response": [lambda r: r.status_code > 401 and r.raise_for_status()]}

    async def post_async(url):
        async with httpx.AsyncClient(**options) as client:
            return await client.post(url)

    def post(url):
        with httpx.Client(**options) as client:
            (asyncio.run(post_async(url)) if style == "async" else client.post(url)).raise_for_status()

    with serving(*responses) as url:
        assert classify(lambda: post(url), http_evidence.proves) == expected


CREATED, INSPECTED = http(201, '{"Id": "c"}'), http(200, '{"Id": "c"}')
INVALID, MISSING = http(400, '{"message": "invalid"}'), http(404, '{"message": "missing"}')
NO_IMAGE = http(404, '{"message": "No such image: web"}')


@pytest.mark.parametrize(
    ("method", "responses", "expected"),
    [
        ("create", [INVALID], REFUSED),
        ("create", [], NOTHING),
        ("create", [SEE_OTHER, MISSING], UNKNOWN),
        ("create", [SEE_OTHER], UNKNOWN),
        ("create", [CREATED, MISSING], UNKNOWN),
        ("create", [CREATED], UNKNOWN),
        ("get", [MISSING], REFUSED),
        ("run", [INVALID], REFUSED),
        ("run", [NO_IMAGE, MISSING], REFUSED),
        ("run", [NO_IMAGE, http(200), INSPECTED, INVALID], UNKNOWN),
        ("run", [CREATED, INSPECTED, INVALID], UNKNOWN),
        ("retried", [LOST, INVALID], UNKNOWN),
        ("retried", [LOST], UNKNOWN),
    ],
)
def test_docker_redirects_and_methods_with_several_requests(method, responses, expected):
    with serving(*responses) as url, contextlib.closing(docker.DockerClient(url, version="1.43")) as client:
        if method == "retried":
            client.api.mount("http://", HTTPAdapter(max_retries=Retry(1, allowed_methods=None)))
        call = getattr(client.containers, method.replace("retried", "create"))
        assert classify(lambda: call("web"), docker_evidence.proves) == expected


def stripe_error(status):
    return http(status, '{"error": {"type": "invalid_request_error"}}', Request_Id=uuid4().hex)


@pytest.mark.parametrize(
    ("retries", "telemetry", "method", "responses", "expected"),
    [
        (2, True, "update", [stripe_error(402)], REFUSED),
        (2, True, "update", [stripe_error(429)], NOTHING),
        (2, True, "delete", [stripe_error(404)], REFUSED),
        (2, True, "update", [LOST, stripe_error(429)], UNKNOWN),
        (2, True, "delete", [LOST, stripe_error(404)], UNKNOWN),
        (2, True, "update", [LOST], UNKNOWN),
        (2, False, "update", [stripe_error(402)], REFUSED),
        (2, False, "update", [LOST, stripe_error(429)], UNKNOWN),
        (2, False, "delete", [LOST, stripe_error(404)], UNKNOWN),
        (0, False, "delete", [stripe_error(404)], REFUSED),
        (0, False, "update", [], NOTHING),
    ],
)
def test_stripe_error_after_retried_lost_response_is_unknown(
    monkeypatch, retries, telemetry, method, responses, expected
):
    monkeypatch.setattr(stripe, "enable_telemetry", telemetry)
    transport = stripe.HTTPXClient(allow_sync_methods=True, verify_ssl_certs=False, _lib=httpx)
    with serving(*responses) as url, contextlib.closing(transport):
        client = stripe.StripeClient(
            "sk_test_x", base_addresses={"api": url}, max_network_retries=retries, http_client=transport
        )
        call = getattr(client.v1.customers, method)
        assert classify(lambda: call("cus_1"), stripe_evidence.proves) == expected


def test_psycopg_executemany_in_autocommit_mode_leaves_no_rows(server):
    with psycopg.connect(f"{server}/postgres", autocommit=True) as connection:
        connection.execute("CREATE TEMP TABLE seat (id int PRIMARY KEY)")
        insert, rows = "INSERT INTO seat VALUES (%s)", [(n,) for n in [*range(50), 0]]
        found = classify(lambda: connection.cursor().executemany(insert, rows), postgres_evidence.proves)
        assert (found, connection.execute("TABLE seat").fetchall()) == (REFUSED, [])

"""Each client sees a failure as it would in production, and only the hook's own requests are touched."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

import aiohttp
import boto3
import botocore.config
import botocore.exceptions
import httpx
import pytest
import requests
import responses
import stripe
import urllib3
from moto import mock_aws

from rescind.testing.saga._http._clients import Httpx
from rescind.testing.saga._http._requests import LOST_RESPONSES, Failure, Injection
from rescind.testing.saga._http._transports import TRANSPORTS, use_hook
from tests.rescind.http_errors import provider, steps

AWS = {"region_name": "us-east-1", "aws_access_key_id": "x", "aws_secret_access_key": "x"}
NO_RETRIES = botocore.config.Config(retries={"total_max_attempts": 1})


class Hook:
    """Fails the first requests in the given ways."""

    def __init__(self, *failures):
        self.failures = list(failures)
        self.requests = []
        self.is_abandoned = False

    def choose_injection(self, request):
        self.count(request)
        failure = self.failures.pop(0) if self.failures else None
        return failure and Injection(failure, is_applied=failure in LOST_RESPONSES)

    def count(self, request):
        self.requests.append(request)

    def abandon(self):
        self.is_abandoned = True


@contextmanager
def failing(*failures):
    provider.RECEIVED.clear()
    with TRANSPORTS.allow_wrapping(), use_hook(hook := Hook(*failures)):
        yield hook
        assert TRANSPORTS.problems == {}


async def post_with_httpx(url):
    with httpx.Client(verify=False) as client:
        return (await asyncio.to_thread(client.post, url, json={})).status_code


async def post_with_async_httpx(url):
    async with httpx.AsyncClient(verify=False) as client:
        return (await client.post(url, json={})).status_code


async def post_with_requests(url):
    return await asyncio.get_running_loop().run_in_executor(
        None, lambda: requests.post(url, json={}).status_code
    )


async def post_with_aiohttp(url):
    async with aiohttp.ClientSession() as session, session.post(url, json={}) as response:
        assert str(response.url) == url
        assert await response.text()
        return response.status


@pytest.fixture(scope="module")
def dynamodb(url):
    client = boto3.client("dynamodb", endpoint_url=url, config=NO_RETRIES, **AWS)
    yield client
    client.close()


ERRORS = {  # for a timeout, a lost connection and a refused one
    post_with_httpx: (httpx.ReadTimeout, httpx.RemoteProtocolError, httpx.ConnectError),
    post_with_async_httpx: (httpx.ReadTimeout, httpx.RemoteProtocolError, httpx.ConnectError),
    post_with_requests: (requests.ReadTimeout, requests.ConnectionError, requests.ConnectionError),
    post_with_aiohttp: (TimeoutError, aiohttp.ServerDisconnectedError, aiohttp.ClientConnectorError),
}
BOTO3_ERRORS = (
    botocore.exceptions.ReadTimeoutError,
    botocore.exceptions.ConnectionClosedError,
    botocore.exceptions.EndpointConnectionError,
)


def choose_error(errors, failure):
    return errors[[Failure.READ_TIMEOUT, Failure.DISCONNECTED, Failure.CANNOT_CONNECT].index(failure)]


@pytest.mark.parametrize("failure", Failure)
@pytest.mark.parametrize("post", ERRORS)
async def test_client_gets_the_failure_and_only_a_lost_response_is_applied(url, post, failure):
    with failing(failure) as hook:
        if failure.status:
            assert await post(f"{url}/thing") == failure.status
        else:
            with pytest.raises(choose_error(ERRORS[post], failure)):
                await post(f"{url}/thing")
        assert len(provider.RECEIVED) == (failure in LOST_RESPONSES)
        assert await post(f"{url}/thing") == 200
    assert [request.endpoint for request in hook.requests] == ["POST /thing"] * 2


def assert_boto3_fails(call, failure):
    with pytest.raises(
        botocore.exceptions.ClientError if failure.status else choose_error(BOTO3_ERRORS, failure)
    ) as caught:
        call()
    if failure.status:
        assert caught.value.response["ResponseMetadata"]["HTTPStatusCode"] == failure.status


@pytest.mark.parametrize("failure", Failure)
def test_boto3_gets_the_failure(dynamodb, failure):
    with failing(failure) as hook:
        assert_boto3_fails(lambda: dynamodb.delete_table(TableName="orders"), failure)
        assert len(provider.RECEIVED) == (failure in LOST_RESPONSES)
        dynamodb.describe_table(TableName="orders")
    assert [(each.operation, each.is_write) for each in hook.requests] == [
        ("DeleteTable", True),
        ("DescribeTable", False),
    ]


@pytest.mark.ci
@pytest.mark.parametrize("failure", Failure)
def test_boto3_gets_the_failure_under_mock_aws(failure):
    with mock_aws():
        ec2 = boto3.client("ec2", config=NO_RETRIES, **AWS)
        with failing(failure) as hook:
            before = len(ec2.describe_volumes()["Volumes"])  # shows that moto answers by itself
            assert_boto3_fails(lambda: ec2.create_volume(AvailabilityZone="us-east-1a", Size=1), failure)
            assert len(ec2.describe_volumes()["Volumes"]) - before == (failure in LOST_RESPONSES)
    assert [(each.is_write, each.has_key) for each in hook.requests[:2]] == [(False, False), (True, True)]


@pytest.mark.parametrize("client_type", [stripe.RequestsClient, stripe.HTTPXClient, stripe.AIOHTTPClient])
async def test_stripe_resends_with_its_key(url, client_type, monkeypatch):
    transport = client_type()
    monkeypatch.setattr(transport, "_sleep_time_seconds", lambda *_: 0)
    client = stripe.StripeClient(
        "sk_test", base_addresses={"api": url}, http_client=transport, max_network_retries=2
    )
    with failing(Failure.DISCONNECTED, Failure.UNAVAILABLE) as hook:
        if client_type is stripe.RequestsClient:
            client.v1.customers.create()
            transport.close()
        else:
            await client.v1.customers.create_async()
            await transport.close_async()
    assert len(provider.RECEIVED) == 2
    assert hook.requests == [hook.requests[0]] * 3
    assert hook.requests[0].has_key


def test_failure_is_below_the_retries_of_urllib3_and_frees_its_connection(url):
    retries = urllib3.Retry(3, allowed_methods=None, status_forcelist=[503])
    with (
        requests.Session() as session,
        failing(Failure.UNAVAILABLE, Failure.READ_TIMEOUT, None, Failure.FORBIDDEN),
    ):
        session.mount(
            "http://", requests.adapters.HTTPAdapter(max_retries=retries, pool_maxsize=1, pool_block=True)
        )
        assert [session.post(f"{url}/thing").status_code for _ in range(3)] == [200, 403, 200]
    assert len(provider.RECEIVED) == 3


class RetryingWrapper(httpx.BaseTransport):
    """Passes each request to another transport, twice if it fails."""

    def handle_request(self, request):
        inner = httpx.MockTransport(steps.answer)
        response = inner.handle_request(request)
        return response if response.is_success else inner.handle_request(request)


class RetryingSubclass(httpx.MockTransport):
    """Does the same through its base class."""

    def handle_request(self, request):
        response = super().handle_request(request)
        return response if response.is_success else super().handle_request(request)


@pytest.mark.parametrize(
    "transport", [RetryingWrapper(), RetryingSubclass(steps.answer)], ids=["wrapper", "subclass"]
)
def test_failure_is_below_a_transport_that_retries(transport):
    with httpx.Client(transport=transport) as client, failing(None, Failure.GATEWAY_TIMEOUT) as hook:
        assert [client.post("http://provider.invalid/thing").status_code for _ in range(2)] == [200, 200]
    assert len(hook.requests) == len(provider.RECEIVED) == 3


def test_endless_response_is_closed_unread():
    endless = httpx.MockTransport(lambda _: httpx.Response(200, content=itertools.repeat(b"data: 1\n\n")))
    with httpx.Client(transport=endless) as client, failing(Failure.GATEWAY_TIMEOUT):
        assert client.post("http://provider.invalid/events").status_code == 504


def send_webhook(*_):
    assert steps.api.post("/webhook").is_success
    return httpx.Response(201)


class OwnFake(httpx.BaseTransport):
    """A fake that is not one of httpx's transports."""

    handle_request = send_webhook


@pytest.mark.parametrize("transport", [httpx.MockTransport(send_webhook), OwnFake()], ids=["mock", "own"])
def test_fake_gets_the_failure_and_its_own_requests_are_left_alone(transport):
    with httpx.Client(transport=transport) as client, failing() as hook:
        assert client.post("http://provider.invalid/thing").status_code == 201
        hook.failures = [Failure.GATEWAY_TIMEOUT, Failure.UNAVAILABLE]
        assert client.post("http://other-host.invalid/thing").status_code == 504
    assert [request.path for request in hook.requests] == ["/thing"] * 2


def test_mock_of_requests_gets_the_failure(url):
    with responses.RequestsMock() as fake, failing(Failure.GATEWAY_TIMEOUT, Failure.CANNOT_CONNECT):
        fake.post(url, status=201)
        assert [requests.post(url).status_code for _ in range(2)] == [201, 504]
        with pytest.raises(requests.ConnectionError):
            requests.post(url)
        assert len(fake.calls) == 2


def list_methods():
    return [
        httpx.HTTPTransport.handle_request,
        urllib3.connection.HTTPConnection.request,
        requests.adapters.HTTPAdapter.send,
        aiohttp.ClientRequest.send,
        ThreadPoolExecutor.submit,
    ]


def test_methods_are_restored_when_the_last_check_ends():
    originals = list_methods()
    with TRANSPORTS.allow_wrapping():
        with failing(Failure.UNAVAILABLE):
            pass
        assert set(list_methods()).isdisjoint(originals)
        assert steps.api.post("/outside").is_success
    assert list_methods() == originals


def test_client_of_an_unknown_version_is_skipped_and_named(url, monkeypatch):
    monkeypatch.delattr(aiohttp.ClientRequest, "send")
    monkeypatch.setattr(urllib3, "__version__", "1.26.20")
    with TRANSPORTS.allow_wrapping(), use_hook(Hook(Failure.UNAVAILABLE)):
        assert TRANSPORTS.problems.keys() == {"aiohttp", "urllib3"}
        assert steps.api.post("/thing").status_code == 503


def test_failure_that_cannot_be_built_leaves_the_run_out():
    hook = Hook(Failure.UNAVAILABLE, Failure.UNAVAILABLE)
    with TRANSPORTS.allow_wrapping(), use_hook(hook), mock.patch.object(Httpx, "fail", side_effect=TypeError):
        with pytest.raises(ConnectionError):
            steps.api.post("/thing")
        assert hook.is_abandoned
        assert TRANSPORTS.problems.keys() == {"httpx"}
        assert steps.api.post("/thing").is_success

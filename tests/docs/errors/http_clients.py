"""Errors of the clients that speak HTTP: httpx, Stripe's, boto3, the Docker SDK."""

from __future__ import annotations

import asyncio
import socket
import tempfile
import traceback
import warnings
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import boto3
import docker
import httpx
import pytest
import stripe
from botocore.config import Config

from rescind.tools.stripe._client import stripe_client
from tests.docs.errors.sockets import HANG, answering, backlogged_port, http, refusing_port

Produce = Callable[[], BaseException]


def choose_timeout(response: bytes | str) -> float:
    """Return a client timeout that is short only if nothing will ever answer."""
    return 0.5 if response in (HANG, "full") else 8


@contextmanager
def scripted_port(response: bytes | str) -> Generator[int]:
    """Yield a port that sends these bytes, or fails to connect: `refused`, `unresolvable` or `full`."""
    if response == "refused":
        with refusing_port() as port:
            yield port
    elif response == "unresolvable":
        failure = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        with refusing_port() as port, mock.patch("socket.getaddrinfo", side_effect=failure):
            yield port
    elif response == "full":
        with backlogged_port() as port:
            yield port
    else:
        assert isinstance(response, bytes)
        with answering(response) as port:
            yield port


def httpx_error(response: bytes | str) -> Produce:
    def produce() -> BaseException:
        with (
            scripted_port(response) as port,
            httpx.Client(timeout=choose_timeout(response), trust_env=False, verify=False) as client,
        ):
            with pytest.raises(httpx.HTTPError) as caught:
                client.post(f"http://127.0.0.1:{port}/bookings", json={}).raise_for_status()
            return caught.value

    return produce


def stripe_error(response: bytes | str) -> Produce:
    async def create_customer(port: int) -> None:
        with pytest.MonkeyPatch.context() as environment:
            environment.setenv("RESCIND_STRIPE_API_BASE", f"http://127.0.0.1:{port}")
            environment.setenv("RESCIND_STRIPE_API_KEY", "sk_test_x")
            environment.setenv("RESCIND_HTTP_SECONDS", "2" if response == HANG else "8")
            async with stripe_client() as client:
                await client.v1.customers.create_async({"name": "x"})

    def produce() -> BaseException:
        with scripted_port(response) as port, pytest.raises(stripe.StripeError) as caught:
            asyncio.run(create_customer(port))
        return caught.value

    return produce


def stripe_response(status: int, kind: str, **headers: str) -> bytes:
    return http(status, f'{{"error": {{"type": "{kind}", "message": "failed"}}}}', **headers)


def aws_error(response: bytes | str) -> Produce:
    def produce() -> BaseException:
        session: Any = boto3.session.Session()
        seconds = choose_timeout(response)
        config = Config(
            retries={"total_max_attempts": 1}, connect_timeout=seconds, read_timeout=seconds, proxies={}
        )
        keys = {"aws_access_key_id": "x", "aws_secret_access_key": "y", "region_name": "us-east-1"}
        with scripted_port(response) as port:
            client = session.client("s3", endpoint_url=f"http://127.0.0.1:{port}", config=config, **keys)
            with pytest.raises(Exception, match=r".") as caught:
                client.delete_bucket(Bucket="bucket")
        return caught.value

    return produce


def aws_response(status: int, code: str, **headers: str) -> bytes:
    return http(status, f"<Error><Code>{code}</Code><Message>failed</Message></Error>", **headers)


def docker_error(response: bytes | str) -> Produce:
    def produce() -> BaseException:
        with scripted_port(response) as port, tempfile.TemporaryDirectory() as empty:
            base = f"unix://{empty}/docker.sock" if response == "refused" else f"tcp://127.0.0.1:{port}"
            seconds = choose_timeout(response)
            client: Any = docker.APIClient(base_url=base, version="1.43", timeout=seconds)  # type: ignore[arg-type]
            with pytest.raises(Exception, match=r".") as caught:
                client.remove_container("x")
            client.close()
        _release_frames(caught.value)
        return caught.value

    return produce


def _release_frames(error: BaseException | None) -> None:
    """Close what the frames of a failed call hold: Docker's client leaves its own socket open when refused."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        while error:
            traceback.clear_frames(error.__traceback__)
            error = error.__context__


def docker_response(status: int) -> bytes:
    return http(status, '{"message": "failed"}')


HTTP: dict[str, Produce] = {
    "connection refused": httpx_error("refused"),
    "no such host": httpx_error("unresolvable"),
    "connect timeout": httpx_error("full"),
    "connection dropped before a response": httpx_error(b""),
    "connection dropped in a response": httpx_error(http(201, "{}")[:-1]),
    "read timeout": httpx_error(HANG),
    "malformed response": httpx_error(b"\x00\xff<<no response>>\r\n\r\n"),
    **{f"{status}": httpx_error(http(status)) for status in (400, 401, 403, 404, 410, 412, 422)},
    **{f"{status}, Retry-After": httpx_error(http(status, Retry_After="7")) for status in (425, 429, 503)},
    **{f"{status}": httpx_error(http(status)) for status in (303, 408, 409, 500, 502, 504)},
}
STRIPE: dict[str, Produce] = {
    "connection refused": stripe_error("refused"),
    "connection dropped before a response": stripe_error(b""),
    "read timeout": stripe_error(HANG),
    "400 invalid_request_error": stripe_error(stripe_response(400, "invalid_request_error")),
    "400 idempotency_error": stripe_error(stripe_response(400, "idempotency_error")),
    "401 wrong key": stripe_error(stripe_response(401, "invalid_request_error")),
    "402 card_error": stripe_error(stripe_response(402, "card_error")),
    "404 resource_missing": stripe_error(stripe_response(404, "invalid_request_error")),
    "409 key in use": stripe_error(stripe_response(409, "invalid_request_error")),
    "429, Retry-After": stripe_error(stripe_response(429, "invalid_request_error", Retry_After="7")),
    "500 api_error": stripe_error(stripe_response(500, "api_error")),
}
BOTO3: dict[str, Produce] = {
    "connection refused": aws_error("refused"),
    "no such host": aws_error("unresolvable"),
    "connect timeout": aws_error("full"),
    "connection dropped before a response": aws_error(b""),
    "read timeout": aws_error(HANG),
    "403 AccessDenied": aws_error(aws_response(403, "AccessDenied")),
    "404 NoSuchBucket": aws_error(aws_response(404, "NoSuchBucket")),
    "400 Throttling": aws_error(aws_response(400, "Throttling")),
    "429 TooManyRequestsException": aws_error(aws_response(429, "TooManyRequestsException")),
    "400 RequestTimeout": aws_error(aws_response(400, "RequestTimeout")),
    "409 BucketNotEmpty": aws_error(aws_response(409, "BucketNotEmpty")),
    "500 InternalError": aws_error(aws_response(500, "InternalError")),
    "503 SlowDown": aws_error(aws_response(503, "SlowDown")),
}
DOCKER: dict[str, Produce] = {
    "no socket": docker_error("refused"),
    "connection dropped before a response": docker_error(b""),
    "read timeout": docker_error(HANG),
    **{f"{status}": docker_error(docker_response(status)) for status in (400, 404, 409, 500)},
}

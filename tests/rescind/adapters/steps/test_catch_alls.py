"""A catch-all in `rejected` or `refused`, with real clients and each kind of step. `worker/rules` has the rules."""

import asyncio
import socket
import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from typing import Any

import aiohttp
import botocore.exceptions
import botocore.session
import docker.errors
import httpx
import psycopg
import pytest
import requests
import stripe
from botocore.config import Config
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import idempotency_key, undoable, undoable_remote
from rescind._core.adapters._catch_alls import find_catch_alls
from rescind._core.adapters._declines import classify_call_error, format_stall_advice
from rescind._core.adapters._undoable import iter_declaration_warnings
from rescind._core.worker._isolation import format_conflict
from rescind.tools.git import CREATE_BRANCH
from tests.rescind.adapters.steps.app import SECOND, App, call, call_locally, in_saga

TIMEOUT = 0.5


class HTTPError(Exception):
    """An application's own class, which has the name of a catch-all."""


async def post(client: str, url: str) -> None:
    seconds = TIMEOUT if url.endswith("hang") else 60
    if client == "aiohttp":
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_read=seconds)) as session:
            await session.post(url, raise_for_status=True)
    await asyncio.to_thread(post_blocking, client, url, seconds)


def post_blocking(client: str, url: str, seconds: float) -> None:
    if client == "httpx":
        httpx.post(url, timeout=httpx.Timeout(60, read=seconds), trust_env=False).raise_for_status()
    if client == "requests":
        with requests.Session() as session:
            session.trust_env = False
            session.post(url, timeout=(60, seconds)).raise_for_status()
    if client == "urllib":
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"", seconds)
    config = Config(retries={"total_max_attempts": 1}, read_timeout=seconds, proxies={})
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    with closing(
        botocore.session.Session().create_client("sqs", "eu-west-1", endpoint_url=url, config=config, **keys)
    ) as sqs:
        sqs.create_queue(QueueName="orders")


@pytest.fixture
async def urls() -> AsyncIterator[dict[str, str]]:
    """The address of each fault. Nothing listens on the socket for `unsent`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            fault = (await reader.readuntil(b"\r\n\r\n")).split()[1].strip(b"/")
            if fault.isdigit():
                writer.write(
                    b"HTTP/1.1 %b Failed\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}" % fault
                )
            if fault != b"drop":
                await reader.read()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            port = server.sockets[0].getsockname()[1]
            faults = {
                fault: f"http://127.0.0.1:{port}/{fault}"
                for fault in ("402", "500", "502", "504", "drop", "hang")
            }
            yield faults | {"unsent": f"http://127.0.0.1:{unused.getsockname()[1]}"}


def declare(**options: Any) -> Any:
    @activity.defn
    async def charge() -> str:
        return "paid"

    return undoable(charge, undo=lambda: None, idempotent=True, **options)


def is_looked_up(tool: Any, error: BaseException) -> bool:
    evidence = classify_call_error(tool, error)
    assert evidence
    assert not evidence.try_again
    return not evidence.nothing_happened


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize(
    ("client", "listed"),
    [
        ("httpx", [httpx.HTTPError]),
        ("requests", ["RequestException"]),
        ("aiohttp", [aiohttp.ClientError]),
        ("urllib", [OSError]),
        ("botocore", [botocore.exceptions.ClientError, "BotoCoreError"]),
    ],
)
async def test_only_a_clients_lost_response_is_looked_up(
    client: str, listed: list[Any], urls: dict[str, str]
) -> None:
    tool, found = declare(lookup=idempotency_key, lookup_by_key=True, rejected=[*listed, Exception]), set()
    for fault, url in urls.items():
        with pytest.raises(Exception) as caught:  # noqa: PT011  (each client has its own)
            await post(client, url)
        wrapped = RuntimeError("the payment failed")
        wrapped.__context__ = caught.value
        assert is_looked_up(tool, wrapped) is is_looked_up(tool, caught.value)
        found |= {fault} if is_looked_up(tool, caught.value) else set()
    assert found == {"502", "504", "drop", "hang"}


@pytest.mark.parametrize("lost", [httpx.ReadTimeout(""), TimeoutError()])
def test_failure_to_connect_does_not_explain_the_timeout_of_a_second_request(lost: Exception) -> None:
    lost.__context__ = httpx.ConnectError("")
    assert is_looked_up(declare(lookup=idempotency_key, lookup_by_key=True, rejected=[Exception]), lost)


@pytest.mark.parametrize("listed", [HTTPError, "HTTPError"])
def test_own_class_is_believed_whatever_its_name(listed: Any) -> None:
    error = HTTPError()
    error.__cause__ = TimeoutError()
    assert not is_looked_up(declare(lookup=idempotency_key, lookup_by_key=True, rejected=[listed]), error)


@pytest.mark.parametrize(
    ("listed", "classifier"),
    [
        (Exception, "http"),
        ("ModelRetry", "http"),
        (httpx.HTTPStatusError, "http"),
        (botocore.exceptions.ClientError, "aws"),
        (stripe.StripeError, "stripe"),
        (docker.errors.APIError, "docker"),
        (psycopg.Error, "postgres"),
        (requests.HTTPError, None),
        (aiohttp.ClientError, None),
        (urllib.error.URLError, None),
        (ApplicationError, None),
    ],
)
def test_warning_names_the_clients_classifier(listed: Any, classifier: str | None) -> None:
    [warning] = iter_declaration_warnings(declare(refused=[listed]))
    assert f"classify_error={classifier}.proves" in warning if classifier else "classify_error" not in warning


def test_specific_error_is_no_catch_all() -> None:
    specific = (
        HTTPError,
        httpx.ConnectError,
        stripe.CardError,
        psycopg.errors.CheckViolation,
        "ConnectionError",
    )
    assert not find_catch_alls(*specific)


@pytest.mark.ci
@pytest.mark.parametrize("option", ["rejected", "refused"])
@pytest.mark.parametrize("kind", ["activity", "quick", "remote"])
async def test_charge_behind_a_504_is_not_lost(app: App, kind: str, option: str, caplog) -> None:
    books = []

    @activity.defn
    async def charge(status: int) -> str:
        books.extend([30] if status == 504 else [])
        return httpx.Response(status, request=httpx.Request("POST", "/")).raise_for_status().text

    @activity.defn
    async def find_charge(status: int) -> str | None:
        assert status == 504
        return "payment" if sum(books) else None

    @activity.defn
    async def refund(status: int) -> None:
        books.append(-30)

    options = {"undo": refund, "lookup": find_charge, "lookup_by_key": True, "idempotent": False}
    (undoable_remote if kind == "remote" else undoable)(charge, **options, **{option: ["HTTPStatusError"]})
    start = call_locally if kind == "quick" else call
    async with app.serve(charge, find_charge, refund, operations=kind == "remote"):
        for status, expected in ((402, []), (504, [30, -30])):
            body = in_saga(
                lambda status=status: start(charge, status, schedule_to_close_timeout=60 * SECOND), fail=True
            )
            assert (await app.run(body) in ("ActivityError", "Later", "HTTPStatusError"), books) == (
                True,
                expected,
            )
    [warning] = [message for message in caplog.messages if "lists HTTPStatusError" in message]
    assert ("classify_error" in warning) is (kind != "remote")  # a remote step would be refused with it


@pytest.mark.parametrize(
    "error",
    [
        "HTTPStatusError: Server error '500 Internal Server Error' for url",
        "HTTPStatusError: Client error '409 Conflict' for url",
        "ReadTimeout",
        "InternalServerError: Error code: 500",
        "TypeError: 'NoneType' object is not subscriptable",
        "KeyError: 'id'",
        "NotFoundError: the activity is not registered",
        "the attempt exceeded its Start-To-Close timeout",
    ],
)
def test_stall_alert_does_not_suggest_listing_an_error_that_proves_nothing(error: str) -> None:
    assert "rejected=[" not in format_stall_advice(error)


@pytest.mark.parametrize(
    "options", [{"effect_id": lambda _args, _result: 1}, {"state": lambda: 1, "acts_on": ("accounts",)}, None]
)
def test_conflict_does_not_suggest_an_option_that_the_tool_excludes(options: Any) -> None:
    assert "detect_conflicts" not in format_conflict(
        "n/a/1", declare(**options) if options else CREATE_BRANCH
    )

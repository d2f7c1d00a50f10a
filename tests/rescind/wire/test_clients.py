"""The wrappers see each copy of a real client's request, and change nothing."""

import asyncio
import http.client
import io
import logging
import socket
import urllib.request
from contextlib import suppress

import aiohttp
import httpx
import hypercorn.asyncio
import pytest
import redis.asyncio
import requests
import responses

from rescind._core.wire import _watching
from rescind._core.wire._request_log import RequestLog
from rescind._core.wire._watching import watch_requests
from tests.rescind.wire.servers import CUT, LOST


async def post_with_aiohttp(url, body):
    async with aiohttp.ClientSession() as client, client.post(url, data=body) as response:
        await response.read()


async def post_with_async_httpx(url, body):
    async with httpx.AsyncClient(trust_env=False, verify=False) as client:
        await client.post(url, content=body)


def post_with_requests(url, body):
    with requests.Session() as session:
        session.trust_env = False
        session.post(url, data=body)


def post_through_tunnel(url, body):
    connection = http.client.HTTPConnection(url.split("/")[2])
    connection.set_tunnel("shop.example")
    try:
        connection.request("POST", "/pay", body)
        connection.getresponse().read()
    finally:
        connection.close()


SENDERS = {
    "aiohttp": post_with_aiohttp,
    "async httpx": post_with_async_httpx,
    "httpx": lambda url, body: httpx.post(url, content=body, trust_env=False, verify=False),
    "requests": post_with_requests,
    "urllib": lambda url, body: (
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body).read()
    ),
    "tunnel": post_through_tunnel,
}


async def send(client, url, body):
    function = SENDERS[client]
    await (function(url, body) if client.startswith("a") else asyncio.to_thread(function, url, body))


@pytest.mark.parametrize("client", SENDERS)
@pytest.mark.parametrize("loss", [LOST, CUT])
async def test_lost_request_and_its_repeat_are_both_seen(api, client, loss):
    api.script["/pay"] = [loss]
    with watch_requests(log := RequestLog(key="rsc-1")):
        for _ in range(2):
            with suppress(OSError, httpx.TransportError, aiohttp.ClientError, http.client.IncompleteRead):
                await send(client, f"{api.url}/pay", b"rsc-1")
    assert api.writes["/pay"] == ["rsc-1"] * 2
    assert [(each.status, each.names_step) for each in log._requests] == [(None, True), (200, True)]


@pytest.mark.parametrize("client", ["aiohttp", "httpx", "requests"])
async def test_streamed_body_arrives_whole(api, client):
    body = io.BytesIO(b"onetwo") if client == "aiohttp" else iter([b"one", b"two"])
    with watch_requests(log := RequestLog()):
        await send(client, f"{api.url}/upload", body)
    assert (api.writes["/upload"], [each.status for each in log._requests]) == (["onetwo"], [200])


async def test_request_over_http_2_is_seen():
    async def answer(scope, _receive, respond):
        if scope["type"] == "http":
            await respond({"type": "http.response.start", "status": 504})
            await respond({"type": "http.response.body"})

    listener, stopped, config = socket.create_server(("127.0.0.1", 0)), asyncio.Event(), hypercorn.Config()
    url = f"http://127.0.0.1:{listener.getsockname()[1]}/pay"
    config.bind = [f"fd://{listener.detach()}"]
    server = asyncio.create_task(hypercorn.asyncio.serve(answer, config, shutdown_trigger=stopped.wait))
    with watch_requests(log := RequestLog()):
        async with httpx.AsyncClient(http1=False, http2=True, trust_env=False, verify=False) as client:
            response = await client.post(url)
    stopped.set()
    await server
    assert (response.http_version, log.find_lost_write().is_main) == ("HTTP/2", True)


@pytest.mark.parametrize("client", ["aiohttp", "httpx", "requests"])
async def test_refused_connection_is_no_request(client):
    with socket.socket() as closed, watch_requests(log := RequestLog()):
        closed.bind(("127.0.0.1", 0))
        with pytest.raises((OSError, httpx.TransportError)):
            await send(client, f"http://127.0.0.1:{closed.getsockname()[1]}/pay", b"")
    assert not log._requests


@responses.activate
def test_mock_still_answers_and_is_not_seen(api):
    responses.post(f"{api.url}/pay", status=504)
    with watch_requests(log := RequestLog()):
        post_with_requests(f"{api.url}/pay", b"")
    assert (len(responses.calls), api.writes, log.find_lost_write()) == (1, {}, None)


async def test_request_is_named_without_its_path_and_its_pattern_ignores_only_that_line(api):
    def sign_in_and_pay():
        post_with_requests(f"{api.url}/hooks/s3cret?token=s3cret", b"s3cret")
        post_with_requests(f"{api.url}/pay", b"")

    def run(ignored):
        api.script["/pay"] = [504]
        with watch_requests(log := RequestLog(ignored)):
            sign_in_and_pay()
        return log

    doubt = (await asyncio.to_thread(run, ())).find_earlier_write({504}, is_unsent=False)
    assert "s3cret" not in repr(doubt)
    assert doubt.names[0].startswith(f"POST {api.host} at test_clients.py:")
    assert (await asyncio.to_thread(run, doubt.patterns[:1])).find_lost_write().is_main


@pytest.mark.parametrize("form", ["command", "pipeline", "transaction"])
@pytest.mark.parametrize("is_async", [False, True])
async def test_redis_client_is_seen_to_resend_an_increment(counters, form, is_async):
    counters.losses = 1
    client = (redis.asyncio if is_async else redis).Redis(host="127.0.0.1", port=counters.port, protocol=2)

    async def resolve(value):
        return await value if is_async else value

    with watch_requests(log := RequestLog()):
        if form == "command":
            await resolve(client.incrby("ada", 30))
        else:
            await resolve(
                client.pipeline(transaction=form == "transaction").set("a", 1).incrby("ada", 30).execute()
            )
    await resolve(client.aclose() if is_async else client.close())
    assert (counters.totals["ada"], log.find_resent_write().is_main) == (60, True)


def test_resent_read_and_equal_increments_raise_no_doubt(counters):
    counters.losses = 1
    with redis.Redis("127.0.0.1", counters.port, protocol=2) as client, watch_requests(log := RequestLog()):
        client.exists("ada")
        client.incrby("ada", 30)
        client.incrby("ada", 30)
    assert (counters.totals["ada"], log.find_resent_write()) == (60, None)


@pytest.mark.parametrize(("ignored", "warnings"), [((), 1), (("*",), 0)])
def test_client_that_lacks_a_method_is_left_alone_with_one_warning(monkeypatch, caplog, ignored, warnings):
    class Connection:
        def send(self): ...

    original = Connection.send
    seams = [(Connection, name, lambda _: lambda: None) for name in ("send", "receive")]
    monkeypatch.setitem(_watching._CLIENTS, "io", lambda: seams)
    monkeypatch.setattr(_watching, "_unwrapped", {"io"})
    for _ in range(2):
        _watching.wrap_imported_clients(ignored)
    assert Connection.send is original
    assert [record.levelno for record in caplog.records] == [logging.WARNING] * warnings
